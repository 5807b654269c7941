//! Tests with the kinds of files that teams have.

use chronik_security::client::all_properties;

use super::*;
use crate::cli::StartArgs;
use crate::server::{ServerConfig, resolve_all};

fn import_and_resolve(text: &str) -> (Import, Result<ServerConfig, String>) {
    let import = import(text, "this-host").unwrap();
    let names = all_properties(text).unwrap().into_iter().map(|(name, _)| name);
    for name in names {
        let lists = [&import.converted, &import.without_effect, &import.unsupported];
        assert_eq!(lists.iter().filter(|list| list.contains_key(&name)).count(), 1, "{name}");
    }
    let config = resolve_all(Some(("node.toml", &import.node_file)), &BTreeMap::new(), &StartArgs::default());
    (import, config.map_err(|errors| format!("{errors:?}")))
}

#[test]
fn a_combined_node_of_three_becomes_a_valid_node_file() {
    let (import, config) = import_and_resolve(
        "process.roles=broker,controller\nnode.id=2\nbroker.rack=a\\\"b\nlog.dirs=/srv/kafka\n\
         controller.quorum.voters=1@k1:9093,2@k2:9093,3@k3:9093\ncontroller.listener.names=CONTROLLER\n\
         listeners=PLAINTEXT://:9092,CONTROLLER://:9093\nadvertised.listeners=PLAINTEXT://k2:9092\n\
         inter.broker.listener.name=PLAINTEXT\nlog.retention.hours=24\nnum.io.threads=8\nconfluent.x=secret\n",
    );
    let config = config.unwrap();
    assert_eq!((config.node_id.0, config.rack.as_deref(), config.peers.len()), (2, Some("a\"b"), 3));
    assert_eq!(config.data_dir, Path::new("/srv/chronik-data"));
    assert_eq!(config.listeners["PLAINTEXT"].advertise.host, "k2");
    assert_eq!(config.kafka["log.retention.hours"], "24");
    assert!(import.without_effect.contains_key("num.io.threads") && import.unsupported.is_empty());
    assert!(!format!("{import:?}").contains("secret"));
}

#[test]
fn defaults_and_wildcards_are_filled_in_as_kafka_does() {
    let config = import_and_resolve("broker.id=0\n").1.unwrap();
    assert_eq!(config.listeners["PLAINTEXT"].advertise.host, "this-host");
    let text = "broker.id=0\nlisteners=IN://:9092,OUT://:9094\n\
                listener.security.protocol.map=IN:PLAINTEXT,OUT:PLAINTEXT\n";
    assert_eq!(import_and_resolve(text).1.unwrap().listeners.keys().collect::<Vec<_>>(), ["IN", "OUT"]);
    let text = "node.id=1\nlisteners=PLAINTEXT://[::]:1,C://:2\ncontroller.listener.names=C\n\
                controller.quorum.bootstrap.servers=localhost:2\n";
    let (import, config) = import_and_resolve(text);
    assert!(config.unwrap().raft.is_some() && import.unsupported.is_empty());
}

#[test]
fn a_secured_broker_never_becomes_an_open_node_and_no_password_is_shown() {
    let (import, config) = import_and_resolve(
        "broker.id=1\nzookeeper.connect=z:2181\nlog.dirs=/a/k,/b/k\nlisteners=SASL_SSL://k:9093\n\
         ssl.keystore.location=/k.jks\nssl.keystore.password=secret\nssl.key.password=secret\n\
         sasl.enabled.mechanisms=SCRAM-SHA-512\nauthorizer.class.name=com.example.Own\nsuper.users=User:a;User:b\n\
         listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=x required password=\"secret\";\n",
    );
    let security = config.unwrap().security;
    assert!(security.listeners["SASL_SSL"].tls.is_some() && security.authorization.is_some());
    assert_eq!(import.unsupported.len(), 4, "{:?}", import.unsupported);
    let shown = format!("{:?}", (import.converted, import.without_effect, import.unsupported, security));
    assert!(!shown.contains("\"secret"), "{shown}");
}

#[test]
fn other_files_are_rejected() {
    for text in
        ["", "node_id = 1\n[bind]\n", "bootstrap.servers=a:1\n", "process.roles=controller\nnode.id=1\n"]
    {
        assert!(import(text, "h").is_err(), "{text}");
    }
}

/// Imports the files, other than those whose name begins with a dot, and resolves each node file.
fn cluster(files: &[(&str, &str)]) -> (ClusterImport, Vec<ServerConfig>) {
    let cluster = try_cluster(files).unwrap_or_else(|reason| panic!("{reason}"));
    let resolve = |node: &Import| {
        resolve_all(Some(("node.toml", &node.node_file)), &BTreeMap::new(), &StartArgs::default())
            .unwrap_or_else(|errors| panic!("{errors:?}\n{}", node.node_file))
    };
    let configs = cluster.nodes.values().map(resolve).collect();
    (cluster, configs)
}

fn try_cluster(files: &[(&str, &str)]) -> Result<ClusterImport, String> {
    let read = |path: &Path| {
        let found = files.iter().find(|(name, _)| Path::new(name) == path);
        found.map(|(_, text)| (*text).to_owned()).ok_or("no such file".to_owned())
    };
    let paths: Vec<PathBuf> =
        files.iter().filter(|(name, _)| !name.starts_with('.')).map(|(name, _)| name.into()).collect();
    import_cluster(&paths, "this-host", &BTreeMap::new(), &read, "users")
}

fn addresses(config: &ServerConfig, listener: &str) -> String {
    let crate::server::Listener { bind, advertise } = &config.listeners[listener];
    format!("{}:{} {}:{}", bind.host, bind.port, advertise.host, advertise.port)
}

#[test]
fn the_addresses_of_old_brokers_keep_their_meaning() {
    for (lines, expected) in [
        ("host.name=127.0.0.1\nport=6667", "127.0.0.1:6667 127.0.0.1:6667"),
        ("port=6667\nadvertised.host.name=k", "0.0.0.0:6667 k:6667"),
        ("listeners=PLAINTEXT://:1\nadvertised.host.name=k\nadvertised.port=2", "0.0.0.0:1 k:2"),
        ("listeners=PLAINTEXT://a:1\nhost.name=b\nport=2", "a:1 a:1"),
        ("advertised.listeners=PLAINTEXT://k:2\nadvertised.host.name=other", "0.0.0.0:9092 k:2"),
    ] {
        assert_eq!(
            addresses(&import_and_resolve(&format!("broker.id=1\n{lines}")).1.unwrap(), "PLAINTEXT"),
            expected,
            "{lines}"
        );
    }
}

#[test]
fn placeholders_are_rejected_without_weakening_security() {
    for name in [
        "broker.rack",
        "log.dirs",
        "num.partitions",
        "ssl.keystore.password",
        "listeners",
        "listener.security.protocol.map",
    ] {
        let (import, config) =
            import_and_resolve(&format!("node.id=1\nconfig.providers=env\n{name}=${{env:X}}"));
        assert!(import.unsupported.keys().eq([name]) && !import.node_file.contains("${"), "{import:?}");
        assert_eq!(config.is_err(), name.starts_with("listener"), "{name}");
    }
    let (import, config) = import_and_resolve("node.id=1\nauthorizer.class.name=${env:X}");
    assert!(config.unwrap().security.authorization.is_some() && !import.unsupported.is_empty());
}

#[test]
fn controller_listener_adds_no_client_listener_or_user() {
    let (import, config) = import_and_resolve(
        "node.id=1\nlisteners=PLAINTEXT://:9092,CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT\n\
         listener.name.controller.sasl.enabled.mechanisms=PLAIN\n\
         listener.name.controller.plain.sasl.jaas.config=a.PlainLoginModule required user_c=\"secret\";",
    );
    let config = config.unwrap();
    assert!(config.listeners.len() == 1 && config.security.first_users.is_none());
    assert!(import.unsupported.keys().eq(["controller.listener.names"]), "{:?}", import.unsupported);
}

#[test]
fn zookeeper_brokers_on_one_host_become_peers_with_ports_and_directories_of_their_own() {
    let texts = [0, 1, 2].map(|id| {
        format!(
            "broker.id={id}\nlisteners=SASL_SSL://k:909{id}\nlog.dirs=/srv/kafka-{id}\nzookeeper.connect=z:2181\n\
             security.inter.broker.protocol=SASL_SSL\nsasl.mechanism.inter.broker.protocol=PLAIN\n\
             sasl.enabled.mechanisms=PLAIN\nlistener.name.sasl_ssl.ssl.keystore.location=/k.jks\n\
             ssl.truststore.location=/t.jks\nssl.enabled.protocols=TLSv1.2,TLSv1.1\ndefault.replication.factor=2\n"
        )
    });
    let jaas = "// KafkaServer { comment\nKafkaServer {\n a.PlainLoginModule required /* ; */ username=\"own\" password=\"x\"\n\
                user_alice=\"a;{,}\\\"\" user_bob=\"b\";\n};\nClient { a.DigestLoginModule required username=\"z\"; };";
    let (cluster, configs) = cluster(&[("a", &texts[0]), ("b", &texts[1]), ("c", &texts[2]), ("jaas", jaas)]);
    for (host_index, config) in (0..).zip(&configs) {
        assert_eq!(
            (&config.peers, config.raft.as_ref().unwrap().bind.port),
            (&configs[0].peers, 5_001 + host_index)
        );
        assert_eq!((config.peers.len(), config.admin.port), (3, 9_644 + host_index));
        assert_eq!(config.data_dir, Path::new(&format!("/srv/chronik-data-{host_index}")));
        assert_eq!(config.security.links.mode, crate::server::security::LinksMode::Require);
    }
    assert!(cluster.nodes.values().all(|node| node.unsupported.is_empty()), "{:?}", cluster.nodes);
    assert_eq!(
        ["name=\"alice\"", "name=\"bob\"", "name="].map(|text| cluster.users.matches(text).count()),
        [2, 2, 4]
    );
    assert!(cluster.warnings.iter().any(|warning| warning.contains("two replicas")));
}

#[test]
fn a_compose_file_yields_its_brokers() {
    let compose = "
x-common: &common
  KAFKA_ZOOKEEPER_CONNECT: zookeeper:2181
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: IN:PLAINTEXT,OUT_SIDE:SASL_PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: IN
  KAFKA_SASL_ENABLED_MECHANISMS: PLAIN
  KAFKA_LISTENER_NAME_OUT__SIDE_PLAIN_SASL_JAAS_CONFIG: |
    a.PlainLoginModule required
    user_app=\"pa$$word\";
services:
  zookeeper: {environment: {ZOOKEEPER_CLIENT_PORT: 2181}}
  setup: {environment: {KAFKA_BROKER_ID: ignored, KAFKA_ZOOKEEPER_CONNECT: ignored}}
  one:
    environment:
      <<: *common
      KAFKA_BROKER_ID: 1
      KAFKA_ADVERTISED_LISTENERS: IN://one:19092,OUT_SIDE://${HOST_IP:-127.0.0.1}:9092
  two:
    env_file: .two
    command: [start, --override, broker.rack=z, '--override auto.create.topics.enable=false']
    environment:
      - KAFKA_CFG_NUM_PARTITIONS=$PARTITIONS
";
    let two = "export KAFKA_CFG_LISTENERS='IN://:19092' # comment\r\nKAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=IN:PLAINTEXT\r\n";
    let (cluster, configs) = cluster(&[("compose.yaml", compose), (".two", two), (".env", "PARTITIONS=7")]);
    assert!(cluster.nodes.values().all(|node| node.unsupported.is_empty()), "{:?}", cluster.nodes);
    assert_eq!(addresses(&configs[0], "OUT_SIDE"), "0.0.0.0:9092 127.0.0.1:9092");
    assert_eq!(addresses(&configs[1], "IN"), "0.0.0.0:19092 two:19092");
    assert_eq!(
        (configs[1].rack.as_deref(), &*configs[1].kafka["auto.create.topics.enable"]),
        (Some("z"), "false")
    );
    assert_eq!((configs[1].peers.len(), &*configs[1].kafka["num.partitions"]), (2, "7"));
    assert!(
        cluster.users.contains("name=\"app\"")
            && cluster.warnings.iter().any(|one| one.contains("two nodes"))
    );
}

#[test]
fn files_of_different_clusters_are_rejected() {
    for (second, expected) in
        [("broker.id=1", "both have the id 1"), ("broker.id=2\nzookeeper.connect=y:1", "different clusters")]
    {
        let reason =
            try_cluster(&[("a", "broker.id=1\nzookeeper.connect=z:1"), ("b", second)]).err().unwrap();
        assert!(reason.contains(expected), "{reason}");
    }
}

#[test]
fn a_node_warns_that_it_ignores_the_variables_of_a_kafka_image() {
    let variables = [("KAFKA_ADVERTISED_LISTENERS", "x"), ("KAFKA_SERVICE_HOST", "x"), ("KAFKA_OPTS", "x")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let warnings = resolve_all(None, &variables, &StartArgs::default()).unwrap().security.warnings;
    assert!(
        matches!(&warnings[..], [one] if one.contains("variables KAFKA_ADVERTISED_LISTENERS are") && one.contains("config import"))
    );
}

#[test]
fn a_password_on_a_line_of_its_own_is_not_shown() {
    let import = import("broker.id=1\nssl.keystore.password=\nhunter2\n", "h").unwrap();
    assert!(!format!("{import:?}").contains("hunter2") && import.without_effect.len() == 1, "{import:?}");
}
