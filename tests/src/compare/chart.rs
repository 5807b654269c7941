//! Draws a line chart as SVG, with logarithmic axes. Pure.

use std::collections::BTreeMap;

use super::fixed_rate::P99_LIMIT_MS;
use super::table::{format_number, median};

/// The edges of the plot area, in pixels.
const LEFT: f64 = 70.0;
const RIGHT: f64 = 680.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 310.0;

/// Colours that readers with a colour vision deficiency can tell apart.
const COLOURS: [&str; 10] =
    ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "black", "gray", "#882255", "#999933"];

/// What a chart shows.
#[derive(Debug)]
pub(super) struct Subject {
    pub(super) title: &'static str,
    x_title: &'static str,
    /// The factor between two ticks of the y axis.
    y_factor: f64,
    /// The value that gets a dashed line.
    y_mark: f64,
}

pub(super) const LATENCY: Subject = Subject {
    title: "End-to-end p99 in ms, 100 partitions",
    x_title: "Records per second",
    y_factor: 10.0,
    y_mark: P99_LIMIT_MS,
};

pub(super) const COST: Subject = Subject {
    title: "CPU time of each load, as a multiple of that with the fewest shards",
    x_title: "Shards per node",
    y_factor: 2.0,
    y_mark: 1.0,
};

/// The values of all runs, by their position on the x axis.
type Runs = BTreeMap<u32, Vec<f64>>;

/// Named lines through measured values.
#[derive(Debug)]
pub(super) struct Chart {
    pub(super) subject: &'static Subject,
    lines: Vec<(String, Runs)>,
}

impl Chart {
    pub(super) fn new(subject: &'static Subject) -> Self {
        Self { subject, lines: Vec::new() }
    }

    pub(super) fn add(&mut self, line: &str, x: u32, y: f64) {
        let index = self.lines.iter().position(|(name, _)| name == line).unwrap_or_else(|| {
            self.lines.push((line.to_owned(), Runs::new()));
            self.lines.len() - 1
        });
        self.lines[index].1.entry(x).or_default().push(y);
    }

    /// Returns the chart of the medians, or `None` if nothing was measured.
    pub(super) fn svg(&self) -> Option<String> {
        let &Subject { title, x_title, y_factor, y_mark, .. } = self.subject;
        let points = || self.lines.iter().flat_map(|(_, runs)| medians(runs));
        let x_ticks = ticks(points().map(|(x, _)| x).reduce(f64::min)?, 2.0, points().map(|(x, _)| x));
        let lowest = points().map(|(_, y)| y).fold(y_mark, f64::min);
        let y_ticks = ticks(
            y_factor.powf(lowest.log(y_factor).floor()),
            y_factor,
            points().map(|(_, y)| y).chain([y_mark]),
        );
        let x = |value| LEFT + (RIGHT - LEFT) * position(&x_ticks, value);
        let y = |value| BOTTOM + (TOP - BOTTOM) * position(&y_ticks, value);
        let mut parts = vec![
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 800 360" font-family="sans-serif" font-size="13">"#.to_owned(),
            r#"<rect width="800" height="360" fill="white"/>"#.to_owned(),
            text(LEFT, 22.0, "start", "black", title),
            text(f64::midpoint(LEFT, RIGHT), 350.0, "middle", "black", x_title),
        ];
        parts.extend(
            x_ticks.iter().map(|&tick| text(x(tick), BOTTOM + 18.0, "middle", "black", &format_number(tick))),
        );
        for (tick, dashes) in
            y_ticks.iter().filter(|tick| **tick != y_mark).map(|&tick| (tick, "none")).chain([(y_mark, "4")])
        {
            parts.push(format!(
                r#"<path d="M{LEFT} {:.0}H{RIGHT}" stroke="silver" stroke-dasharray="{dashes}"/>"#,
                y(tick)
            ));
            parts.push(text(LEFT - 8.0, y(tick) + 4.0, "end", "black", &tick.to_string()));
        }
        for (number, ((name, runs), colour)) in (0..).zip(self.lines.iter().zip(COLOURS.iter().cycle())) {
            let mut line = Vec::new();
            for (x, y) in medians(runs).map(|point| (x(point.0), y(point.1))) {
                line.push(format!("{x:.0},{y:.0}"));
                parts.push(format!(r#"<circle cx="{x:.0}" cy="{y:.0}" r="3" fill="{colour}"/>"#));
            }
            parts.push(format!(
                r#"<polyline points="{}" fill="none" stroke="{colour}" stroke-width="2"/>"#,
                line.join(" ")
            ));
            parts.push(text(RIGHT + 16.0, TOP + 18.0 * f64::from(number), "start", colour, name));
        }
        Some(parts.join("\n") + "\n</svg>\n")
    }
}

fn medians(runs: &Runs) -> impl Iterator<Item = (f64, f64)> {
    runs.iter().filter_map(|(x, values)| Some((f64::from(*x), median(values)?)))
}

/// Returns at least two ticks, each `factor` times the previous one, that cover the values.
fn ticks(first: f64, factor: f64, values: impl Iterator<Item = f64>) -> Vec<f64> {
    let highest = values.fold(first * factor, f64::max);
    std::iter::successors(Some(first), |tick| (*tick < highest).then_some(tick * factor)).collect()
}

/// Returns the position of a value on an axis, from 0 to 1.
fn position(ticks: &[f64], value: f64) -> f64 {
    (value / ticks[0]).log(ticks[ticks.len() - 1] / ticks[0])
}

fn text(x: f64, y: f64, anchor: &str, colour: &str, content: &str) -> String {
    format!(r#"<text x="{x:.0}" y="{y:.0}" text-anchor="{anchor}" fill="{colour}">{content}</text>"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_are_drawn_on_logarithmic_axes() {
        let mut chart = Chart::new(&LATENCY);
        assert_eq!(chart.svg(), None);
        for (rate, ms) in [(4_000, 100.0), (1_000, 1.0), (2_000, 5.0), (2_000, 15.0)] {
            chart.add("chronik", rate, ms);
        }
        let svg = chart.svg().unwrap();
        assert!(svg.contains(r#"points="70,310 375,175 680,40""#), "{svg}");
    }
}
