//! Tests of valid and invalid flags, run against the binary. An invalid flag must give a one-line error and
//! an exit code other than 0.

use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use serde_json::Value;

fn cluster() -> MockCluster<'static, DefaultProducerContext> {
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic("t", 3, 1).unwrap();
    cluster
}

fn command(servers: &str, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chronik-bench"));
    command.args(["-b", servers, "-t", "t", "-w", "0"]).args(line.split(' '));
    command
}

/// Executes a run that must succeed and returns its JSON report.
#[track_caller]
fn report(servers: &str, line: &str) -> Value {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("run.json");
    let output = command(servers, line).arg("--json-output").arg(&path).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    read(&path)
}

fn read(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

/// Executes a run that must fail to start and returns its one-line error.
#[track_caller]
fn rejection(servers: &str, line: &str) -> String {
    let output = command(servers, line).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
    let text = String::from_utf8(output.stderr).unwrap();
    let error_lines: Vec<&str> = text.lines().filter(|line| line.starts_with("chronik-bench: ")).collect();
    assert_eq!(error_lines.len(), 1, "{line}: {text}");
    error_lines[0].to_owned()
}

fn interrupt(run: &Child) {
    let sent = Command::new("sh").args(["-c", &format!("kill -INT {}", run.id())]).status().unwrap();
    assert!(sent.success());
}

/// After a signal in the middle of a run, the summary and the files cover what was measured until then.
#[test]
fn an_interrupted_run_reports_what_it_measured() {
    for client in ["librdkafka", "native"] {
        let (cluster, directory) = (cluster(), tempfile::tempdir().unwrap());
        let path = directory.path().join("run.json");
        let line = format!("--client {client} -c 4 -d 600s --validate --json-output {}", path.display());
        let mut run = command(&cluster.bootstrap_servers(), &line)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut progress = BufReader::new(run.stderr.take().unwrap());
        let mut first = String::new();
        progress.read_line(&mut first).unwrap();
        assert!(first.contains(" msg/s "), "{first}");
        interrupt(&run);
        let mut rest = String::new();
        progress.read_to_string(&mut rest).unwrap();
        let output = run.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(130), "{output:?}");
        assert!(rest.contains("interrupted: "), "{rest}");
        let table = String::from_utf8(output.stdout).unwrap();
        assert!(table.contains("note               interrupted after "), "{table}");
        let report = read(&path);
        assert!(report["messages"].as_u64() > Some(0) && report["failures"] == 0, "{report}");
        assert!(report["elapsed_seconds"].as_f64() < Some(500.0), "{report}");
        assert!(report["notes"][0].as_str().unwrap().starts_with("interrupted after "), "{report}");
        assert!(report["validation"].is_null(), "an interrupted run must skip validation: {report}");
    }
}

/// Proxies `first` and all later connections of the listener to `server`.
fn forward(first: TcpStream, listener: TcpListener, server: String) {
    let proxy = move |client: TcpStream| {
        let broker = TcpStream::connect(&server).unwrap();
        let directions = [(client.try_clone().unwrap(), broker.try_clone().unwrap()), (broker, client)];
        for (mut from, mut to) in directions {
            // Either side may close the connection, which is not a failure.
            std::thread::spawn(move || drop(std::io::copy(&mut from, &mut to)));
        }
    };
    std::thread::spawn(move || {
        proxy(first);
        listener.incoming().for_each(|client| proxy(client.unwrap()));
    });
}

/// Sends a signal while nothing is being measured: the second run is waiting for its broker to respond.
#[test]
fn between_runs_first_signal_is_deferred_and_second_terminates() {
    for sends_second_signal in [false, true] {
        let (cluster, directory) = (cluster(), tempfile::tempdir().unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (servers, delayed_address) = (cluster.bootstrap_servers(), listener.local_addr().unwrap());
        let (file, path) = (directory.path().join("runs.toml"), directory.path().join("runs.json"));
        let text = format!(
            "[defaults]\ntopic = \"t\"\nconcurrency = 4\nwarmup-duration = \"0s\"\nduration = \"600s\"\n\
            [[run]]\nname = \"one\"\nbootstrap-servers = \"{servers}\"\nmessage-count = 20\n\
            [[run]]\nname = \"two\"\nbootstrap-servers = \"{delayed_address}\"\n"
        );
        std::fs::write(&file, text).unwrap();
        let mut run = Command::new(env!("CARGO_BIN_EXE_chronik-bench"))
            .args(["-m", "scenario"])
            .args([file.as_path(), Path::new("--json-output"), path.as_path()])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let (first, _) = listener.accept().unwrap();
        interrupt(&run);
        if sends_second_signal {
            let status = loop {
                std::thread::sleep(Duration::from_millis(50));
                match run.try_wait().unwrap() {
                    Some(status) => break status,
                    None => interrupt(&run),
                }
            };
            assert_eq!(status.signal(), Some(2), "{status}");
            continue;
        }
        forward(first, listener, servers);
        let status = run.wait().unwrap();
        assert_eq!(status.code(), Some(130), "{status}");
        let runs = &read(&path)["runs"];
        assert_eq!(runs[0]["messages"], 20);
        assert!(runs[1]["notes"][0].as_str().unwrap().starts_with("interrupted after "), "{runs}");
    }
}

#[test]
fn unreachable_broker_is_named_in_a_one_line_error() {
    std::thread::scope(|scope| {
        for mode in ["produce", "consume --client native", "connections", "topics"] {
            scope.spawn(move || {
                let output = rejection("127.0.0.1:1", &format!("-m {mode} -d 1s"));
                assert!(output.contains("no broker responds at 127.0.0.1:1"), "{output}");
            });
        }
    });
    let output = rejection("127.0.0.1:1", "-m topics --client native");
    assert!(output.contains("cannot connect to 127.0.0.1:1"), "{output}");
}

#[test]
fn unusable_port_process_or_file_is_rejected_before_the_run() {
    // No broker listens here, so a run that started would report a connection error instead.
    let rejection = |line: &str| rejection("127.0.0.1:1", line);
    let occupied_listener = TcpListener::bind("0.0.0.0:0").unwrap();
    let port = occupied_listener.local_addr().unwrap().port();
    let output = rejection(&format!("--prometheus-port {port}"));
    assert!(output.contains(&format!("cannot listen on port {port}")), "{output}");
    let output = rejection("--broker-pid 4194305");
    assert!(output.contains("--broker-pid 4194305: cannot read this process"), "{output}");
    let directory = tempfile::tempdir().unwrap();
    let directory_path = directory.path().display();
    for flag in ["--csv-output", "--json-output", "--report"] {
        for path in
            [format!("{directory_path}/none/file"), format!("{directory_path}"), "/proc/none".to_owned()]
        {
            let output = rejection(&format!("{flag} {path}"));
            assert!(output.contains(&format!("cannot write {path}")), "{output}");
        }
    }
    let foreign = directory.path().join("foreign.csv");
    std::fs::write(&foreign, "a,b\n1,2\n").unwrap();
    let output = rejection(&format!("--csv-output {}", foreign.display()));
    assert!(output.contains("its columns differ from those of this version"), "{output}");
    assert_eq!(
        std::fs::read_dir(directory.path()).unwrap().count(),
        1,
        "the writability check leaves no file behind"
    );
}

#[test]
fn report_of_another_mode_cannot_be_compared() {
    let (cluster, directory) = (cluster(), tempfile::tempdir().unwrap());
    let path = directory.path().join("then.json");
    let servers = cluster.bootstrap_servers();
    let line = format!("-c 4 -d 60s -n 50 --json-output {}", path.display());
    assert!(command(&servers, &line).output().unwrap().status.success());
    let output = rejection(&servers, &format!("-m round-trip --compare {}", path.display()));
    assert!(
        output.contains("the earlier run used produce mode, but this run uses round-trip mode"),
        "{output}"
    );
}

#[test]
fn every_compression_key_and_payload_setting_passes_validation() {
    let cluster = cluster();
    let servers = cluster.bootstrap_servers();
    for line in [
        "--compression none --payload-pattern random",
        "--compression gzip --payload-pattern text",
        "--compression snappy --payload-pattern zeros",
        "--compression lz4 --payload-pattern text --key-pattern random",
        "--compression zstd --payload-pattern text --key-pattern sequential",
        "--client native --key-pattern fixed --batch-size 5000 --linger-ms 1",
        "--acks 0",
        "--acks 1 --request-timeout-ms 5000 --message-timeout-ms 9000",
        "--acks -1 --report-interval-secs 2",
    ] {
        let report = report(&servers, &format!("{line} -c 16 -s 200 -d 60s -n 400 --validate"));
        assert_eq!(report["validation"]["checked"], 400, "{line}: {report}");
        for (flag, value) in line.split(' ').collect::<Vec<_>>().chunks(2).map(|pair| (pair[0], pair[1])) {
            let setting = &report["settings"][flag.trim_start_matches("--").replace('-', "_")];
            assert_eq!(setting.to_string().trim_matches('"'), value, "{flag} in {report}");
        }
    }
}

#[test]
fn report_interval_sets_the_timeline_resolution() {
    let cluster = cluster();
    let report = report(&cluster.bootstrap_servers(), "-c 4 -d 2500ms --report-interval-secs 2");
    let lengths: Vec<_> = report["time_line"].as_array().unwrap().iter().map(|at| &at["seconds"]).collect();
    assert_eq!(lengths, [2.0, 0.5]);
}

#[test]
fn brokers_come_from_the_environment_and_the_clients_log_is_shown_on_request() {
    let cluster = cluster();
    let run = |flag: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_chronik-bench"));
        command.env("KAFKA_BOOTSTRAP_SERVERS", cluster.bootstrap_servers());
        command.args(["-t", "t", "-w", "0", "-d", "60s", "-n", "20"]).args([flag]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("librdkafka: ")
    };
    assert!(!run("-c4") && run("-vv"));
}

#[test]
fn missing_topic_is_an_error_if_creation_is_disabled() {
    let cluster = cluster();
    let output = rejection(&cluster.bootstrap_servers(), "-t none --create-topic false -d 1s");
    assert!(output.contains("there is no topic none"), "{output}");
}

/// The summary gives advice if --linger-ms, --concurrency and --rate-limit are incompatible.
#[test]
fn warns_of_too_few_tasks_for_the_linger_time() {
    let (cluster, directory) = (cluster(), tempfile::tempdir().unwrap());
    let path = directory.path().join("run.json");
    let line = format!("-c 2 --linger-ms 50 --rate-limit 2000 -d 1s --json-output {}", path.display());
    let output = command(&cluster.bootstrap_servers(), &line).output().unwrap();
    let advice = "with 2 task(s) and --linger-ms 50, the maximum is 40 messages per second; raise --concurrency \
         above 100";
    for text in [&output.stderr, &output.stdout, &std::fs::read(&path).unwrap()] {
        assert!(String::from_utf8_lossy(text).contains(advice), "{output:?}");
    }
}

/// The run's name contains a control character, to also check that such characters are escaped in terminal
/// output.
#[test]
fn files_saved_on_windows_are_read_from_the_home_directory() {
    let (cluster, home) = (cluster(), tempfile::tempdir().unwrap());
    let scenario = b"\xef\xbb\xbf[[run]]\r\n# f\xfcr alle\r\nname = \"a\\u001b[2J\"\r\nconcurrency = 2\r\n";
    std::fs::write(home.path().join("runs.toml"), scenario).unwrap();
    let properties = b"\xef\xbb\xbfsecurity.protocol=PLAINTEXT\r\n# f\xfcr alle\r\n";
    std::fs::write(home.path().join("client.properties"), properties).unwrap();
    let line =
        "-m scenario ~/runs.toml -d 200ms --command-config=~/client.properties --json-output=~/run.json";
    let output = command(&cluster.bootstrap_servers(), line).env("HOME", home.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(read(&home.path().join("run.json"))["runs"][0]["name"], "a\x1b[2J");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(text.contains(r"a\u{1b}[2J") && !text.contains('\x1b'), "{text}");
}
