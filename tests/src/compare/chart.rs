//! Draws the end-to-end p99 against the rate as SVG, with logarithmic axes. Pure.

use std::collections::BTreeMap;

use super::fixed_rate::P99_LIMIT_MS;
use super::side::SystemKind;
use super::table::{format_number, median};

/// The edges of the plot area, in pixels.
const LEFT: f64 = 70.0;
const RIGHT: f64 = 680.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 310.0;

/// The measured latencies, by side and rate.
#[derive(Debug, Default)]
pub(super) struct Chart(BTreeMap<SystemKind, BTreeMap<u32, Vec<f64>>>);

impl Chart {
    pub(super) fn add(&mut self, kind: SystemKind, rate: u32, p99_ms: f64) {
        self.0.entry(kind).or_default().entry(rate).or_default().push(p99_ms);
    }

    /// Returns the chart of the medians, or `None` if nothing was measured.
    pub(super) fn svg(&self) -> Option<String> {
        let points = || self.0.values().flat_map(medians);
        let rates =
            ticks(points().map(|(rate, _)| rate).reduce(f64::min)?, 2.0, points().map(|(rate, _)| rate));
        let lowest_ms = points().map(|(_, ms)| ms).fold(P99_LIMIT_MS, f64::min);
        let latencies = ticks(
            10_f64.powf(lowest_ms.log10().floor()),
            10.0,
            points().map(|(_, ms)| ms).chain([P99_LIMIT_MS]),
        );
        let x = |rate| LEFT + (RIGHT - LEFT) * position(&rates, rate);
        let y = |ms| BOTTOM + (TOP - BOTTOM) * position(&latencies, ms);
        let mut parts = vec![
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 360" font-family="sans-serif" font-size="13">"#.to_owned(),
            r#"<rect width="720" height="360" fill="white"/>"#.to_owned(),
            text(LEFT, 22.0, "start", "black", "End-to-end p99 in ms, 100 partitions"),
            text(f64::midpoint(LEFT, RIGHT), 350.0, "middle", "black", "Records per second"),
        ];
        parts.extend(
            rates.iter().map(|&rate| text(x(rate), BOTTOM + 18.0, "middle", "black", &format_number(rate))),
        );
        for (ms, dashes) in latencies.iter().map(|&ms| (ms, "none")).chain([(P99_LIMIT_MS, "4")]) {
            parts.push(format!(
                r#"<path d="M{LEFT} {:.0}H{RIGHT}" stroke="silver" stroke-dasharray="{dashes}"/>"#,
                y(ms)
            ));
            parts.push(text(LEFT - 8.0, y(ms) + 4.0, "end", "black", &ms.to_string()));
        }
        for ((kind, runs), (colour, legend_x)) in self.0.iter().zip([("#0072b2", 560.0), ("#d55e00", RIGHT)])
        {
            let mut line = Vec::new();
            for (x, y) in medians(runs).map(|(rate, ms)| (x(rate), y(ms))) {
                line.push(format!("{x:.0},{y:.0}"));
                parts.push(format!(r#"<circle cx="{x:.0}" cy="{y:.0}" r="3" fill="{colour}"/>"#));
            }
            parts.push(format!(
                r#"<polyline points="{}" fill="none" stroke="{colour}" stroke-width="2"/>"#,
                line.join(" ")
            ));
            parts.push(text(legend_x, 22.0, "end", colour, &kind.to_string()));
        }
        Some(parts.join("\n") + "\n</svg>\n")
    }
}

fn medians(runs: &BTreeMap<u32, Vec<f64>>) -> impl Iterator<Item = (f64, f64)> {
    runs.iter().filter_map(|(rate, latencies)| Some((f64::from(*rate), median(latencies)?)))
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
        let mut chart = Chart::default();
        assert_eq!(chart.svg(), None);
        for (rate, ms) in [(4_000, 100.0), (1_000, 1.0), (2_000, 5.0), (2_000, 15.0)] {
            chart.add(SystemKind::Chronik, rate, ms);
        }
        let svg = chart.svg().unwrap();
        assert!(svg.contains(r#"points="70,310 375,175 680,40""#), "{svg}");
    }
}
