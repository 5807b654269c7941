//! The charts of the cluster page, as SVG that stretches to its box. Pure.
//!
//! Labels are HTML beside the SVG, so they keep their size. Colours come from classes, because the content security
//! policy forbids inline styles. The newest value is always at the right edge.

use std::fmt::Write as _;

use chronik_core_shard_metrics::LATENCY_BOUNDS_US;
use maud::{Markup, html};

use super::format::or_unknown;
use crate::activity::{LatencyCounts, SAMPLES_MAX, Sample};

/// Number of cells in a row of the heat map. This is also the number of samples that the charts span at first.
const HEAT_MAP_COLUMNS: usize = 60;
/// The load, in percent, from which each colour of the heat map is used.
const HEAT_THRESHOLDS: [usize; 6] = [0, 5, 25, 50, 75, 90];
/// Number of shards above which the rows of the heat map are thin.
const FULL_HEIGHT_ROWS_MAX: usize = 16;

/// One line of a chart. Its values are newest first, and `None` leaves a gap.
pub(super) struct Series {
    pub(super) name: &'static str,
    pub(super) values: Vec<Option<f64>>,
}

/// Returns the number of samples that the charts span. The first minute of a node fills their whole width.
fn span(samples: usize) -> usize {
    if samples <= HEAT_MAP_COLUMNS { HEAT_MAP_COLUMNS } else { SAMPLES_MAX }
}

/// Returns a chart of two series with a common axis.
pub(super) fn line_chart(
    title: &str,
    series: &[Series; 2],
    format: fn(f64) -> String,
    axis_max_floor: f64,
) -> Markup {
    let peak = series
        .iter()
        .flat_map(|line_series| line_series.values.iter().flatten())
        .fold(0.0, |peak, value| value.max(peak));
    let axis_max = round_up_axis_max(peak.max(axis_max_floor));
    let (classes, span) = (["first", "second"], span(series[0].values.len()));
    html! {
        section.card.chart {
            h2 { (title) }
            div.legend {
                @for (line_series, class) in series.iter().zip(classes) {
                    span class=(class) { (line_series.name) " " b { (or_unknown(line_series.values.first().copied().flatten(), format)) } }
                }
            }
            div.plot {
                div.y aria-hidden="true" { span { (format(axis_max)) } span { (format(axis_max / 2.0)) } span { "0" } }
                svg viewBox={ "0 0 " (span) " 100" } preserveAspectRatio="none" role="img"
                    aria-label={ (title) " over time, with a peak of " (format(peak)) } {
                    path.grid d={ "M0 0H" (span) "M0 50H" (span) "M0 100H" (span) } {}
                    @for (line_series, class) in series.iter().zip(classes).rev() {
                        @let (line, area) = paths(&line_series.values, axis_max);
                        path class={ "area " (class) } d=(area) {}
                        path class={ "line " (class) } d=(line) {}
                    }
                }
                (time_axis(span))
            }
        }
    }
}

fn time_axis(span: usize) -> Markup {
    html! { div.x aria-hidden="true" { span { (span / 60) " min ago" } span { "now" } } }
}

/// Returns the next of 1, 2, 4, 6, 8, 10, 20 and so on, whose halves are round too.
fn round_up_axis_max(value: f64) -> f64 {
    let magnitude = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 4.0, 6.0, 8.0].into_iter().find(|step| step * magnitude >= value).unwrap_or(10.0) * magnitude
}

/// Returns the path of a series and of the area below it.
fn paths(values: &[Option<f64>], axis_max: f64) -> (String, String) {
    let points: Vec<(usize, Option<f64>)> =
        (0..=span(values.len())).rev().zip(values.iter().copied()).collect();
    let (mut line, mut area) = (String::new(), String::new());
    for run in points.split(|(_, value)| value.is_none()) {
        let (Some((first, _)), Some((last, _))) = (run.first(), run.last()) else { continue };
        let point = |(x, value): &(usize, Option<f64>)| {
            format!("{x} {:.1}", 100.0 - value.unwrap_or(0.0) / axis_max * 100.0)
        };
        let points = run.iter().map(point).collect::<Vec<_>>().join(" ");
        // The empty segment makes a single point visible.
        let _ = write!(line, "M{points}h0");
        let _ = write!(area, "M{first} 100 {points} {last} 100z");
    }
    (line, area)
}

/// Estimates a quantile of the produce latency in these samples, in microseconds.
pub(super) fn quantile<'a>(samples: impl Iterator<Item = &'a Sample>, quantile: f64) -> Option<f64> {
    let mut counts = LatencyCounts::default();
    for (bucket, count) in samples.flat_map(|sample| &sample.produce_latencies) {
        let sum = counts.get_mut(usize::from(*bucket))?;
        *sum = sum.saturating_add(*count);
    }
    let mut rank = counts.iter().map(|count| *count as f64).sum::<f64>() * quantile;
    let mut lower = 0.0;
    for (bucket, count) in counts.into_iter().enumerate() {
        let upper = LATENCY_BOUNDS_US.get(bucket).map_or(lower, |bound| *bound as f64);
        if count > 0 && rank <= count as f64 {
            return Some(lower + (upper - lower) * rank / count as f64);
        }
        (rank, lower) = (rank - count as f64, upper);
    }
    None
}

/// Returns the heat map of the load of every shard. Each node has its samples, oldest first.
pub(super) fn heat_map(nodes: &[(i32, &[Sample])]) -> Markup {
    let current_loads =
        |samples: &[Sample]| samples.last().map(|sample| sample.loads.clone()).unwrap_or_default();
    let span = span(nodes.iter().map(|(_, samples)| samples.len()).max().unwrap_or(0));
    let rows: usize = nodes.iter().map(|(_, samples)| current_loads(samples).len()).sum();
    html! {
        section.card {
            div.card-heading {
                h2 { "Load of each shard" }
                div.scale aria-hidden="true" {
                    "idle" @for level in 0..HEAT_THRESHOLDS.len() { i class={ "h" (level) } {} } "one full core"
                }
            }
            div.heat.thin[rows > FULL_HEIGHT_ROWS_MAX] {
                @for (node, samples) in nodes {
                    @for (shard, load) in current_loads(samples).into_iter().enumerate() {
                        span { "Node " (node) " · shard " (shard) }
                        svg viewBox={ "0 0 " (HEAT_MAP_COLUMNS) " 1" } preserveAspectRatio="none" aria-hidden="true" {
                            @for (level, cells) in cells(samples, shard, span).iter().enumerate() {
                                @if !cells.is_empty() { path class={ "h" (level) } d=(cells) {} }
                            }
                        }
                        b { (load) " %" }
                    }
                }
                (time_axis(span))
            }
        }
    }
}

/// Returns the cells of one shard, as one path per colour.
fn cells(samples: &[Sample], shard: usize, span: usize) -> [String; HEAT_THRESHOLDS.len()] {
    let mut paths = [const { String::new() }; HEAT_THRESHOLDS.len()];
    for (x, cell) in (0..HEAT_MAP_COLUMNS).rev().zip(samples.rchunks(span / HEAT_MAP_COLUMNS)) {
        let sum: usize =
            cell.iter().filter_map(|sample| sample.loads.get(shard)).map(|load| usize::from(*load)).sum();
        let level = HEAT_THRESHOLDS.partition_point(|from| *from <= sum / cell.len()) - 1;
        let _ = write!(paths[level], "M{x} 0h.9v1h-.9z");
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_combine_the_nodes_and_interpolate_within_a_bucket() {
        let sample =
            |buckets: &[(u8, u64)]| Sample { produce_latencies: buckets.to_vec(), ..Sample::default() };
        let samples = [sample(&[(1, 60)]), sample(&[(1, 20), (20, 20)])];
        assert_eq!(quantile(samples.iter(), 0.4), Some(75.0));
        assert_eq!(quantile(samples.iter(), 0.99), Some(1e7));
        assert_eq!(quantile([sample(&[])].iter(), 0.5), None);
    }

    #[test]
    fn the_newest_value_is_at_the_right_and_gaps_split_a_line() {
        assert_eq!(paths(&[Some(10.0), Some(5.0), None, Some(0.0)], 10.0).0, "M60 0.0 59 50.0h0M57 100.0h0");
        assert_eq!([1.0, 130.0, 8_100.0].map(round_up_axis_max), [1.0, 200.0, 10_000.0]);
        let samples: Vec<Sample> =
            [0, 95, 95, 95, 95, 95].map(|load| Sample { loads: vec![load], ..Sample::default() }).into();
        let [idle, .., full] = cells(&samples, 0, SAMPLES_MAX);
        assert_eq!([idle, full], ["M58 0h.9v1h-.9z", "M59 0h.9v1h-.9z"]);
    }
}
