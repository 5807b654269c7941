//! Tests of the node configuration: the manual's example, precedence, and the error message for each mistake.

use super::*;
use crate::broker::BrokerConfig;
use crate::layers::BrokerLayers;

const NODE_FILE: &str = r#"
node_id = 1
data_dir = "/var/lib/chronik"
replication_factor = 3
min_insync_replicas = 2
rack = "a"
[bind]
kafka = "0.0.0.0:9092"
raft  = "0.0.0.0:5001"
admin = "127.0.0.1:9644"
[advertise]
kafka = "host1:9092"
raft  = "host1:5001"
[listeners.INTERNAL]
bind = "10.0.0.1:9094"
[kafka]
"log.retention.ms" = 86400000
num.partitions = 4
[[peers]]
id = 1
kafka = "host1:9092"
raft  = "host1:5001"
[[peers]]
id = 2
kafka = "host2:9092"
raft  = "host2:5001"
[[peers]]
id = 3
kafka = "host3:9092"
raft  = "host3:5001"
"#;

fn from_file(text: &str) -> Result<ServerConfig, ServerConfigError> {
    resolve(Some(("node.toml", text)), &BTreeMap::new(), &StartArgs::default())
}

fn host(host: &str, port: u16) -> Endpoint {
    Endpoint { host: host.to_owned(), port }
}

#[test]
fn defaults_give_one_node_on_loopback() {
    let config = resolve(None, &BTreeMap::new(), &StartArgs::default()).unwrap();
    assert_eq!(config.node_id, NodeId(1));
    assert_eq!(config.data_dir, PathBuf::from("./chronik-data"));
    assert_eq!(config.listeners[DEFAULT_LISTENER].advertise, host("127.0.0.1", 9092));
    assert_eq!(config.admin, host("127.0.0.1", 9644));
    assert!(config.peers.is_empty() && config.raft.is_none() && config.shards.is_none());
    let layers = BrokerLayers { fixed: config.kafka.into(), ..BrokerLayers::default() };
    let broker = BrokerConfig::resolve(&layers);
    assert_eq!((broker.default_replication_factor, broker.offsets_topic_replication_factor), (1, 3));
    assert!(broker.auto_create_topics_enable);
}

#[test]
fn parses_the_documented_node_file() {
    let config = from_file(NODE_FILE).unwrap();
    assert_eq!(config.peers.len(), 3);
    assert_eq!(config.peers[&NodeId(3)].raft, host("host3", 5001));
    assert_eq!(config.rack.as_deref(), Some("a"));
    let kafka = &config.listeners[DEFAULT_LISTENER];
    assert_eq!((&kafka.bind, &kafka.advertise), (&host("0.0.0.0", 9092), &host("host1", 9092)));
    assert_eq!(config.listeners["INTERNAL"].advertise, host("10.0.0.1", 9094));
    assert_eq!(config.raft.as_ref().unwrap().advertise, host("host1", 5001));
    for (name, value) in [
        ("log.retention.ms", "86400000"),
        ("num.partitions", "4"),
        ("default.replication.factor", "3"),
        ("min.insync.replicas", "2"),
        ("broker.rack", "a"),
        ("advertised.listeners", "INTERNAL://10.0.0.1:9094,PLAINTEXT://host1:9092"),
    ] {
        assert_eq!(config.kafka.get(name).map(String::as_str), Some(value), "{name}");
    }
}

#[test]
fn flags_override_variables_which_override_the_file() {
    let file = Some(("node.toml", "node_id = 1\nshards = 1\nrack = \"a\"\nkafka.\"num.partitions\" = 1\n"));
    let variables = [
        ("CHRONIK_SHARDS", "2"),
        ("CHRONIK_RACK", "b"),
        ("CHRONIK_KAFKA_CONFIG", "num.partitions=2; log.retention.ms=5"),
        ("CHRONIK_SKIP_CLIENTS", "all"),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let flags = StartArgs {
        shards: Some("3".into()),
        kafka_config: vec!["num.partitions=3".into()],
        listener: vec!["X=127.0.0.1:1,h:2".into()],
        ..StartArgs::default()
    };
    let config = resolve(file, &variables, &flags).unwrap();
    assert_eq!((config.node_id, config.shards, config.rack.as_deref()), (NodeId(1), Some(3), Some("b")));
    assert_eq!((&*config.kafka["num.partitions"], &*config.kafka["log.retention.ms"]), ("3", "5"));
    assert_eq!(config.listeners["X"].advertise, host("h", 2));
}

#[test]
fn each_error_is_one_line_with_location_problem_and_fix() {
    let lines = [
        ("nod_id = 1", "node.toml:1: unknown key nod_id; did you mean node_id?"),
        ("\n[bind]\nkafak = \"a:1\"", "node.toml:3: unknown key bind.kafak; did you mean bind.kafka?"),
        ("[authorisation]", "node.toml:1: unknown key authorisation; did you mean authorization?"),
        ("[Authorization]", "node.toml:1: unknown key Authorization; did you mean authorization?"),
        ("node_id = -1", "node.toml:1: node_id = -1: must be a whole number from 0 to 2147483647"),
        ("shards = 0", "node.toml:1: shards = 0: must be a whole number from 1 to 256"),
        (
            "bind.kafka = \"9092\"",
            "node.toml:1: bind.kafka = 9092: must be HOST:PORT, such as 127.0.0.1:9092 or [::1]:9092",
        ),
        (
            "bind.kafka = \"0.0.0.0:9092\"",
            "node.toml:1: bind.kafka listens on all interfaces, so an advertised address is required: set \
             advertise.kafka = HOST:PORT",
        ),
        (
            "advertise.kafka = \"0.0.0.0:1\"",
            "node.toml:1: advertise.kafka = 0.0.0.0: a wildcard address cannot be connected to; specify a \
             host",
        ),
        (
            "memory = 512",
            "node.toml:1: memory = 512: must be a size of at least 128MiB, such as 512MiB or 4GiB",
        ),
        (
            "disk_reserve = \"10%\"",
            "node.toml:1: disk_reserve = 10%: must be a size of at least 16MiB, such as 512MiB or 4GiB",
        ),
        (
            "election_timeout_ms = 9",
            "node.toml:1: election_timeout_ms = 9: must be a whole number from 300 to 3000",
        ),
        (
            "election_timeout_ms = 1000\nheartbeat_interval_ms = 300",
            "node.toml:2: heartbeat_interval_ms = 300: must be a whole number from 20 to 250",
        ),
        ("replication_factor = 3", "node.toml:1: replication_factor = 3: must be a whole number from 1 to 1"),
        (
            "min_insync_replicas = 2",
            "node.toml:1: min_insync_replicas = 2: must be a whole number from 1 to 1",
        ),
        (
            "[kafka]\n\"log.retenton.ms\" = 1",
            "node.toml:2: Unknown broker config name: log.retenton.ms (did you mean log.retention.ms?)",
        ),
        (
            "[kafka]\nlog.retention.ms = \"soon\"",
            "node.toml:2: Invalid value soon for configuration log.retention.ms: Not a number of type LONG",
        ),
        ("[kafka]\n\"node.id\" = 4", "node.toml:2: node.id is set by node_id in the node's configuration"),
        (
            "[kafka]\n\"ssl.provider\" = \"x\"",
            "node.toml:2: ssl.provider=x is not supported by chronik: remove this setting",
        ),
        ("[[peers]]\nkafka = \"h:1\"", "node.toml:1: this peer has no id: add id = N"),
        ("[[peers]]\nid = 1\nkafka = \"h:1\"", "node.toml:3: peer 1 needs both kafka and raft addresses"),
        (
            "peers = [{id = 2, kafka = \"h:1\", raft = \"h:2\"}]",
            "node.toml:1: peers do not list this node: add one with id = 1",
        ),
        ("runtime = \"tokio\"", "node.toml:1: runtime = tokio: must be ring, epoll or glommio"),
        ("log_format = \"xml\"", "node.toml:1: log_format = xml: must be text or json"),
        (
            "listeners.PLAINTEXT.bind = \"h:1\"",
            "node.toml:1: listener name PLAINTEXT is already used by [bind] kafka: choose another name",
        ),
        (
            "listeners.X.bind = \"127.0.0.1:9092\"",
            "node.toml:1: listener X binds the same address as another listener",
        ),
        (
            "listeners.X.advertise = \"h:1\"",
            "node.toml:1: listener X has no bind address: add listeners.X.bind",
        ),
        ("data_dir = 1979-05-27", "node.toml:1: data_dir must not be a date"),
    ];
    for (text, line) in lines {
        assert_eq!(from_file(text).unwrap_err().to_string(), line, "{text}");
    }
    let syntax = from_file("a = 1\nb = = 2").unwrap_err().to_string();
    assert!(syntax.starts_with("node.toml:2: ") && !syntax.contains('\n'), "{syntax}");
    let two_peers_file = "bind.kafka = \"h:1\"\npeers = [{id = 1, kafka = \"a:1\", raft = \"a:2\"}, {id = 2, kafka = \"b:1\", raft = \"b:2\"}]";
    assert!(from_file(two_peers_file).unwrap_err().to_string().contains("set bind.raft"));
    let duplicate_id_file =
        "peers = [{id = 1, kafka = \"a:1\", raft = \"a:2\"}, {id = 1, kafka = \"b:1\", raft = \"b:2\"}]";
    assert!(from_file(duplicate_id_file).unwrap_err().to_string().contains("two peers have the id 1"));
}

#[test]
fn an_unquoted_range_is_rejected_with_a_hint() {
    for range in ["0-1", "16-31", "0-3,8-11"] {
        let error = from_file(&format!("cores = {range}")).unwrap_err().to_string();
        assert!(error.contains("cores must be quoted"), "{range}: {error}");
    }
    assert!(!from_file("cores = 1\ncores = 2").unwrap_err().to_string().contains("quoted"));
}

#[test]
fn addresses_that_contradict_one_another_are_rejected_in_one_line() {
    let lines = [
        (
            "[advertise]\nraft = \"host1:5009\"",
            "advertise.raft = host1:5009 contradicts peers.1.raft = host1:5001, which the other nodes use; \
             set both to the same address",
        ),
        (
            "[advertise]\nkafka = \"host9:9092\"",
            "advertise.kafka = host9:9092 contradicts peers.1.kafka = host1:9092, which the other nodes \
             use; set both to the same address",
        ),
        (
            "[[peers]]\nid = 4\nkafka = \"host4:9092\"\nraft = \"host2:5001\"",
            "the raft address of peer 4 is host2:5001, which is also the raft address of peer 2",
        ),
        (
            "[[peers]]\nid = 4\nkafka = \"host4:5001\"\nraft = \"host4:5001\"",
            "the raft address of peer 4 is host4:5001, which is also the kafka address of peer 4",
        ),
        (
            "[[peers]]\nid = 4\nkafka = \"host4:9092\"\nraft = \"0.0.0.0:5001\"",
            "the raft address of peer 4 is 0.0.0.0:5001, which cannot be connected to; specify a concrete \
             host and port",
        ),
        (
            "[[peers]]\nid = 4\nkafka = \"host4:0\"\nraft = \"host4:5001\"",
            "the kafka address of peer 4 is host4:0, which cannot be connected to; specify a concrete host \
             and port",
        ),
    ];
    let (head, advertised) = NODE_FILE.split_once("[advertise]").unwrap();
    let file_without_advertise = format!(
        "{head}{}",
        advertised.split_once("[listeners").unwrap().1.replace(".INTERNAL]", "[listeners.INTERNAL]")
    );
    assert!(from_file(&file_without_advertise).is_ok(), "advertised addresses default to the peer list");
    for (more, problem) in lines {
        let error = from_file(&format!("{file_without_advertise}\n{more}")).unwrap_err().to_string();
        let (location, actual_problem) = error.split_once(": ").unwrap();
        assert_eq!(actual_problem, problem);
        assert!(location.starts_with("node.toml:"), "{location}");
    }
    for (port, other) in [("127.0.0.1:9644", "bind.admin"), ("127.0.0.1:9092", "a Kafka listener")] {
        let error = from_file(&format!("bind.raft = \"{port}\"")).unwrap_err().to_string();
        assert!(error.contains(other) && error.contains("choose a different port"), "{error}");
    }
    assert!(from_file("bind.raft = \"127.0.0.2:9644\"").is_ok());
    let joinable_config = from_file("bind.raft = \"127.0.0.1:0\"").unwrap();
    assert!(
        joinable_config.raft.is_some() && joinable_config.peers.is_empty(),
        "a single node that others can join"
    );
}

#[test]
fn flags_and_variables_are_named_in_errors() {
    let flags = StartArgs { shards: Some("many".into()), ..StartArgs::default() };
    let error = resolve(None, &BTreeMap::new(), &flags).unwrap_err().to_string();
    assert_eq!(error, "--shards: shards = many: must be a whole number from 1 to 256");
    let variables = BTreeMap::from([("CHRONIK_PEERS".to_owned(), "1=a:1".to_owned())]);
    let error = resolve(None, &variables, &StartArgs::default()).unwrap_err().to_string();
    assert_eq!(error, "CHRONIK_PEERS: '1=a:1' is not of the form ID=KAFKA,RAFT");
}

#[test]
fn the_heartbeat_interval_follows_the_election_timeout() {
    assert_eq!(from_file("").unwrap().timing, RaftTiming::default());
    let timing = from_file("election_timeout_ms = 1500").unwrap().timing;
    assert_eq!(timing, RaftTiming { election_timeout_ms: 1_500, heartbeat_interval_ms: 300 });
}

#[test]
fn node_that_others_may_have_joined_accepts_replication_factor_three() {
    let file = "replication_factor = 3\nmin_insync_replicas = 2\n[bind]\nraft = \"127.0.0.1:5001\"";
    assert_eq!(from_file(file).unwrap().kafka["default.replication.factor"], "3");
}

#[test]
fn addresses_are_read() {
    assert_eq!(parse_endpoint("[::1]:9092"), Some(host("::1", 9092)));
    assert_eq!(parse_endpoint("a-b.c:0"), Some(host("a-b.c", 0)));
    for bad in ["", "h", ":1", "h:", "h:65536", "::1:9092", "[::1:9092", "a b:1", "http://h:1"] {
        assert_eq!(parse_endpoint(bad), None, "{bad}");
    }
}

#[test]
fn the_errors_of_the_file_the_variables_and_the_flags_are_reported_together() {
    let file = "shards = 0x10\nmemory = \"much\"\n[[peers]]\nkafka = \"a:1\"\n";
    let variables =
        ["CHRONIK_DATADIR", "CHRONIK_NODEID", "CHRONIK_PEERS"].map(|name| (name.to_owned(), "x".to_owned()));
    let flags = StartArgs { listener: vec!["one".to_owned(), "two".to_owned()], ..StartArgs::default() };
    let errors = resolve_all(Some(("node.toml", file)), &variables.into(), &flags).unwrap_err();
    let text = String::from_iter(errors.iter().map(|error| format!("{error}\n")));
    for part in [
        "shards",
        "memory",
        "no id",
        "CHRONIK_DATADIR",
        "CHRONIK_NODEID",
        "CHRONIK_PEERS",
        "--listener one",
        "--listener two",
    ] {
        assert!(text.contains(part), "{part} is missing from:\n{text}");
    }
    assert_eq!(errors.len(), 8, "{text}");
}

#[test]
fn values_that_are_invalid_alone_are_reported_beside_any_other_error() {
    let file = "node_id = \"x\"\n[listeners.A]\nbind = \"a:1\"\nsecurity_protocol = \"TLS\"\nssl_client_auth = \"x\"\n\
                sasl_mechanisms = [\"x\"]\n[tls]\nlinks = \"yes\"\n[console]\nread_only = \"x\"\n[authorization]\n\
                super_users = [\"admin\"]\nenforce = \"x\"\n[store]\nurl = \"/store\"\nupload_interval_ms = \"x\"";
    let errors = resolve_all(Some(("node.toml", file)), &BTreeMap::new(), &StartArgs::default()).unwrap_err();
    let origins = Vec::from_iter(errors.iter().map(|error| error.origin.to_string()));
    assert_eq!(
        origins,
        [1, 4, 5, 6, 8, 10, 12, 13, 16].map(|line| format!("node.toml:{line}")),
        "{errors:?}"
    );
}

#[test]
fn an_error_in_the_timing_the_replication_or_an_address_hides_no_unrelated_one() {
    let timing = "election_timeout_ms = 5\nheartbeat_interval_ms = 900\n";
    for (rest, keys) in [
        ("replication_factor = 0\n[tls]\nlinks = \"require\"", &["replication_factor", "tls.links"][..]),
        ("min_insync_replicas = 9", &["min_insync_replicas"]),
        ("[bind]\nkafka = \"nowhere\"", &["bind.kafka"]),
        ("[[peers]]\nkafka = \"a:1\"", &["no id"]),
    ] {
        let file = format!("{timing}{rest}");
        let errors =
            resolve_all(Some(("node.toml", &file)), &BTreeMap::new(), &StartArgs::default()).unwrap_err();
        let count = |key: &str| errors.iter().filter(|error| error.problem.contains(key)).count();
        assert!(keys.iter().chain(&["election_timeout_ms"]).all(|key| count(key) == 1), "{errors:?}");
        assert_eq!(errors.len(), keys.len() + 1, "{errors:?}");
    }
}
