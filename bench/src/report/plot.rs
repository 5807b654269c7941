//! Draws one plot as SVG: axes, grid, series, and the data that the page's script shows in tooltips. This
//! module is independent of benchmark runs.
//!
//! Invariants: a series' path contains all its points, however many there are, and has gaps where the series
//! has no value. All text goes through maud, which escapes it.

use std::fmt::Write;

use maud::{Markup, PreEscaped, html};
use serde_json::json;

use crate::report::scale::Scale;

/// Width of the drawing in SVG units. The page scales the drawing to fit.
const WIDTH: f64 = 1000.0;
/// Height of the drawing, in the same units as [`WIDTH`].
const HEIGHT: f64 = 300.0;
const LEFT: f64 = 72.0;
const RIGHT: f64 = 20.0;
const TOP: f64 = 14.0;
const BOTTOM: f64 = 50.0;
/// Maximum number of points that get individual circles. More circles would hide the line.
const CIRCLES_MAX: usize = 60;
/// Number of points above which a thinner line is used.
const DENSE_POINT_COUNT: usize = 300;

/// Horizontal coordinate range, from left to right.
pub const X_RANGE: (f64, f64) = (LEFT, WIDTH - RIGHT);
/// Vertical coordinate range, from bottom to top. SVG coordinates increase downwards.
pub const Y_RANGE: (f64, f64) = (HEIGHT - BOTTOM, TOP);

/// An axis.
pub struct Axis {
    /// Mapping from values to coordinates.
    pub scale: Scale,
    /// Tick values and their labels.
    pub ticks: Vec<(f64, String)>,
    /// Axis title, including the unit.
    pub title: String,
}

/// Drawing style of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// A line through its points.
    Line,
    /// A line with the area below it filled.
    Area,
    /// A mark on the horizontal axis for each point that has a value.
    Marks,
}

/// Values to draw, one per point of the plot.
pub struct Series {
    /// Name shown in the legend and in tooltips.
    pub name: String,
    /// CSS class.
    pub class: &'static str,
    /// Drawing style.
    pub style: Style,
    /// The values.
    pub values: Vec<Option<f64>>,
    /// Formats a value for the tooltip.
    pub format_value: fn(f64) -> String,
}

/// A plot.
pub struct Plot {
    /// Internal identifier within the page. Not displayed.
    pub id: &'static str,
    /// Title of the plot.
    pub title: String,
    /// The horizontal axis.
    pub x: Axis,
    /// The vertical axis.
    pub y: Axis,
    /// The x values of the points in ascending order, each with its tooltip label.
    pub points: Vec<(f64, String)>,
    /// The series to draw.
    pub series: Vec<Series>,
    /// A shaded range of the horizontal axis, with its label.
    pub shaded_range: Option<(f64, f64, &'static str)>,
}

impl Plot {
    /// Renders the plot with its title and legend. Shows the text `empty_message` instead if there are no points.
    pub fn figure(&self, empty_message: &str) -> Markup {
        html! {
            figure.card data-chart=(self.id) data-points=(self.points.len()) {
                figcaption {
                    h2 { (self.title) }
                    @if !self.points.is_empty() { (self.legend()) }
                }
                @if self.points.is_empty() {
                    p.nothing { (empty_message) }
                } @else {
                    div.plot {
                        (self.render_svg())
                        div.tip role="status" hidden {}
                        script type="application/json" { (PreEscaped(self.tooltip_json())) }
                    }
                }
            }
        }
    }

    fn legend(&self) -> Markup {
        html! {
            ul.legend {
                @for series in &self.series {
                    li { span class={ "key " (series.class) } {} (series.name) }
                }
            }
        }
    }

    fn render_svg(&self) -> Markup {
        let label = format!(
            "{}. Use the arrow keys to move through the chart's {} points.",
            self.title,
            self.points.len()
        );
        html! {
            svg.dense[self.points.len() > DENSE_POINT_COUNT] viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } role="img" aria-label=(label) tabindex="0" {
                (self.shade())
                (self.axes())
                @for series in &self.series { (self.path(series)) }
                line.hair x1="0" x2="0" y1=(Y_RANGE.1) y2=(Y_RANGE.0) visibility="hidden" {}
                @for series in &self.series {
                    circle class={ "spot " (series.class) } r="4.5" visibility="hidden" {}
                }
            }
        }
    }

    fn shade(&self) -> Markup {
        let Some((from, to, name)) = self.shaded_range else { return html! {} };
        let (from, to) = (self.x.scale.coordinate(from), self.x.scale.coordinate(to));
        html! {
            rect.shade x=(format_coordinate(from)) width=(format_coordinate(to - from)) y=(Y_RANGE.1) height=(Y_RANGE.0 - Y_RANGE.1) {}
            @if to - from > 60.0 { text.shade x=(format_coordinate(from + 6.0)) y=(Y_RANGE.1 + 14.0) { (name) } }
        }
    }

    fn axes(&self) -> Markup {
        let middle = (f64::midpoint(X_RANGE.0, X_RANGE.1), f64::midpoint(Y_RANGE.0, Y_RANGE.1));
        html! {
            g.grid {
                @for (value, label) in &self.y.ticks {
                    @let y = format_coordinate(self.y.scale.coordinate(*value));
                    line x1=(X_RANGE.0) x2=(X_RANGE.1) y1=(y) y2=(y) {}
                    text.y x=(X_RANGE.0 - 8.0) y=(y) dy="0.35em" { (label) }
                }
                @for (value, label) in &self.x.ticks {
                    @let x = format_coordinate(self.x.scale.coordinate(*value));
                    line x1=(x) x2=(x) y1=(Y_RANGE.0) y2=(Y_RANGE.0 + 5.0) {}
                    text.x x=(x) y=(Y_RANGE.0 + 18.0) { (label) }
                }
                line.axis x1=(X_RANGE.0) x2=(X_RANGE.1) y1=(Y_RANGE.0) y2=(Y_RANGE.0) {}
            }
            text.title x=(middle.0) y=(HEIGHT - 8.0) { (self.x.title) }
            text.title transform={ "translate(14 " (middle.1) ") rotate(-90)" } { (self.y.title) }
        }
    }

    fn path(&self, series: &Series) -> Markup {
        let coordinates = self.coordinates(series);
        let has_circles = series.style == Style::Marks || coordinates.len() <= CIRCLES_MAX;
        html! {
            @if series.style == Style::Area { path class={ "area " (series.class) } d=(area(&coordinates)) {} }
            @if series.style != Style::Marks { path class={ "line " (series.class) } d=(line(&coordinates)) {} }
            @if has_circles {
                @for (x, y) in coordinates.iter().filter_map(|(x, y)| Some((x, (*y)?))) {
                    circle class={ "point " (series.class) } cx=(format_coordinate(*x)) cy=(format_coordinate(y)) r="3" {}
                }
            }
        }
    }

    /// Returns the coordinates of a series' points.
    fn coordinates(&self, series: &Series) -> Vec<(f64, Option<f64>)> {
        let y = |value: f64| match series.style {
            Style::Marks => Y_RANGE.0,
            Style::Line | Style::Area => self.y.scale.coordinate(value),
        };
        let xs = self.points.iter().map(|(at, _)| self.x.scale.coordinate(*at));
        xs.zip(&series.values).map(|(x, value)| (x, value.map(y))).collect()
    }

    /// Returns the coordinates and tooltip texts as JSON for the page's script. `<` is escaped, because it
    /// could end the enclosing element.
    fn tooltip_json(&self) -> String {
        let series = |series: &Series| {
            let ys: Vec<_> = self.coordinates(series).into_iter().map(|(_, y)| y.map(rounded)).collect();
            let texts: Vec<_> = series.values.iter().map(|value| value.map(series.format_value)).collect();
            json!({ "name": series.name, "class": series.class, "y": ys, "text": texts })
        };
        let data = json!({
            "x": self.points.iter().map(|(at, _)| rounded(self.x.scale.coordinate(*at))).collect::<Vec<_>>(),
            "label": self.points.iter().map(|(_, label)| label).collect::<Vec<_>>(),
            "series": self.series.iter().map(series).collect::<Vec<_>>(),
        });
        data.to_string().replace('<', "\\u003c")
    }
}

/// Rounds to a tenth of a unit, which is less than a pixel.
fn rounded(coordinate: f64) -> f64 {
    (coordinate * 10.0).round() / 10.0
}

fn format_coordinate(coordinate: f64) -> String {
    rounded(coordinate).to_string()
}

/// Builds an SVG path with one command per point. An isolated point becomes a zero-length line, which round
/// line caps display as a dot.
fn line(coordinates: &[(f64, Option<f64>)]) -> String {
    let mut path = String::new();
    let mut is_drawing = false;
    for (at, (x, y)) in coordinates.iter().enumerate() {
        if let Some(y) = y {
            let command = if is_drawing { 'L' } else { 'M' };
            // Writing to a string cannot fail.
            let _ = write!(path, "{command}{} {}", format_coordinate(*x), format_coordinate(*y));
            let is_last = coordinates.get(at + 1).is_none_or(|(_, next)| next.is_none());
            if !is_drawing && is_last {
                path.push_str("h0");
            }
        }
        is_drawing = y.is_some();
    }
    path
}

fn area(coordinates: &[(f64, Option<f64>)]) -> String {
    let mut path = String::new();
    for run in coordinates.split(|(_, y)| y.is_none()) {
        let (Some((first, _)), Some((last, _))) = (run.first(), run.last()) else { continue };
        let _ = write!(path, "M{} {}", format_coordinate(*first), Y_RANGE.0);
        for (x, y) in run.iter().filter_map(|(x, y)| Some((x, (*y)?))) {
            let _ = write!(path, "L{} {}", format_coordinate(*x), format_coordinate(y));
        }
        let _ = write!(path, "L{} {}Z", format_coordinate(*last), Y_RANGE.0);
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plot(values: Vec<Option<f64>>) -> Plot {
        let axis = || Axis {
            scale: Scale::linear((0.0, 10.0), (0.0, 100.0)),
            ticks: vec![(0.0, "<0>".to_owned())],
            title: "a & b".to_owned(),
        };
        let points = (0..values.len()).map(|at| (at as f64, "</script>".to_owned())).collect();
        let series = Series {
            name: "<i>".to_owned(),
            class: "p50",
            style: Style::Line,
            values,
            format_value: |v| v.to_string(),
        };
        let title = "<b>".to_owned();
        Plot { id: "t", title, x: axis(), y: axis(), points, series: vec![series], shaded_range: None }
    }

    #[test]
    fn a_path_has_every_point_and_gaps() {
        let coordinates = [(0.0, Some(1.0)), (1.0, Some(2.0)), (2.0, None), (3.0, Some(4.04))];
        assert_eq!(line(&coordinates), "M0 1L1 2M3 4h0");
        assert_eq!(line(&[]), "");
        let many: Vec<_> = (0..3_600).map(|at| (f64::from(at), Some(0.5))).collect();
        assert_eq!(line(&many).matches(['M', 'L']).count(), 3_600);
    }

    #[test]
    fn an_area_closes_each_run_at_the_axis() {
        let bottom = Y_RANGE.0;
        let coordinates = [(0.0, Some(1.0)), (1.0, Some(2.0)), (2.0, None), (3.0, Some(4.0))];
        let expected = format!("M0 {bottom}L0 1L1 2L1 {bottom}ZM3 {bottom}L3 4L3 {bottom}Z");
        assert_eq!(area(&coordinates), expected);
    }

    #[test]
    fn all_text_is_escaped() {
        let text = plot(vec![Some(1.0), Some(2.0)]).figure("nothing").into_string();
        assert!(!text.contains("<b>") && !text.contains("<i>") && !text.contains("<0>"), "{text}");
        assert_eq!(
            text.matches("</script>").count(),
            1,
            "only the page's own closing script tag may be unescaped: {text}"
        );
        assert!(text.contains("a &amp; b") && text.contains("\\u003c/script"), "{text}");
    }

    #[test]
    fn plot_without_points_shows_a_message() {
        let text = plot(Vec::new()).figure("no <values>").into_string();
        assert!(text.contains("no &lt;values&gt;") && !text.contains("<svg"), "{text}");
    }

    #[test]
    fn a_plot_with_one_point_shows_it() {
        let text = plot(vec![Some(5.0)]).figure("").into_string();
        assert_eq!(text.matches("<circle class=\"point p50\"").count(), 1);
        let many = plot(vec![Some(5.0); 3_600]).figure("").into_string();
        assert_eq!(many.matches("<circle class=\"point").count(), 0);
    }
}
