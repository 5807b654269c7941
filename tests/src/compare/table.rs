//! Renders the results as Markdown tables for the manual. Each row has the medians of chronik and Kafka,
//! their ratio, and whether the target was met.

use super::chart::{Chart, LATENCY};
use super::side::SystemKind;
use super::{Metric, Pairing, Target};

/// Number of cells for each pair of configurations. The last one is the target.
const CELLS: usize = 4;

const SATURATED_NOTE: &str = "† The machine was saturated in at least one round.\n";

/// All metrics, in the order in which they were first added.
#[derive(Debug)]
pub struct Table {
    /// The system that chronik is compared with.
    reference_system: SystemKind,
    pub(super) chart: Chart,
    rows: Vec<Row>,
    notes: Vec<String>,
}

#[derive(Debug)]
struct Row {
    scenario: &'static str,
    metric_name: &'static str,
    unit: &'static str,
    /// Indexed by [`Pairing`].
    pairs: [Pair; 3],
}

/// The values of chronik and Kafka for one pair of configurations.
#[derive(Debug, Default)]
struct Pair {
    target: Option<Target>,
    chronik: Vec<f64>,
    reference: Vec<f64>,
    /// Whether the machine was saturated in a run of chronik, and in one of the peer.
    saturated: [bool; 2],
}

impl Table {
    /// Creates an empty table that compares chronik with `reference`.
    #[must_use]
    pub fn new(reference: SystemKind) -> Self {
        Self { reference_system: reference, chart: Chart::new(&LATENCY), rows: Vec::new(), notes: Vec::new() }
    }

    /// Adds a metric to its row.
    pub fn add(&mut self, pairing: Pairing, kind: SystemKind, metric: Metric) {
        let is_same_row = |row: &Row| row.scenario == metric.scenario && row.metric_name == metric.name;
        let index = self.rows.iter().position(is_same_row).unwrap_or_else(|| {
            let (scenario, measure, unit) = (metric.scenario, metric.name, metric.unit);
            self.rows.push(Row { scenario, metric_name: measure, unit, pairs: Default::default() });
            self.rows.len() - 1
        });
        let pair = &mut self.rows[index].pairs[pairing as usize];
        pair.target = pair.target.or(metric.target).filter(|_| self.reference_system == SystemKind::Kafka);
        pair.saturated[usize::from(kind != SystemKind::Chronik)] |= metric.is_saturated;
        match kind {
            SystemKind::Chronik => pair.chronik.push(metric.value),
            SystemKind::Kafka | SystemKind::Baseline => pair.reference.push(metric.value),
        }
    }

    /// Adds a paragraph below the tables.
    pub fn add_note(&mut self, text: String) {
        self.notes.push(text);
    }

    /// Renders the results as Markdown: a table of the produce loads, a table of all other scenarios, and the
    /// notes.
    #[must_use]
    pub fn markdown(&self) -> String {
        self.render(CELLS)
    }

    /// Like [`Self::markdown`], without the project's targets.
    pub(super) fn markdown_for_manual(&self) -> String {
        self.render(CELLS - 1)
    }

    fn render(&self, cell_count: usize) -> String {
        let tables = [&[Pairing::Durable, Pairing::Cached][..], &[Pairing::Defaults]]
            .map(|pairings| self.section(pairings, cell_count));
        let notes = self.notes.iter().map(|note| format!("{note}\n"));
        let is_marked =
            self.rows.iter().flat_map(|row| &row.pairs).any(|pair| pair.saturated.contains(&true));
        let legend = is_marked.then(|| SATURATED_NOTE.to_owned());
        tables.into_iter().flatten().chain(legend).chain(notes).collect::<Vec<_>>().join("\n")
    }

    /// Renders a table of the rows that have values for any of `pairings`. Returns `None` if there are no
    /// such rows.
    fn section(&self, pairings: &[Pairing], cell_count: usize) -> Option<String> {
        let has_values = |row: &&Row| pairings.iter().any(|pairing| !row.pairs[*pairing as usize].is_empty());
        let rows: Vec<&Row> = self.rows.iter().filter(has_values).collect();
        if rows.is_empty() {
            return None;
        }
        let headings = pairings.iter().flat_map(|pairing| {
            [
                pairing.column_heading(SystemKind::Chronik),
                pairing.column_heading(self.reference_system),
                "ratio",
                "target",
            ]
            .into_iter()
            .take(cell_count)
        });
        let headings: Vec<&str> = headings.collect();
        let mut text = format!(
            "| scenario | | {} |\n|---|---|{}\n",
            headings.join(" | "),
            "---|".repeat(headings.len())
        );
        let mut last = "";
        for row in rows {
            let scenario = if row.scenario == last { "" } else { row.scenario };
            last = row.scenario;
            let cells: Vec<String> = pairings
                .iter()
                .flat_map(|pairing| row.pairs[*pairing as usize].cells(row.unit).into_iter().take(cell_count))
                .collect();
            text.push_str(&format!("| {scenario} | {} | {} |\n", row.metric_name, cells.join(" | ")));
        }
        Some(text)
    }
}

impl Pair {
    fn is_empty(&self) -> bool {
        self.chronik.is_empty() && self.reference.is_empty()
    }

    /// Returns four cells: chronik's median, Kafka's median, their ratio, and the target with whether it was
    /// met.
    fn cells(&self, unit: &str) -> [String; CELLS] {
        let (chronik, reference) = (median(&self.chronik), median(&self.reference));
        let comparable = chronik.zip(reference).filter(|(_, reference_median)| *reference_median > 0.0);
        let ratio = comparable.map(|(chronik_median, reference_median)| chronik_median / reference_median);
        let cell = |value: Option<f64>, unit: &str| {
            value.map_or("–".to_string(), |value| {
                format!("{} {unit}", format_number(value)).trim_end().to_string()
            })
        };
        let result = self.target.map_or(String::new(), |target| target_result(target, chronik, ratio));
        let marks = self.saturated.map(|is_saturated| if is_saturated { " †" } else { "" });
        [cell(chronik, unit) + marks[0], cell(reference, unit) + marks[1], cell(ratio, "×"), result]
    }
}

fn target_result(target: Target, chronik: Option<f64>, ratio: Option<f64>) -> String {
    let (target_text, met) = match target {
        Target::AtLeast(wanted) => {
            (format!("≥ {} ×", format_number(wanted)), ratio.map(|ratio| ratio >= wanted))
        }
        Target::AtMost(wanted) => {
            (format!("≤ {} ×", format_number(wanted)), ratio.map(|ratio| ratio <= wanted))
        }
        Target::AtLeastAbsolute(wanted) => {
            (format!("≥ {}", format_number(wanted)), chronik.map(|value| value >= wanted))
        }
        Target::AtMostAbsolute(wanted) => {
            (format!("≤ {}", format_number(wanted)), chronik.map(|value| value <= wanted))
        }
    };
    match met {
        Some(true) => format!("{target_text}: met"),
        Some(false) => format!("{target_text}: missed"),
        None => target_text,
    }
}

/// Returns the median. For an even count, that is the mean of the two middle values.
pub(super) fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        count if count % 2 == 1 => Some(sorted[middle]),
        _ => Some(f64::midpoint(sorted[middle - 1], sorted[middle])),
    }
}

/// Formats a value with about three significant digits, and with thousands separators if it is large.
#[must_use]
pub fn format_number(value: f64) -> String {
    match value.abs() {
        0.0 => "0".to_string(),
        size if size >= 100.0 => {
            let digits = format!("{value:.0}");
            let mut grouped = String::new();
            for (index, digit) in digits.chars().enumerate() {
                if index > 0 && (digits.len() - index) % 3 == 0 && digits.as_bytes()[index - 1] != b'-' {
                    grouped.push(',');
                }
                grouped.push(digit);
            }
            grouped
        }
        size if size >= 10.0 => format!("{value:.1}"),
        size if size >= 1.0 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_ratios_and_targets() {
        let mut table = Table::new(SystemKind::Kafka);
        let metric = |value| Metric::new("s", "m", "ms", value).with_target(Target::AtMost(0.6));
        for value in [1.0, 9.0, 2.0] {
            table.add(Pairing::Defaults, SystemKind::Chronik, metric(value));
        }
        for value in [4.0, 6.0] {
            table.add(Pairing::Defaults, SystemKind::Kafka, metric(value));
        }
        table.add(
            Pairing::Defaults,
            SystemKind::Chronik,
            Metric::new("s", "n", "msg/s", 1_234_567.0).with_target(Target::AtLeast(2.0)),
        );
        let text = table.markdown();
        let rows: Vec<&str> = text.lines().skip(2).collect();
        assert_eq!(rows[0], "| s | m | 2.00 ms | 5.00 ms | 0.400 × | ≤ 0.600 ×: met |");
        assert_eq!(rows[1], "|  | n | 1,234,567 msg/s | – | – | ≥ 2.00 × |");
        assert_eq!(target_result(Target::AtMostAbsolute(5.0), Some(6.0), None), "≤ 5.00: missed");
    }

    #[test]
    fn produce_loads_have_four_columns_and_a_ratio_for_each_pair() {
        let mut table = Table::new(SystemKind::Kafka);
        for (pairing, chronik, kafka, target) in
            [(Pairing::Durable, 6.0, 2.0, 3.0), (Pairing::Cached, 8.0, 8.0, 1.2)]
        {
            let metric = |value| Metric::new("A", "rate", "", value).with_target(Target::AtLeast(target));
            table.add(pairing, SystemKind::Chronik, metric(chronik));
            table.add(pairing, SystemKind::Kafka, metric(kafka));
        }
        table.add_note("A note.".to_string());
        let expected = "| scenario | | chronik, durable | Kafka, `flush.messages=1` | ratio | target \
            | chronik, `write.caching=true` | Kafka, defaults | ratio | target |\n\
            |---|---|---|---|---|---|---|---|---|---|\n\
            | A | rate | 6.00 | 2.00 | 3.00 × | ≥ 3.00 ×: met | 8.00 | 8.00 | 1.00 × | ≥ 1.20 ×: missed |\n\
            \nA note.\n";
        assert_eq!(table.markdown(), expected);
        assert!(
            table
                .markdown_for_manual()
                .contains("| A | rate | 6.00 | 2.00 | 3.00 × | 8.00 | 8.00 | 1.00 × |\n")
        );
    }

    #[test]
    fn a_baseline_has_no_targets_and_saturated_runs_are_marked() {
        let mut table = Table::new(SystemKind::Baseline);
        let metric = Metric::new("s", "m", "ms", 1.0).with_target(Target::AtMost(0.5));
        table.add(Pairing::Defaults, SystemKind::Chronik, metric.clone());
        table.add(Pairing::Defaults, SystemKind::Baseline, Metric { is_saturated: true, ..metric });
        let text = table.markdown();
        assert!(text.contains("| chronik | baseline |") && text.ends_with(SATURATED_NOTE), "{text}");
        assert!(text.contains("| 1.00 ms | 1.00 ms † | 1.00 × |  |"), "{text}");
    }

    #[test]
    fn formats_numbers_with_about_three_significant_digits() {
        let cases = [
            (0.0, "0"),
            (0.0123, "0.012"),
            (2.34567, "2.35"),
            (31.4159, "31.4"),
            (999.6, "1,000"),
            (-1234.0, "-1,234"),
        ];
        for (value, text) in cases {
            assert_eq!(format_number(value), text);
        }
    }
}
