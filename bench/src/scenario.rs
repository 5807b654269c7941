//! Scenario mode: executes the runs of a TOML file, one after another.
//!
//! ```toml
//! [defaults]                  # flags by their long names, for all runs
//! concurrency = 128
//! linger-ms = 0
//! [[run]]
//! name = "small"
//! message-size = 256
//! [[run]]
//! name = "reading"
//! mode = "backlog"
//! validate = true
//! ```
//! Command-line flags override a run's settings, which override the defaults. Output flags apply to the whole
//! scenario and must be given on the command line. All runs are parsed and checked before the first one
//! starts.

use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use chronik_text::file::{self, Latin1};
use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, CommandFactory, FromArgMatches};
use toml::{Table, Value};

use crate::cli::{Mode, Options};

/// Ids of the flags that apply to the whole scenario.
const SCENARIO_WIDE_FLAGS: [&str; 7] =
    ["scenario", "json_output", "csv_output", "report", "compare", "prometheus_port", "mode"];

/// One run of the file.
#[derive(Debug)]
pub struct PlannedRun {
    /// Its name, which is unique.
    pub name: String,
    /// Its settings.
    pub options: Options,
}

/// Reads the runs of a scenario file and applies the command-line overrides.
pub fn read(path: &Path, command_line: &ArgMatches) -> Result<Vec<PlannedRun>> {
    let text =
        file::read(path, Latin1::InComments).with_context(|| format!("cannot read {}", path.display()))?;
    parse_runs(&text, command_line).with_context(|| format!("in {}", path.display()))
}

fn parse_runs(text: &str, command_line: &ArgMatches) -> Result<Vec<PlannedRun>> {
    let mut file: Table = text.parse()?;
    let defaults = match file.remove("defaults") {
        None => Table::new(),
        Some(Value::Table(table)) => table,
        Some(_) => bail!("`defaults` must be a table of flags: write [defaults]"),
    };
    let runs = match file.remove("run") {
        Some(Value::Array(runs)) if !runs.is_empty() => runs,
        _ => bail!("no runs are defined: write a [[run]] table for each run"),
    };
    if let Some(key) = file.keys().next() {
        bail!("unknown key `{key}`: only [defaults] and [[run]] are allowed");
    }
    let overrides = explicit_flags(command_line);
    let mut planned_runs: Vec<PlannedRun> = Vec::new();
    for (at, run) in (1..).zip(runs) {
        let Value::Table(mut run) = run else { bail!("run {at} is not a table: write [[run]]") };
        let name = match run.remove("name") {
            Some(Value::String(name)) if !name.is_empty() => name,
            _ => bail!("run {at} has no name: write name = \"…\""),
        };
        ensure!(planned_runs.iter().all(|other| other.name != name), "two runs have the name \"{name}\"");
        let options = options_of(&defaults, &run, &overrides).with_context(|| format!("run \"{name}\""))?;
        planned_runs.push(PlannedRun { name, options });
    }
    Ok(planned_runs)
}

fn options_of(defaults: &Table, run: &Table, overrides: &[OsString]) -> Result<Options> {
    let mut line = vec![OsString::from("chronik-bench")];
    for table in [defaults, run] {
        for (key, value) in table {
            match value {
                Value::Array(values) if is_repeatable(key) => {
                    for value in values {
                        line.extend(flag(key, value)?);
                    }
                }
                value => line.extend(flag(key, value)?),
            }
        }
    }
    line.extend(overrides.iter().cloned());
    let matches = Options::command().no_binary_name(false).try_get_matches_from(line);
    let read = matches.and_then(|matches| Ok((Options::from_arg_matches(&matches)?, matches)));
    // Keep only the first paragraph of clap's error. The rest is command-line usage, which does not help with
    // a file.
    let (mut options, matches) = read.map_err(|error| {
        let text = error.to_string();
        let first = text.split("\n\n").next().unwrap_or_default();
        anyhow::anyhow!("{}", first.trim_start_matches("error: ").replace('\n', " "))
    })?;
    options.check()?;
    options.load_access(&matches)?;
    Ok(options)
}

/// Converts a key and value from the file into a flag.
fn flag(key: &str, value: &Value) -> Result<Option<OsString>> {
    let command = Options::command();
    let known = command.get_arguments().find(|argument| argument.get_long() == Some(key));
    let Some(argument) = known else { bail!("unknown flag `{key}`: keys are the long names of the flags") };
    let is_scenario_wide = SCENARIO_WIDE_FLAGS.contains(&argument.get_id().as_str());
    ensure!(
        !is_scenario_wide || key == "mode",
        "`{key}` cannot be set in a scenario file: pass it on the command line"
    );
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Boolean(is_set) if takes_no_value(argument.get_action()) => {
            return Ok(is_set.then(|| format!("--{key}").into()));
        }
        Value::Boolean(is_set) => is_set.to_string(),
        _ => bail!("`{key}` must be a string, a number, true or false"),
    };
    ensure!(
        key != "mode" || text != Mode::Scenario.name(),
        "a run cannot use scenario mode: scenarios cannot be nested"
    );
    ensure!(!takes_no_value(argument.get_action()), "`{key}` must be true or false");
    Ok(Some(format!("--{key}={text}").into()))
}

fn is_repeatable(key: &str) -> bool {
    Options::command().get_arguments().any(|argument| {
        argument.get_long() == Some(key) && matches!(argument.get_action(), ArgAction::Append)
    })
}

fn takes_no_value(action: &ArgAction) -> bool {
    !action.takes_values()
}

/// Returns the flags given explicitly on the command line, except those that apply to the whole scenario.
fn explicit_flags(command_line: &ArgMatches) -> Vec<OsString> {
    let mut flags = Vec::new();
    for argument in Options::command().get_arguments() {
        let id = argument.get_id().as_str();
        let Some(long) = argument.get_long() else { continue };
        let is_known = command_line.try_contains_id(id).unwrap_or(false);
        if !is_known
            || SCENARIO_WIDE_FLAGS.contains(&id)
            || command_line.value_source(id) != Some(ValueSource::CommandLine)
        {
            continue;
        }
        match argument.get_action() {
            ArgAction::Count => {
                flags.extend((0..command_line.get_count(id)).map(|_| format!("--{long}").into()));
            }
            action if takes_no_value(action) => flags.push(format!("--{long}").into()),
            _ => {
                for value in command_line.get_raw(id).into_iter().flatten() {
                    let mut flag = OsString::from(format!("--{long}="));
                    flag.push(value);
                    flags.push(flag);
                }
            }
        }
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan_with(text: &str, line: &str) -> Result<Vec<PlannedRun>> {
        let matches = Options::command().try_get_matches_from(line.split(' ')).unwrap();
        parse_runs(text, &matches)
    }

    const LINE: &str = "chronik-bench -m scenario runs.toml";

    #[test]
    fn the_command_line_wins_over_a_run_and_a_run_over_the_defaults() {
        let text = r#"
            [defaults]
            concurrency = 7
            duration = "3s"
            create-topic = false
            [[run]]
            name = "one"
            message-size = 99
            validate = true
            [[run]]
            name = "two"
            mode = "consume"
            concurrency = 8
            validate = false
        "#;
        let runs = plan_with(text, &format!("{LINE} -d 1s -vv")).unwrap();
        let [one, two] = &runs[..] else { panic!("two runs: {runs:?}") };
        assert_eq!((one.name.as_str(), two.name.as_str()), ("one", "two"));
        assert_eq!((one.options.concurrency, two.options.concurrency), (7, 8));
        assert_eq!((one.options.message_size, two.options.message_size), (99, 1024));
        assert_eq!((one.options.mode, two.options.mode), (Mode::Produce, Mode::Consume));
        assert!(one.options.validate && !two.options.validate);
        for run in &runs {
            assert_eq!((run.options.duration.as_secs(), run.options.verbose), (1, 2));
            assert!(!run.options.create_topic);
        }
    }

    #[test]
    fn topic_configs_are_merged_by_name() {
        let text =
            "[defaults]\ntopic-config = ['a=1', 'b=1', 'c=1']\n[[run]]\nname = 'one'\ntopic-config = 'b=2'";
        let runs = plan_with(text, &format!("{LINE} --topic-config c=3")).unwrap();
        assert_eq!(crate::topic_config::format_configs(&runs[0].options.topic_config), "a=1, b=2, c=3");
        assert!(plan_with("[[run]]\nname = 'one'\nconcurrency = [1, 2]", LINE).is_err());
    }

    #[test]
    fn errors_name_the_problem() {
        let output = |text: &str| format!("{:#}", plan_with(text, LINE).unwrap_err());
        assert!(output("").contains("[[run]]"));
        assert!(output("[[run]]\nacks = 1").contains("run 1 has no name"));
        assert!(output("[[run]]\nname = \"a\"\n[[run]]\nname = \"a\"").contains("two runs"));
        assert!(output("[[run]]\nname = \"a\"\nmesage-size = 1").contains("unknown flag `mesage-size`"));
        assert!(output("[[run]]\nname = \"a\"\nacks = 2").contains("run \"a\""));
        assert!(output("[[run]]\nname = \"a\"\njson-output = \"x\"").contains("command line"));
        assert!(output("[[run]]\nname = \"a\"\nreport = \"x\"").contains("command line"));
        assert!(output("[[run]]\nname = \"a\"\nvalidate = 1").contains("true or false"));
        assert!(output("[[run]]\nname = \"a\"\nvalidate = true\nmessage-size = 3").contains("too small"));
        assert!(output("[[run]]\nname = \"a\"\nmode = \"scenario\"").contains("scenario"));
        assert!(output("x = 1\n[[run]]\nname = \"a\"").contains("unknown key `x`"));
    }
}
