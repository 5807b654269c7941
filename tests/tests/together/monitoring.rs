//! Checks the alerting rules, the Grafana dashboard and `core/docs/monitoring.md`: against the list of
//! metrics, with `promtool`, and with a real Prometheus that scrapes real nodes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use chronik_tests::broker::Broker;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::documents::{Page, split_shell_words, tables};
use chronik_tests::process::{Process, free_port};
use chronik_tests::secured::{self, SecuredCluster, certificates};
use chronik_tests::store::TIERED_TOPIC_CONFIGS;
use chronik_tests::toolchain::{self, Toolchain};
use chronik_tests::topics::{create, create_replicated, try_create_replicated};
use chronik_tests::{http, lock, paths, program};
use serde_json::{Value, json};

use crate::mirror_topics::{mirror_config, run_mirror_ok};

const PAGE: &str = "core/docs/monitoring.md";
const TIMEOUT: Duration = Duration::from_secs(90);
/// Interval of scrapes, of rule evaluations and of the test's polls. It is also the timeout of a scrape, so it
/// must be longer than the half second for which a node may wait for the end offsets of a peer.
const INTERVAL: Duration = Duration::from_secs(1);
/// Columns of Grafana's layout grid.
const GRID_WIDTH: u64 = 24;

fn read_monitoring_file(file: &str) -> String {
    fs::read_to_string(paths::repository().join("core/deploy/monitoring").join(file)).expect(file)
}

/// Returns the name and the remaining text of each alerting rule.
fn alerts() -> Vec<(String, String)> {
    let split = |rule: &str| rule.split_once('\n').map(|(name, rest)| (name.to_owned(), rest.to_owned()));
    read_monitoring_file("alerts.yaml").split("- alert: ").skip(1).filter_map(split).collect()
}

/// Returns the value of a single-line YAML key.
fn field<'a>(rule: &'a str, key: &str) -> Option<&'a str> {
    rule.split_once(&format!("{key}: "))?.1.split(['\n', '}']).next()
}

/// Returns the dashboard's rows and panels, including the panels of collapsed rows.
fn panels() -> Vec<Value> {
    let dashboard: Value =
        serde_json::from_str(&read_monitoring_file("dashboard.json")).expect("the dashboard is JSON");
    let children = |parent: &Value| parent["panels"].as_array().cloned().unwrap_or_default();
    children(&dashboard)
        .into_iter()
        .flat_map(|panel| [vec![panel.clone()], children(&panel)].concat())
        .collect()
}

/// Returns the queries of a panel, with the variables replaced as Grafana does when all nodes are selected.
fn panel_queries(panel: &Value) -> Vec<String> {
    let expand = |target: &Value| {
        let query = target["expr"].as_str().expect("a target has a query");
        query.replace("$job", "chronik").replace("$instance", ".*").replace("$__rate_interval", "1m")
    };
    panel["targets"].as_array().into_iter().flatten().map(expand).collect()
}

/// Returns the series selectors in `text`, each with its label matchers.
fn selectors(text: &str) -> BTreeSet<&str> {
    let selector = |(start, _): (usize, &str)| {
        let rest = &text[start..];
        let name_end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
        match rest[name_end..].starts_with('{') {
            true => &rest[..=rest.find('}').expect("the matchers end")],
            false => &rest[..name_end],
        }
    };
    ["chronik_", "process_", "up{"]
        .iter()
        .flat_map(|prefix| text.match_indices(prefix))
        .map(selector)
        .collect()
}

#[test]
fn every_alert_has_a_severity_a_remedy_and_both_test_cases() {
    let (page, cases, alerts) = (Page::load(PAGE), read_monitoring_file("alerts.test.yaml"), alerts());
    let sections: Vec<&str> = page.text.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert_eq!(sections, Vec::from_iter(alerts.iter().map(|(name, _)| name)), "one section for each alert");
    for (name, rule) in &alerts {
        assert!(field(rule, "summary").is_some(), "{name} has no summary");
        assert_eq!(field(rule, "runbook"), Some(format!("{PAGE}#{}", name.to_lowercase()).as_str()));
        let severity = match field(rule, "severity") {
            Some("critical") => "Critical",
            Some("warning") => "Warning",
            other => panic!("{name} has the severity {other:?}"),
        };
        let delay = match field(rule, "  for").map(|delay| delay.trim_end_matches('m')) {
            None => String::new(),
            Some("1") => " after 1 minute".to_owned(),
            Some(minutes) => format!(" after {minutes} minutes"),
        };
        let opening = format!("### {name}\n\n*{severity}{delay}.* ");
        assert!(page.text.contains(&opening), "{PAGE} lacks {opening:?}");

        let alert_cases = || {
            let checks = cases.split("alertname: ").skip(1);
            checks.filter(|check| check.split([',', '\n']).next() == Some(name.as_str()))
        };
        assert!(alert_cases().any(|check| check.contains("exp_labels")), "{name} has no firing case");
        assert!(alert_cases().any(|check| check.contains("exp_alerts: []")), "{name} has no non-firing case");
    }
}

#[test]
fn every_series_in_the_rules_the_dashboard_and_the_page_exists() {
    let metrics = tables::metrics();
    let exists = |name: &str| match name.strip_suffix("_bucket") {
        Some(histogram) => metrics.contains(&format!("| `{histogram}` | histogram |")),
        None => name == "up" || metrics.contains(&format!("| `{name}` |")),
    };
    for text in
        [read_monitoring_file("alerts.yaml"), read_monitoring_file("dashboard.json"), Page::load(PAGE).text]
    {
        let names = selectors(&text).into_iter().filter_map(|selector| selector.split('{').next());
        let unknown: Vec<&str> = names.filter(|name| !exists(name)).collect();
        assert!(unknown.is_empty(), "no node exports {unknown:?}");
    }
}

#[test]
fn dashboard_panels_are_complete_and_do_not_overlap() {
    let (mut ids, mut cells, mut row) = (BTreeSet::new(), BTreeSet::new(), 0);
    for panel in panels() {
        let title = panel["title"].as_str().expect("a panel has a title");
        let id = panel["id"].as_u64().expect("a panel has an id");
        assert!(ids.insert(id), "{title}: duplicate id");
        if panel["type"] == "row" {
            row = id;
            continue;
        }
        let [x, y, width, height] =
            ["x", "y", "w", "h"].map(|key| panel["gridPos"][key].as_u64().expect(key));
        assert!(x + width <= GRID_WIDTH, "{title} is too wide");
        let mut panel_cells = (x..x + width).flat_map(|x| (y..y + height).map(move |y| (row, x, y)));
        assert!(panel_cells.all(|cell| cells.insert(cell)), "{title} overlaps another panel");
        assert_eq!(panel["datasource"]["uid"], "${datasource}", "{title}");
        assert!(panel["fieldConfig"]["defaults"]["unit"].is_string(), "{title} has no unit");
        assert!(panel["description"].is_string(), "{title} has no description");
        let queries = panel_queries(&panel);
        assert!(!queries.is_empty(), "{title} has no query");
        for selector in queries.iter().flat_map(|query| selectors(query)) {
            assert!(selector.contains("job=\"chronik\""), "{title}: {selector} would mix clusters");
        }
    }
}

#[test]
#[ignore = "needs Prometheus: run tests/run-ignored"]
fn promtool_accepts_the_rules_and_their_test_cases() {
    if !Toolchain::Prometheus.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let run = |line: &String| {
        let words = split_shell_words(line);
        let mut command = Command::new(toolchain::prometheus(&words[0]));
        program::run(line, command.args(&words[1..]).current_dir(paths::repository()))
    };
    let outputs: Vec<String> = Page::load(PAGE).commands().concat().iter().map(run).collect();
    assert!(outputs[0].contains(&format!("SUCCESS: {} rules found", alerts().len())), "{}", outputs[0]);
    assert!(outputs[1].contains("SUCCESS"), "{}", outputs[1]);
}

#[test]
#[ignore = "needs Prometheus: run tests/run-ignored"]
fn dashboard_counts_nodes_that_are_down_with_or_without_a_target() {
    if !Toolchain::Prometheus.ensure_installed() {
        return;
    }
    let tile = panels().into_iter().find(|panel| panel["title"] == "Nodes down").expect("the tile exists");
    // Five registered nodes: how many respond, how many other targets exist, how many are fenced, and the result.
    let cases =
        [(5, 0, 0, 0), (4, 1, 1, 1), (4, 0, 1, 1), (5, 0, 1, 1), (2, 0, 0, 3), (2, 1, 1, 3), (0, 5, 0, 5)];
    let tests = cases.map(|(up, unreachable, fenced, expected)| {
        let series = |name: &str, node: u32, value: u32| {
            json!({ "series": format!("{name}{{job=\"chronik\",instance=\"{node}\"}}"), "values": value.to_string() })
        };
        let mut input = Vec::from_iter((0..up + unreachable).map(|node| series("up", node, u32::from(node < up))));
        for node in 0..up {
            input.extend([series("chronik_brokers", node, 5), series("chronik_fenced_brokers", node, fenced)]);
        }
        let samples = json!([{ "labels": "{}", "value": expected }]);
        let check = json!({ "expr": panel_queries(&tile)[0], "eval_time": "0m", "exp_samples": samples });
        json!({ "interval": "1m", "input_series": input, "promql_expr_test": [check] })
    });
    let directory = paths::scratch("monitoring-tile");
    let file = directory.path().join("tile.yaml");
    fs::write(&file, json!({ "tests": tests }).to_string()).expect("the file can be written");
    program::run(
        "promtool test rules",
        Command::new(toolchain::prometheus("promtool")).args(["test", "rules"]).arg(file),
    );
}

/// A running Prometheus server.
struct Prometheus {
    address: String,
    _process: Process,
}

impl Prometheus {
    /// Starts a server in `directory`. Its copy of the rules fires after a second instead of minutes.
    fn start(directory: &Path, config: &str) -> Self {
        let rules = read_monitoring_file("alerts.yaml");
        let shorten = |line| if field(line, "  for").is_some() { "        for: 1s" } else { line };
        let rules: Vec<&str> = rules.lines().map(shorten).collect();
        fs::write(directory.join("alerts.yaml"), rules.join("\n")).expect("the rules can be written");
        let config = config.replace("15s", &format!("{}s", INTERVAL.as_secs()));
        fs::write(directory.join("prometheus.yml"), config).expect("the configuration can be written");
        let address = format!("127.0.0.1:{}", free_port());
        let mut command = Command::new(toolchain::prometheus("prometheus"));
        command.current_dir(directory).args(["--config.file=prometheus.yml", "--storage.tsdb.path=series"]);
        command.arg(format!("--web.listen-address={address}"));
        let log = directory.join("prometheus.log");
        let mut process = Process::start("prometheus", &mut command, &log).expect("Prometheus starts");
        wait("Prometheus is ready", || {
            assert!(process.exit_status().is_none(), "{}", fs::read_to_string(&log).unwrap_or_default());
            let response = http::get(&address, "/-/ready");
            if matches!(response, Ok((200, _))) { Vec::new() } else { vec![format!("{response:?}")] }
        });
        Self { address, _process: process }
    }

    /// Returns the data of a successful response of the HTTP API.
    fn get(&self, path: &str) -> Value {
        let (status, body) =
            http::send(&self.address, "GET", &format!("/api/v1/{path}"), "", TIMEOUT).expect("a response");
        assert_eq!(status, 200, "{body}");
        serde_json::from_str::<Value>(&body).expect("the response is JSON")["data"].take()
    }

    /// Returns the labels of each series for which `query` currently gives a number.
    fn query(&self, query: &str) -> Vec<Value> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let data = self.get(&format!("query?query={encoded}"));
        let samples = data["result"].as_array().expect("a vector").iter();
        samples.filter(|sample| sample["value"][1] != "NaN").map(|sample| sample["metric"].clone()).collect()
    }

    /// Returns the queries that give no series.
    fn queries_without_series(&self, queries: &[String]) -> Vec<String> {
        queries.iter().filter(|query| self.query(query).is_empty()).cloned().collect()
    }
}

/// Waits until `missing` returns nothing. Panics with its last result after [`TIMEOUT`].
#[track_caller]
fn wait(what: &str, mut missing: impl FnMut() -> Vec<String>) {
    let deadline = Instant::now() + TIMEOUT;
    while let rest = missing()
        && !rest.is_empty()
    {
        assert!(Instant::now() < deadline, "timed out waiting for this condition: {what}\n{rest:#?}");
        std::thread::sleep(INTERVAL / 2);
    }
}

/// Replaces the targets of a Prometheus configuration from the page.
fn with_targets(config: &str, targets: &[String]) -> String {
    let (before, _) = config.split_once("targets: ").expect("the configuration ends with its targets");
    format!("{before}targets: {targets:?}\n")
}

/// Starts three nodes with every feature that has metrics of its own. Their certificate is valid for one day.
fn start_cluster(directory: &Path, source: &Broker) -> Cluster {
    certificates::create_ca(directory);
    certificates::renew(directory, directory);
    let mut options = Options::default().kafka("offsets.topic.num.partitions", "3");
    options.settings.extend(["wal_dir = \"wal-disk\"", "disk_reserve = \"64MiB\""].map(str::to_owned));
    let mut cluster = Cluster::prepare("monitoring", options);
    let [bucket, certificate, key, trusted] =
        ["bucket", "node.pem", "node.key", "ca.pem"].map(|name| directory.join(name));
    let tables = format!(
        "{}[store]\nurl = {bucket:?}\nupload_interval_ms = 1000\n\
         [tls]\ncertificate = {certificate:?}\nkey = {key:?}\ntrusted = {trusted:?}\nlinks = \"require\"\n",
        mirror_config(&source.address())
    );
    cluster.ids().into_iter().for_each(|id| cluster.set_extra_config(id, &tables));
    cluster.start_all();
    cluster
}

fn firing_query(alert: &str) -> String {
    format!("ALERTS{{alertname=\"{alert}\", alertstate=\"firing\"}}")
}

/// Asserts that every legend of the dashboard uses only labels that its query returns.
fn check_legends(prometheus: &Prometheus) {
    for panel in panels() {
        for (index, query) in panel_queries(&panel).iter().enumerate() {
            let legend = panel["targets"][index]["legendFormat"].as_str().unwrap_or_default();
            let series = prometheus.query(query);
            for label in legend.split("{{").skip(1).filter_map(|rest| rest.split("}}").next()) {
                assert!(
                    series.iter().all(|labels| labels[label].is_string()),
                    "{query} has no label {label}"
                );
            }
        }
    }
}

#[test]
#[ignore = "needs Prometheus: run tests/run-ignored"]
fn prometheus_finds_every_series_and_alerts_while_a_node_is_down() {
    if !Toolchain::Prometheus.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let (page, directory) = (Page::load(PAGE), paths::scratch("monitoring-prometheus"));
    let source = Broker::start("monitoring-source");
    let mut cluster = start_cluster(directory.path(), &source);
    let targets: Vec<String> = cluster.ids().into_iter().map(|id| cluster.admin_address(id)).collect();
    let prometheus = Prometheus::start(directory.path(), &with_targets(page.blocks("yaml")[0], &targets));

    create(&mut source.connect(), "mirrored", 1, &[]);
    run_mirror_ok(&cluster.bootstrap(), "start old --topic mirrored");
    create_replicated(&mut cluster.connect(1), "orders", 3, &TIERED_TOPIC_CONFIGS);
    // The loss of one node leaves the first topic below its minimum ISR, and the second without a majority.
    create_replicated(&mut cluster.connect(1), "strict", 3, &[("min.insync.replicas", "3")]);
    assert_eq!(try_create_replicated(&mut cluster.connect(1), "pairs", 3, 2, &[]), 0);
    cluster.wait_in_sync("orders", FORMATION_TIMEOUT);
    cluster.run_command("group reset billing --topic orders --to earliest");

    let mut queries: Vec<String> = panels().iter().flat_map(panel_queries).collect();
    queries.extend(selectors(&read_monitoring_file("alerts.yaml")).into_iter().map(str::to_owned));
    queries.extend(page.rows_after("| Kafka MBean |").iter().map(|row| row[1].replace('`', "")));
    queries.push("chronik_disk_reserve_bytes == 64 * 1024^2".to_owned());
    queries.push(firing_query("ChronikCertificateExpiring"));
    wait("every query gives a series", || {
        for partition in 0..3 {
            let (mut leader, offset) = cluster.produce("orders", partition, &["order"; 1_000]);
            leader.fetch("orders", partition, offset, 0).expect("a response");
        }
        prometheus.queries_without_series(&queries)
    });
    check_legends(&prometheus);

    let metrics = directory.path().join("metrics.txt");
    for target in &targets {
        let (_, text) = http::send(target, "GET", "/metrics", "", TIMEOUT).expect("a response");
        fs::write(&metrics, text).expect("the metrics can be written");
        let input = File::open(&metrics).expect("the metrics can be read");
        let mut promtool = Command::new(toolchain::prometheus("promtool"));
        program::run("promtool check metrics", promtool.args(["check", "metrics"]).stdin(input));
    }

    let outage_alerts = [
        "ChronikNodeDown",
        "ChronikNodeFenced",
        "ChronikOfflinePartitions",
        "ChronikUnderMinIsr",
        "ChronikUnderReplicatedPartitions",
    ];
    let absence_queries = outage_alerts.iter().chain(&["ChronikActiveControllerCount", "ChronikNotScraped"]);
    let absence_queries: Vec<String> =
        absence_queries.map(|alert| format!("absent({})", firing_query(alert))).collect();
    cluster.wait_healthy(FORMATION_TIMEOUT);
    wait("a healthy cluster has no alert about availability", || {
        prometheus.queries_without_series(&absence_queries)
    });
    cluster.kill(3);
    let mut expected = outage_alerts.map(firing_query);
    expected[0] += &format!(" and on (instance) up{{instance={:?}}}", targets[2]);
    wait("the alerts fire", || prometheus.queries_without_series(&expected));
    cluster.restart(3);
    wait("the alerts clear", || prometheus.queries_without_series(&absence_queries));

    let groups = prometheus.get("rules")["groups"].take();
    for rule in groups.as_array().into_iter().flatten().flat_map(|group| group["rules"].as_array()).flatten()
    {
        assert_eq!(rule["health"], "ok", "{rule}");
    }
}

#[test]
#[ignore = "needs Prometheus: run tests/run-ignored"]
fn prometheus_scrapes_a_secured_node_as_the_page_shows() {
    if !Toolchain::Prometheus.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let cluster = SecuredCluster::start("monitoring-secured", &secured::Options::nodes(1));
    let directory = cluster.directory();
    cluster.add_user("prometheus", "a password for scrapes");
    cluster.run_ok("acl add --allow-principal User:prometheus --operation Describe --cluster");
    fs::copy(cluster.security_directory().join("ca.pem"), directory.join("ca.pem"))
        .expect("the CA can be copied");
    let config = with_targets(Page::load(PAGE).blocks("yaml")[1], &[cluster.admin_address(1)]);
    let prometheus = Prometheus::start(directory, &format!("global: {{scrape_interval: 15s}}\n{config}"));
    let queries = ["chronik_certificate_remaining_seconds{place=\"admin\"}".to_owned()];
    wait("the node is scraped", || prometheus.queries_without_series(&queries));
}
