//! Moves two applications, one after the other, from three brokers of Apache Kafka with JKS stores, SCRAM, ACLs and a
//! consumer quota. Uses Kafka's own files and the commands of the page "Moving from Kafka", while nodes restart.
//!
//! The test waits for the quota for minutes. Tests start in the order of their names, so others run in that time.

use std::ops::RangeInclusive;

use chronik_tests::documents::Page;
use chronik_tests::process::{Process, eventually, free_port};
use chronik_tests::program::{java_class, run};
use chronik_tests::reference::ReferenceKafka;
use chronik_tests::toolchain::Toolchain;
use chronik_tests::wire::Connection;
use chronik_tests::{lock, paths};

use super::backup::Workdir;
use super::mirror_moves::limit_fetches;
use super::mirror_topics::TIMEOUT;

const STORE_PASSWORD: &str = "store-secret";
/// The nodes use the ports of Kafka's brokers, at this other address.
const NEW_HOST: &str = "127.0.0.2";
/// Each application has a user, a topic and a group of its name.
const APPLICATIONS: [&str; 2] = ["orders", "payments"];

struct Fixture(Workdir);

impl Fixture {
    fn path(&self, name: &str) -> String {
        self.0.0.path().join(name).display().to_string()
    }

    fn run(&self, command: &str) -> String {
        self.0.run(command)
    }

    fn create_stores(&self) {
        let store = format!("-storetype JKS -storepass {STORE_PASSWORD} -alias broker -noprompt");
        self.run(&format!(
            "keytool -genkeypair -keyalg EC -dname CN=broker -ext san=ip:127.0.0.1,ip:{NEW_HOST} -keypass key-secret \
             -keystore keystore.jks {store}\n\
             keytool -exportcert -file broker.der -keystore keystore.jks {store}\n\
             keytool -importcert -file broker.der -keystore truststore.jks {store}"
        ));
    }

    fn start_kafka(&self) -> ReferenceKafka {
        let listeners = "PLAINTEXT://127.0.0.1:{port},CLIENTS://127.0.0.1:{own}";
        let jaas = "org.apache.kafka.common.security.scram.ScramLoginModule required \
                    username=\"admin\" password=\"admin-secret\";";
        ReferenceKafka::start_three(&[
            ("listeners", &format!("{listeners},CONTROLLER://127.0.0.1:{{controller}}")),
            ("advertised.listeners", listeners),
            ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,CLIENTS:SASL_SSL"),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-512"),
            ("listener.name.clients.scram-sha-512.sasl.jaas.config", jaas),
            ("ssl.keystore.location", &self.path("keystore.jks")),
            ("ssl.keystore.password", STORE_PASSWORD),
            ("ssl.key.password", "key-secret"),
            ("ssl.truststore.location", &self.path("truststore.jks")),
            ("ssl.truststore.password", STORE_PASSWORD),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:ANONYMOUS;User:admin"),
            ("offsets.topic.num.partitions", "3"),
            ("group.initial.rebalance.delay.ms", "0"),
        ])
    }

    fn write_client_properties(&self, file: &str, user: &str) {
        let text = format!(
            "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nssl.truststore.location={}\n\
             ssl.truststore.password={STORE_PASSWORD}\nsasl.jaas.config=org.apache.kafka.common.security.scram.\
             ScramLoginModule required username=\"{user}\" password=\"{user}-secret\";\n",
            self.path("truststore.jks")
        );
        std::fs::write(self.path(&format!("{file}.properties")), text).unwrap();
    }

    fn produce(&self, bootstrap: &str, name: &str, numbers: RangeInclusive<u32>) {
        let (first, last) = numbers.into_inner();
        self.run(&format!("seq {first} {last} | chronik-server produce {name} -b {bootstrap} --command-config {name}.properties"));
    }

    /// Runs an application's consumer until it has read exactly these numbers.
    fn consume(&self, bootstrap: &str, name: &str, numbers: RangeInclusive<u32>) {
        let mut consumer = java_class("org.apache.kafka.tools.consumer.ConsoleConsumer");
        consumer.args([
            "--bootstrap-server",
            bootstrap,
            "--topic",
            name,
            "--group",
            name,
            "--from-beginning",
        ]);
        consumer.args(["--command-config", &self.path(&format!("{name}.properties"))]);
        let output = run(
            name,
            consumer.args(["--timeout-ms", "60000", "--max-messages", &numbers.clone().count().to_string()]),
        );
        assert!(output.lines().filter_map(|line| line.parse::<u32>().ok()).eq(numbers), "{name}: {output}");
    }

    fn start_node(&self, start: &str, id: usize) -> Process {
        let start = start.replace("node-1", &format!("node-{id}"));
        self.0.spawn(&start, id)
    }
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn two_applications_migrate_from_a_secured_kafka_one_at_a_time() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let (fixture, page) =
        (Fixture(Workdir(paths::scratch("secured-move"))), Page::load("core/docs/moving-from-kafka.md"));
    let [import, start, copy, one_at_a_time, cutover_commands, stop] = &page.commands()[..] else {
        panic!("{:?}", page.commands())
    };
    fixture.create_stores();
    let kafka = fixture.start_kafka();
    let clients = (1..=3).map(|number| {
        let text = std::fs::read_to_string(kafka.properties(number)).unwrap();
        std::fs::write(fixture.path(&format!("kafka{number}.properties")), &text).unwrap();
        text.split("CLIENTS://").nth(1).and_then(|rest| rest.split(',').next()).unwrap().to_owned()
    });
    let source_address = clients.collect::<Vec<_>>().join(",");
    let mirror_address = source_address.replace("127.0.0.1", NEW_HOST);
    let run_on_kafka = |command: &str| fixture.run(&format!("{command} -b {}", kafka.address()));
    let add_user =
        |user: &str| format!("echo {user}-secret | chronik-server user add {user} --password-file -");
    for (file, user) in [("old", "mirror"), ("orders", "orders"), ("payments", "payments")] {
        run_on_kafka(&add_user(user));
        fixture.write_client_properties(file, user);
    }
    fixture.write_client_properties("admin", "admin");
    let topic_acl_flags = "--operation Read --operation DescribeConfigs --topic '*'";
    for permission_flags in [
        topic_acl_flags,
        "--operation Describe --group '*'",
        "--operation Describe --operation DescribeConfigs --cluster",
    ] {
        run_on_kafka(&format!("chronik-server acl add --allow-principal User:mirror {permission_flags}"));
    }
    limit_fetches(&mut Connection::open(&kafka.address()), ("user", "mirror"), 20_000.0);
    let acl_flags = |name: &str| {
        format!("--allow-principal User:{name} --producer --consumer --topic {name} --group {name}")
    };
    for name in APPLICATIONS {
        run_on_kafka(&format!("chronik-server topic create {name} --partitions 1"));
        run_on_kafka(&format!("chronik-server acl add {}", acl_flags(name)));
    }
    for (name, count) in APPLICATIONS.into_iter().zip([20_000, 2_000]) {
        fixture.produce(&source_address, name, 1..=count);
        fixture.consume(&source_address, name, 1..=300);
    }

    let imported = fixture.run(&import[0]);
    assert!(!imported.contains("-secret"), "{imported}");
    for id in 1..=3 {
        let file = fixture.path(&format!("node-{id}.toml"));
        let text = std::fs::read_to_string(&file).unwrap().replace("127.0.0.1", NEW_HOST);
        let text =
            text.replace(&format!("{NEW_HOST}:{}", 9_643 + id), &format!("{NEW_HOST}:{}", free_port()));
        let source = page.blocks("toml")[0].replace("kafka1:9093,kafka2:9093", &source_address);
        std::fs::write(&file, format!("shards = 2\n{text}\n{source}")).unwrap();
    }
    let mut nodes = [1, 2, 3].map(|id| fixture.start_node(&start[0], id));
    let as_admin = |command: &str| format!("{command} -b {mirror_address} --command-config admin.properties");
    let run_lines =
        |lines: &[String]| lines.iter().map(|line| fixture.run(&as_admin(line))).collect::<String>();
    let wait_healthy = || {
        let health = as_admin("chronik-server cluster health");
        eventually("the cluster is healthy", 2 * TIMEOUT, || fixture.0.try_run(&health).status.success());
    };
    let mut restart = |id: usize| {
        nodes[id - 1].kill();
        nodes[id - 1] = fixture.start_node(&start[0], id);
        wait_healthy();
    };
    wait_healthy();
    let copied = run_lines(copy);
    for output in [
        "not copied: user orders",
        "not copied: quota of user mirror",
        "mirroring 2 topics and the offsets of 2 groups",
    ] {
        assert!(copied.contains(output), "{copied}");
    }
    run_lines(&APPLICATIONS.map(add_user));
    restart(1);

    assert!(run_lines(one_at_a_time).contains("no difference in 20000 records"));
    run_on_kafka(&format!("chronik-server acl delete {}", acl_flags("orders")));
    fixture.produce(&mirror_address, "orders", 20_001..=20_100);
    restart(2);
    fixture.produce(&source_address, "payments", 2_001..=2_050);
    fixture.consume(&source_address, "payments", 301..=900);
    restart(3);
    assert!(run_lines(cutover_commands).contains("no difference in 22050 records"));
    run_lines(stop);
    fixture.produce(&mirror_address, "payments", 2_051..=2_100);
    fixture.consume(&mirror_address, "orders", 301..=20_100);
    fixture.consume(&mirror_address, "payments", 901..=2_100);
    for id in 1..=3 {
        assert!(!std::fs::read_to_string(fixture.path(&format!("{id}.log"))).unwrap().contains("-secret"));
    }
}
