//! Tests of the command line: values, combinations of flags, and errors.

use super::*;

#[test]
fn durations() {
    assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
    assert_eq!(parse_duration("10"), Ok(Duration::from_secs(10)));
    assert_eq!(parse_duration("1.5s"), Ok(Duration::from_millis(1500)));
    assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
    assert!(parse_duration("10y").is_err());
    assert!(parse_duration("").is_err());
    assert!(parse_duration("9999999h").unwrap_err().contains("longer than a year"));
}

#[test]
fn the_reference_workload_can_be_expressed() {
    let line = "chronik-bench -c 128 --linger-ms 0 -p 1 -s 256 --acks all -d 10s -w 3s";
    let options = Options::try_parse_from(line.split(' ')).unwrap();
    options.check().unwrap();
    assert_eq!((options.concurrency, options.clients, options.partitions), (128, 1, Some(1)));
    assert_eq!(options.warmup_duration, Duration::from_secs(3));
    assert!(options.create_topic);
}

#[test]
fn every_acks_value_is_accepted() {
    for acks in ["0", "1", "-1", "all"] {
        let options = Options::try_parse_from(["chronik-bench", "--acks", acks]).unwrap();
        assert_eq!(options.acks, acks);
    }
    assert!(Options::try_parse_from(["chronik-bench", "--acks", "-2"]).is_err());
}

#[test]
fn topic_configs_can_be_repeated_and_are_recorded() {
    let line = "chronik-bench --topic-config retention.ms=-1 --topic-config cleanup.policy=compact,delete";
    let settings = serde_json::to_value(Options::try_parse_from(line.split(' ')).unwrap()).unwrap();
    assert_eq!(
        settings["topic_config"],
        serde_json::json!(["retention.ms=-1", "cleanup.policy=compact,delete"])
    );
}

#[test]
fn combinations_are_checked() {
    let parse = |line: &str| Options::try_parse_from(line.split(' ')).unwrap().check();
    assert!(parse("chronik-bench --validate -s 10").is_err());
    assert!(parse("chronik-bench -m round-trip -s 47").is_err());
    assert!(parse("chronik-bench -c 2 --clients 3").is_err());
    assert!(parse("chronik-bench -s 10").is_ok());
    assert!(Options::try_parse_from(["chronik-bench", "--disable-auto-commit"]).is_err());
    assert!(parse("chronik-bench -m metadata --validate").is_err());
    assert!(parse("chronik-bench -m consume --rate-limit 5").is_err());
    assert!(parse("chronik-bench -m topics --rate-limit 5").is_err());
    assert!(parse("chronik-bench --consumers 2").is_err());
    assert!(parse("chronik-bench -m backlog --consumers 2 --rate-limit 5").is_ok());
    assert!(parse("chronik-bench -m produce --consumer-group g").is_err());
    assert!(parse("chronik-bench --keep-topics").is_err());
    assert!(parse("chronik-bench -d 0").is_err());
    assert!(parse("chronik-bench --transaction-size 100").is_ok());
    assert!(parse("chronik-bench --transaction-size 100 --acks 1").is_err());
    assert!(parse("chronik-bench --transaction-size 100 -m consume").is_err());
}

#[test]
fn values_out_of_range_are_rejected_with_the_name_of_the_flag() {
    for (flag, value) in [
        ("--partitions", "0"),
        ("--replication-factor", "0"),
        ("--replication-factor", "40000"),
        ("--message-count", "0"),
        ("--message-size", "1000000001"),
        ("--batch-size", "0"),
        ("--linger-ms", "900001"),
        ("--request-timeout-ms", "0"),
        ("--message-timeout-ms", "0"),
        ("--report-interval-secs", "0"),
        ("--rate-limit", "0"),
        ("--clients", "0"),
        ("--prometheus-port", "0"),
        ("--key-pattern", "none"),
        ("--payload-pattern", "none"),
        ("--compression", "lz5"),
        ("--topic-config", "retention.ms"),
        ("--topic-config", "=1"),
        ("--topic-config", "retention ms=1"),
    ] {
        let error = Options::try_parse_from(["chronik-bench", flag, value]).unwrap_err().to_string();
        assert!(error.contains(flag) && error.contains(value), "{flag} {value}: {error}");
    }
}

#[test]
fn flags_unsupported_by_the_native_client_give_a_one_line_error() {
    for (line, expected_flag) in
        [("--compression zstd", "--compression zstd"), ("-m consume --consumer-group g", "--consumer-group")]
    {
        let parse = |client: &str| {
            let line = format!("chronik-bench --client {client} {line}");
            Options::try_parse_from(line.split(' ')).unwrap().check()
        };
        parse("librdkafka").unwrap();
        let error = parse("native").unwrap_err().to_string();
        assert!(error.contains(expected_flag) && error.contains("--client librdkafka"), "{error}");
        assert!(!error.contains('\n'), "{error}");
    }
}

#[test]
fn clap_definition_is_valid() {
    use clap::CommandFactory;
    Options::command().debug_assert();
}

/// Reads a page of the manual.
fn page(path: &str) -> String {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Renders the manual's table of all flags.
fn table_of_flags() -> String {
    use clap::CommandFactory;
    let mut table = "| flag | default | meaning |\n|---|---|---|\n".to_owned();
    for argument in Options::command().get_arguments().filter(|argument| argument.get_long().is_some()) {
        let short = argument.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
        let flag = format!("`{short}--{}`", argument.get_long().unwrap_or_default());
        let takes_value = argument.get_action().takes_values();
        let defaults = argument.get_default_values().iter().filter(|_| takes_value);
        let defaults: Vec<String> = defaults.map(|value| format!("`{}`", value.to_string_lossy())).collect();
        let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
        let values = argument.get_possible_values();
        let values: Vec<String> = values.iter().map(|value| format!("`{}`", value.get_name())).collect();
        let values = match takes_value && !values.is_empty() {
            true => format!(". Values: {}", values.join(", ")),
            false => String::new(),
        };
        let meaning = format!("{}{values}", help.trim_end_matches('.')).replace(['\n', '|'], " ");
        table.push_str(&format!("| {flag} | {} | {meaning} |\n", defaults.join(", ")));
    }
    table
}

/// Run with `UPDATE_DOCS=1` to regenerate the table of flags.
#[test]
fn the_manual_lists_the_flags() {
    let (begin, end) = ("<!-- table: flags -->\n", "<!-- end -->");
    let usage = page("docs/usage.md");
    let (before, rest) = usage.split_once(begin).expect("a table of flags");
    let (documented_table, after) = rest.split_once(end).expect("the table of flags has an end marker");
    let table = table_of_flags();
    if documented_table != table && std::env::var_os("UPDATE_DOCS").is_some() {
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("docs/usage.md");
        std::fs::write(path, format!("{before}{begin}{table}{end}{after}")).unwrap();
        return;
    }
    assert_eq!(
        documented_table, table,
        "run `UPDATE_DOCS=1 cargo test -p chronik-bench the_manual` to regenerate the table"
    );
}

#[test]
fn commands_in_the_manual_are_valid() {
    for path in ["../README.md", "docs/usage.md", "docs/README.md"] {
        let text = page(path).replace("\\\n", " ").replace("$(pidof chronik-server)", "1");
        let load =
            text.lines().find_map(|line| line.strip_prefix("load=\"")?.strip_suffix('"')).unwrap_or_default();
        for block in text.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next()) {
            for line in block.lines().filter(|line| line.contains("chronik-bench ")) {
                let line = line.replace("$load", load);
                let (_, arguments) = line.split_once("chronik-bench ").unwrap_or_default();
                let arguments = arguments.trim_start_matches("-- ").split_whitespace();
                let options = Options::try_parse_from(std::iter::once("chronik-bench").chain(arguments));
                options.unwrap_or_else(|error| panic!("{path}: {line}\n{error}")).check().unwrap();
            }
        }
    }
}

#[test]
fn bootstrap_flag_has_the_same_aliases_as_the_server() {
    for flag in ["-b", "--bootstrap", "--bootstrap-server", "--bootstrap-servers"] {
        assert_eq!(Options::try_parse_from(["chronik-bench", flag, "h:1"]).unwrap().bootstrap_servers, "h:1");
    }
}
