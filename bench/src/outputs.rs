//! Writes results to standard output and to the files given by flags, for a single run or for the runs of a
//! scenario.
//!
//! Invariants: any detectable problem with an output file is reported before the measurement starts. Results
//! are written even if a later run fails.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::Path;

use anyhow::{Context, Result, bail};
use chronik_text::terminal::printable_lines;

use crate::cli::Options;
use crate::report::compare::{Baseline, Comparison, PlannedRuns};
use crate::report::{NamedReport, Report, compare, csv, json, page, table};
use crate::scenario;

/// The results so far.
pub struct Outputs<'a> {
    options: &'a Options,
    is_scenario: bool,
    baseline: Option<Baseline>,
    runs: Vec<NamedReport>,
    comparisons: Vec<Option<Comparison>>,
}

impl<'a> Outputs<'a> {
    /// Checks the output files before the run, or before the first run of a scenario.
    pub fn prepare(options: &'a Options, scenario: Option<&[scenario::PlannedRun]>) -> Result<Self> {
        for path in [&options.csv_output, &options.json_output, &options.report].into_iter().flatten() {
            check_writable(path)?;
        }
        if let Some(path) = &options.csv_output {
            csv::check_header(path)?;
        }
        let planned = scenario.map_or(PlannedRuns::Single(options), PlannedRuns::Scenario);
        let baseline = options.compare.as_deref().map(|path| Baseline::read(path, planned)).transpose()?;
        let is_scenario = scenario.is_some();
        Ok(Self { options, is_scenario, baseline, runs: Vec::new(), comparisons: Vec::new() })
    }

    /// Adds the result of a finished run. `name` is empty outside a scenario.
    pub fn add(&mut self, name: String, report: Report) -> Result<()> {
        let mut text = if self.is_scenario { format!("== {name}\n") } else { String::new() };
        text.push_str(&table::render(&report));
        let comparison = match &self.baseline {
            Some(baseline) => baseline.compare(&name, &report)?,
            None => None,
        };
        match (&comparison, &self.options.compare) {
            (Some(comparison), _) => text.push_str(&compare::render(comparison)),
            (None, Some(path)) => text.push_str(&format!("no run \"{name}\" in {}\n", path.display())),
            (None, None) => {}
        }
        if self.is_scenario {
            text.push('\n');
        }
        std::io::stdout().write_all(printable_lines(&text).as_bytes())?;
        if let Some(path) = &self.options.csv_output {
            csv::append(&report, path)?;
        }
        self.runs.push(NamedReport { name, report });
        self.comparisons.push(comparison);
        Ok(())
    }

    /// Writes the remaining outputs after the last run. Returns true if nothing failed and validation found
    /// no problem.
    pub fn finish(self) -> Result<bool> {
        if self.is_scenario {
            std::io::stdout().write_all(printable_lines(&table::overview(&self.runs)).as_bytes())?;
        }
        if let Some(path) = &self.options.json_output {
            match &self.runs[..] {
                [run] if !self.is_scenario => json::write(&run.report, path)?,
                runs => json::write(&serde_json::json!({ "runs": runs }), path)?,
            }
        }
        if let Some(path) = &self.options.report {
            let runs: Vec<_> = self.runs.iter().zip(&self.comparisons).collect();
            match &runs[..] {
                [(run, comparison)] if !self.is_scenario => {
                    page::write_run(&run.report, comparison.as_ref(), path)?;
                }
                runs => page::write_scenario(self.options, runs, path)?,
            }
        }
        Ok(self.runs.iter().all(|run| run.report.is_clean()))
    }
}

/// Checks that `path` is writable: opens an existing file without changing it, or creates the file and
/// removes it again.
fn check_writable(path: &Path) -> Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    if path.is_dir() || !parent.unwrap_or(Path::new(".")).is_dir() {
        bail!("cannot write {}: the path must be a file in an existing directory", path.display());
    }
    let opened = match OpenOptions::new().write(true).create_new(true).open(path) {
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            OpenOptions::new().append(true).open(path).map(drop)
        }
        Err(error) => Err(error),
    };
    opened.with_context(|| format!("cannot write {}", path.display()))
}
