//! Runs `chronik-server topic`, `produce`, `consume` and `group` against one broker, as people and scripts
//! use them.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::{Broker, Options, server_binary};
use chronik_tests::process::Process;
use chronik_tests::topics;
use serde_json::Value;

/// Time after which a command is considered hung.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs commands against a broker.
struct Shell(String);

impl Shell {
    /// Builds a command from `line`. Text in single quotes is one argument.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(server_binary());
        for (at, part) in line.split('\'').enumerate() {
            match at % 2 {
                0 => command.args(part.split_whitespace()),
                _ => command.arg(part),
            };
        }
        command.args(["--bootstrap", &self.0]).stdin(Stdio::null());
        command
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().expect("the command starts")
    }

    /// Runs a command that must succeed, and returns its standard output.
    fn run_ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    fn json(&self, line: &str) -> Value {
        let text = self.run_ok(&format!("{line} --json"));
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{line}: {error}: {text}"))
    }

    /// Runs a command that must fail, and returns its standard error.
    fn run_failing(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(!output.status.success(), "{line}: {output:?}");
        let text = String::from_utf8(output.stderr).expect("text");
        assert!(!text.contains("panicked"), "{line}: {text}");
        text
    }

    fn run_with_input(&self, line: &str, input: &[u8]) -> Output {
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the command starts");
        let mut stdin = child.stdin.take().expect("a pipe");
        // A command that rejects its flags does not read its input.
        let _ = stdin.write_all(input);
        drop(stdin);
        child.wait_with_output().expect("the command exits")
    }

    fn produce(&self, line: &str, input: &[u8]) -> String {
        let output = self.run_with_input(line, input);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }
}

#[test]
fn topic_produce_consume_and_group_commands() {
    let mut broker =
        Broker::start_with("console", Options::default().kafka("auto.create.topics.enable", "true"));
    let shell = Shell(broker.address());
    topics(&shell);
    check_produce_and_consume(&shell);
    check_pipes(&shell);
    check_rejections(&shell);
    check_group_commands(&shell);
    broker.stop_cleanly();
    check_log_dump(&broker);
}

/// Checks that `log dump` shows the stored records, given a file or a directory.
fn check_log_dump(broker: &Broker) {
    let dump = |arguments: &[&std::ffi::OsStr]| {
        let output = Command::new(server_binary()).args(["log", "dump"]).args(arguments).output();
        output.expect("the command starts")
    };
    let file = broker.first_segment("pipe", 0);
    let directory = file.parent().expect("a partition's directory");
    let batches = dump(&[file.as_os_str()]);
    assert!(batches.status.success() && !String::from_utf8_lossy(&batches.stdout).contains("second"));
    let records = dump(&[directory.as_os_str(), "--records".as_ref()]);
    let text = String::from_utf8_lossy(&records.stdout);
    assert!(text.contains("offset 1 ") && text.contains("key null value \"second\""), "{text}");
    let all = dump(&[broker.data_dir().as_os_str()]);
    let text = String::from_utf8_lossy(&all.stdout);
    assert!(all.status.success() && text.contains(".wal:\nsegment ") && text.contains("pipe-0"), "{text}");
    let nothing = dump(&["/nowhere".as_ref()]);
    assert_eq!(String::from_utf8_lossy(&nothing.stderr), "chronik-server: /nowhere does not exist\n");
}

fn topics(shell: &Shell) {
    assert_eq!(shell.run_ok("topic list"), "");
    let created = shell.run_ok("topic create orders --partitions 3 --config retention.ms=86400000");
    assert_eq!(created, "topic orders was created: 3 partition(s)\n");
    assert!(shell.run_failing("topic create orders").contains("TOPIC_ALREADY_EXISTS"));
    shell.run_ok("topic create orders --if-not-exists");
    assert!(shell.run_failing("topic create x --config retention.msec=1").contains("retention.ms"));
    assert!(shell.run_failing("topic create x --replicas 3").contains("INVALID_REPLICATION_FACTOR"));
    let list = "TOPIC   PARTITIONS  REPLICAS  STATE\norders  3           1         ok\n";
    assert_eq!(shell.run_ok("topic list"), list);

    shell.run_ok("topic alter orders --partitions 4 --config max.message.bytes=2000 --reset retention.ms");
    let reported = &shell.json("topic describe orders")["topics"][0];
    assert_eq!(reported["partitions"].as_array().map(Vec::len), Some(4));
    assert_eq!(reported["configs"], serde_json::json!({ "max.message.bytes": "2000" }));
    assert!(shell.run_failing("topic alter orders --partitions 2").contains("INVALID_PARTITIONS"));
    assert!(shell.run_failing("topic alter orders --replicas 2").contains("add nodes first"));
    assert!(
        shell.run_failing("topic alter orders").contains("--partitions"),
        "the error must list the settings that can be changed"
    );
    assert!(
        shell
            .run_failing("topic describe order")
            .contains("there is no topic 'order' (did you mean 'orders'?)")
    );

    assert_eq!(shell.run_ok("topic delete orders"), "topic orders is deleted\n");
    assert!(shell.run_failing("topic delete orders").contains("there is no such topic"));
    shell.run_ok("topic delete orders --if-exists");
}

fn check_produce_and_consume(shell: &Shell) {
    shell.run_ok("topic create numbers --partitions 3");
    let all: Vec<String> = (1..=20_000).map(|number| number.to_string()).collect();
    let reported = shell.produce("produce numbers", all.join("\n").as_bytes());
    assert_eq!(reported, "20000 record(s) stored in numbers\n");
    let out = shell.run_ok("consume numbers --from beginning --until-end");
    let mut read: Vec<u32> = out.lines().map(|line| line.parse().expect("a number")).collect();
    read.sort_unstable();
    assert_eq!(read, (1..=20_000).collect::<Vec<u32>>());

    // Cover every codec, a key, a header, non-UTF-8 bytes and a tombstone.
    shell.run_ok("topic create mixed");
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let line = format!(
            "produce mixed --key-separator : --null NULL --header 'from=a test' --compression {codec}"
        );
        shell.produce(&line, b"k1:a:\xff\nk2:NULL\n");
    }
    let raw = shell.run("consume mixed --until-end --format '%o %k=%s [%h]'").stdout;
    let expected: Vec<u8> = (0..5)
        .flat_map(|at| {
            let first = [format!("{} k1=a:", 2 * at).as_bytes(), b"\xff [from=a test]\n"].concat();
            [first, format!("{} k2= [from=a test]\n", 2 * at + 1).into_bytes()].concat()
        })
        .collect();
    assert_eq!(raw, expected, "{}", raw.escape_ascii());

    // The JSON output is lossless: producing it to another topic creates an identical copy.
    let json = shell.run_ok("consume mixed --until-end --json");
    shell.run_ok("topic create copy");
    shell.produce("produce copy --from-json", json.as_bytes());
    let copy = shell.run_ok("consume copy --until-end --json");
    assert_eq!(copy.replace("\"copy\"", "\"mixed\""), json);

    assert_eq!(shell.run_ok("consume mixed --from 3 --count 1 --format %k"), "k2\n");
    assert_eq!(shell.run_ok("consume mixed --from -1 --until-end --format %o"), "9\n");
    assert_eq!(shell.run_ok("consume mixed --from 1h --until-end --format %o").lines().count(), 10);
    assert_eq!(shell.run_ok("consume mixed --from end --until-end"), "");
    assert_eq!(shell.run_ok("consume mixed --from 2100-01-01 --until-end"), "");

    // With an empty delimiter, the whole input is one record.
    let whole = shell.produce("produce copy --delimiter '' --json", b"one\ntwo\n");
    assert!(whole.contains("\"stored\": 1"), "{whole}");
    assert_eq!(shell.run_ok("consume copy --from -1 --until-end --delimiter ''"), "one\ntwo\n");
}

/// The reader of a pipe gets each record immediately, and may close the pipe at any time.
fn check_pipes(shell: &Shell) {
    shell.run_ok("topic create pipe");
    let mut consume = shell.command("consume pipe --from beginning");
    consume.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut consumer = Process::spawn("consume", &mut consume).expect("the command starts");
    let mut output = BufReader::new(consumer.child().stdout.take().expect("a pipe"));
    // The producer's input stays open, and each line is stored as soon as it is read.
    let mut produce = shell.command("produce pipe");
    produce.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut producer = Process::spawn("produce", &mut produce).expect("the command starts");
    let mut input = producer.child().stdin.take().expect("a pipe");
    for line in ["first\n", "second\n"] {
        input.write_all(line.as_bytes()).expect("the producer reads its input");
        let mut read = String::new();
        output.read_line(&mut read).expect("the consumer prints the record");
        assert_eq!(read, line);
    }
    drop(output);
    let status = consumer
        .wait(TIMEOUT)
        .expect("the consumer exits when its output is closed, even if no record arrives");
    let mut text = String::new();
    std::io::Read::read_to_string(&mut consumer.child().stderr.take().expect("a pipe"), &mut text)
        .expect("text");
    assert!(status.success() && text.is_empty(), "{status}: {text}");
    drop(input);
    assert!(producer.wait(TIMEOUT).expect("the producer exits at the end of its input").success());

    for line in ["topic list", "consume numbers --from beginning", "topic --help"] {
        let mut command = shell.command(line);
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the command starts");
        drop(child.stdout.take());
        let output = child.wait_with_output().expect("the command exits");
        assert!(output.stderr.is_empty(), "{line}: {output:?}");
    }
}

fn check_rejections(shell: &Shell) {
    for line in ["produce nowhere", "consume nowhere"] {
        let text = shell.run_failing(line);
        let remedy = format!("create it with: chronik-server topic create nowhere --bootstrap {}", shell.0);
        assert!(text.contains("there is no topic 'nowhere'") && text.contains(&remedy), "{text}");
    }
    assert!(!shell.run_ok("topic list").contains("nowhere"), "the failed commands created no topic");
    assert!(
        shell
            .run_failing("consume pipe --partition 7")
            .contains("there is no partition pipe-7; the partitions are 0 to 0")
    );
    assert!(shell.run_failing("consume pipe --from yesterday").contains("must be beginning, end, an offset"));
    assert!(shell.run_failing("consume pipe --format values").contains("must be value, key-value"));
    assert!(shell.run_failing("produce pipe --file /nowhere").contains("cannot read /nowhere"));
    let unreachable = Shell("127.0.0.1:1".to_owned()).run("topic list");
    assert_eq!(unreachable.status.code(), Some(3), "{unreachable:?}");

    // A mistyped value or environment variable prevents startup. The subcommand `start` is optional.
    let mut server = Command::new(server_binary());
    server.args(["--kafka", "127.0.0.1:0", "--log", "inof"]);
    let text = |command: &mut Command| {
        String::from_utf8(command.output().expect("the command starts").stderr).expect("text")
    };
    assert!(text(&mut server).ends_with("did you mean info?\n"));
    let variable = text(server.env(["CHRONIK", "DATADIR"].join("_"), "x"));
    assert!(variable.contains("did you mean CHRONIK_DATA_DIR?\n"), "{variable}");
    assert!(variable.ends_with("did you mean info?\n"), "both errors are reported: {variable}");

    // Lines that cannot be stored are reported, and all other lines are stored.
    shell.run_ok("topic create small --config max.message.bytes=1000");
    let long = "x".repeat(2000);
    let input = format!("k:1\nk:{long}\nno key\nk:4\n");
    let output = shell.run_with_input("produce small --key-separator :", input.as_bytes());
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("line 2 is not stored: MESSAGE_TOO_LARGE"), "{text}");
    assert!(text.contains("line 3 is not stored: no ':' between key and value"), "{text}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "2 record(s) stored in small, 2 not stored\n");
    assert_eq!(shell.run_ok("consume small --until-end"), "1\n4\n");
}

fn check_group_commands(shell: &Shell) {
    assert_eq!(shell.run_ok("group list"), "");
    assert_eq!(shell.run_ok("consume mixed --group readers --count 3 --format %o"), "0\n1\n2\n");
    assert_eq!(
        shell.run_ok("consume mixed --group readers --count 2 --format %o"),
        "3\n4\n",
        "the group resumes from its committed offset"
    );
    let list = "GROUP    STATE  TYPE\nreaders  Empty  classic\n";
    assert_eq!(shell.run_ok("group list"), list);
    let reported = &shell.json("group describe readers")["groups"][0]["partitions"][0];
    assert_eq!(
        (&reported["committed"], &reported["end"], &reported["lag"]),
        (&5.into(), &10.into(), &5.into())
    );

    let shown = shell.json("group reset readers --to earliest --dry-run");
    assert_eq!((&shown["offsets"][0]["from"], &shown["offsets"][0]["to"]), (&5.into(), &0.into()));
    assert_eq!(shell.json("group describe readers")["groups"][0]["partitions"][0]["committed"], 5);
    shell.run_ok("group reset readers --to 8");
    assert_eq!(shell.run_ok("consume mixed --group readers --until-end --format %o"), "8\n9\n");
    assert!(shell.run_failing("group reset nobody --to 8").contains("there is no group 'nobody'"));

    // A group with an active member cannot be reset or deleted. On SIGINT, the member commits the offsets of
    // the records that it has printed, and leaves the group.
    let mut consume = shell.command("consume numbers --group shared --format %p");
    let mut consumer = Process::spawn("consume", consume.stdout(Stdio::piped())).expect("the command starts");
    let mut output = BufReader::new(consumer.child().stdout.take().expect("a pipe"));
    output.read_line(&mut String::new()).expect("the consumer prints a record");
    assert!(shell.run_failing("group reset shared --to latest").contains("stop them before resetting"));
    assert!(shell.run_failing("group delete shared").contains("it has members"));
    consumer.signal(libc::SIGINT);
    let drained = std::io::copy(&mut output, &mut std::io::sink()).expect("the consumer closes its output");
    assert!(consumer.wait(TIMEOUT).expect("the consumer exits").success(), "{drained}");
    let state = &shell.json("group describe shared")["groups"][0]["state"];
    assert_eq!(state, "Empty", "the member must have left the group");

    assert_eq!(shell.run_ok("group delete readers"), "group readers is deleted\n");
    assert!(shell.run_failing("group describe readers").contains("there is no group 'readers'"));
}

#[test]
fn unusual_input_and_names() {
    let mut broker = Broker::start_with("console-unusual", Options::default().with_short_group_intervals());
    let shell = Shell(broker.address());
    check_windows_input(&broker, &shell);
    check_control_characters_in_group_id(&shell);
    check_empty_cleanup_policy(&broker, &shell);
    broker.stop_cleanly();
}

fn check_windows_input(broker: &Broker, shell: &Shell) {
    topics::create(&mut broker.connect(), "saved", 1, &[]);
    shell.produce("produce saved --key-separator : --null NULL", b"\xef\xbb\xbfk:v\r\nk:NULL\r\n");
    let json = b"\xef\xbb\xbf{\"key\":1.10,\"value\":12345678901234567890123}\r\n\r\n";
    shell.produce("produce saved --from-json", json);
    for (line, input) in [
        ("produce saved", &b"\xff\xfek\0\r\0\n\0"[..]),
        ("produce saved --from-json", br#"{"value":"v","Key":"k"}"#),
    ] {
        assert!(!shell.run_with_input(line, input).status.success(), "{line}");
    }
    let record = |line: &str| {
        let record: Value = serde_json::from_str(line).unwrap();
        format!("{} {}", record["key"], record["value"])
    };
    let stored: Vec<String> = shell.run_ok("consume saved --until-end --json").lines().map(record).collect();
    assert_eq!(stored, [r#""k" "v""#, r#""k" null"#, r#""1.10" "12345678901234567890123""#]);
}

fn check_control_characters_in_group_id(shell: &Shell) {
    let (group, escaped) = ("g\nforged\x1b[2J\u{9b}", r"g\nforged\u{1b}[2J\u{9b}");
    let check = |text: String| {
        assert!(text.contains(escaped) && !text.contains(['\x1b', '\u{9b}']), "{text:?}");
    };
    shell.run_ok(&format!("consume saved --group '{group}' --count 1"));
    check(shell.run_ok("group list"));
    check(shell.run_ok(&format!("group describe '{group}'")));
    check(shell.run_ok(&format!("group reset '{group}' --to earliest")));
    assert!(!shell.run_ok("group list --json").contains(['\x1b', '\u{9b}']));
    assert_eq!(shell.json("group list")["groups"][0]["group"], group);
    check(shell.run_ok(&format!("group delete '{group}'")));
    check(shell.run_failing(&format!("group reset '{group}' --to earliest")));
}

/// As in Kafka, DeleteRecords is rejected only if the topic's sole cleanup policy is `compact`.
fn check_empty_cleanup_policy(broker: &Broker, shell: &Shell) {
    let mut connection = broker.connect();
    for (topic, policy, code) in
        [("kept", "", 0), ("compacted", "compact", ErrorCode::PolicyViolation.code())]
    {
        topics::create(&mut connection, topic, 1, &[("cleanup.policy", policy)]);
        shell.produce(&format!("produce {topic} --key-separator :"), b"k:1\nk:2\n");
        assert_eq!(topics::try_delete_records(&mut connection, topic, 1).0, code, "{topic}");
    }
    assert_eq!(shell.run_ok("consume kept --until-end"), "2\n");
}

#[test]
fn a_node_advertises_the_address_that_is_written_after_its_start() {
    let _machine = chronik_tests::lock::machine_shared();
    let directory = chronik_tests::paths::scratch("advertise-file");
    let (path, address) =
        (directory.path().join("address"), format!("127.0.0.1:{}", chronik_tests::process::free_port()));
    let mut command = Command::new(server_binary());
    command
        .args(["start", "--shards", "1", "--admin", "127.0.0.1:0", "--kafka", &address, "--advertise-file"])
        .arg(&path);
    command.arg("--data-dir").arg(directory.path().join("data")).env("CHRONIK_ADVERTISE", "localhost:9092");
    let _node = Process::start("node", &mut command, &directory.path().join("node.log")).unwrap();
    std::thread::sleep(Duration::from_millis(300));
    std::fs::write(&path, "localhost:32768\n").unwrap();
    chronik_tests::process::eventually(
        "the node advertises that address",
        chronik_tests::cluster::FORMATION_TIMEOUT,
        || {
            chronik_tests::cluster::view::View::fetch(&address)
                .is_ok_and(|view| format!("{view:?}").contains("32768"))
        },
    );
}

#[test]
fn a_check_of_the_settings_finds_what_a_start_would_and_changes_nothing() {
    let directory = chronik_tests::paths::scratch("check-settings");
    std::fs::write(directory.path().join("file"), "nonsense").unwrap();
    let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let check = |flags: &str| {
        let mut command = Command::new(server_binary());
        command.args(["start", "--check", "--kafka", &occupied.local_addr().unwrap().to_string()]);
        let output = command.args(flags.split_whitespace()).current_dir(directory.path()).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let (code, output) = check("--data-dir new/data");
    assert!(code == Some(0) && output.starts_with("the settings of node 1 are valid\n"), "{output}");
    for (flags, expected) in [
        ("--kafka-config log.retention.hour=1", "log.retention.hours"),
        ("--config missing.toml", "missing.toml"),
        ("--tls-certificate file --tls-key file --tls-admin true", "admin endpoint"),
        ("--first-users file", "file: "),
        ("--data-dir file/data", "file/data"),
        ("--admin 192.0.2.1:9644", "192.0.2.1"),
        ("--cores 1000", "1000"),
        ("--admin 0.0.0.0:9000 --registry 127.0.0.1:9000", "listener admin has that port too"),
        ("--data-dir new --wal-dir new/wal", "a directory outside it"),
        ("--data-dir new --wal-dir new/data/wal", "a directory outside it"),
    ] {
        let (code, output) = check(flags);
        assert!(code == Some(1) && output.contains(expected), "{flags}: {output}");
    }
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);

    for inner in ["one/data", "two/wal"] {
        std::fs::create_dir_all(directory.path().join(inner)).unwrap();
        std::fs::write(directory.path().join(inner).join("meta.properties"), "").unwrap();
        let (code, output) = check(&format!("--data-dir {}", &inner[..3]));
        assert!(code == Some(1) && output.contains("is the data directory of a node itself"), "{output}");
    }
}

#[test]
fn the_variable_of_the_image_does_not_silently_replace_the_data_dir_of_a_node_file() {
    let directory = chronik_tests::paths::scratch("image-variable");
    for (node_file, variable, is_refused) in [
        ("data_dir = \"volume\"", "/var/lib/chronik/data", true),
        ("data_dir = \"volume\"", "other", false),
        ("node_id = 1", "/var/lib/chronik/data", false),
    ] {
        std::fs::write(directory.path().join("node.toml"), node_file).unwrap();
        let mut command = Command::new(server_binary());
        command.args(["start", "--check", "--config", "node.toml"]).env("CHRONIK_DATA_DIR", variable);
        let output = command.current_dir(directory.path()).output().unwrap();
        let is_named = String::from_utf8_lossy(&output.stderr).contains("the default of the container image");
        assert_eq!(is_named, is_refused, "{node_file}, {variable}: {output:?}");
    }
}

#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn sigterm_ends_a_node_that_is_starting_as_the_first_process_of_a_container() {
    if !chronik_tests::container::is_permitted() {
        return;
    }
    let directory = chronik_tests::paths::scratch("first-process");
    let mut command = Command::new("unshare");
    command.args(["--pid", "--fork", "--kill-child"]).arg(server_binary());
    command.args(["start", "--advertise-file", "address"]).current_dir(directory.path());
    let mut unshare = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(unshare.stderr.take().unwrap()).lines();
    assert!(log.next().unwrap().unwrap().contains("waiting for HOST:PORT"));
    let node = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", unshare.id())).unwrap();
    Command::new("sh").args(["-c", &format!("kill {node}")]).status().unwrap();
    assert_eq!(unshare.wait().unwrap().code(), Some(143));
}
