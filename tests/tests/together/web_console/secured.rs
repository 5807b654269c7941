//! The console of a cluster with users and ACLs: logins, sessions, the audit log, quotas, and the decisions that
//! Kafka's Java client gets for the same operations.

use std::process::Command;

use chronik_tests::lock;
use chronik_tests::process::eventually;
use chronik_tests::program::{java, run};
use chronik_tests::secured::{Listener, Options, SecuredCluster, read_password};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::web::{Browser, TIMEOUT, console_url_from_log};

fn start(name: &str, nodes: i32) -> (SecuredCluster, Browser) {
    let options =
        Options { consoles: true, ..Options::nodes(nodes).kafka("offsets.topic.num.partitions", "3") };
    let cluster = SecuredCluster::start(name, &options);
    let browser = Browser::from_log(|| cluster.log(1));
    (cluster, browser)
}

#[test]
fn a_session_acts_as_its_user_on_every_node_until_the_user_changes() {
    let _machine = lock::machine_shared();
    let (cluster, anonymous_browser) = start("web-sessions", 3);
    cluster.add_user("alice", "first");
    cluster.run_ok("topic create secret --partitions 3");
    cluster.run_ok("topic create open --partitions 3 --replicas 3");
    cluster.run_ok("acl add --allow-principal User:alice --operation Describe --topic open");
    assert_eq!(
        anonymous_browser.get("/topics?q=a").header("Location"),
        Some("/login?next=%2Ftopics%3Fq%3Da")
    );
    anonymous_browser.post("/login", &[("user", "alice"), ("password", "wrong")]).expect(403, "is not valid");
    assert!(cluster.log(1).lines().any(|line| line.contains("login failed") && line.contains("console")));

    let alice = anonymous_browser.log_in("alice", "first");
    for (next, location) in [("/groups", "/groups"), ("//other.example", "/"), ("https://other.example", "/")]
    {
        let response =
            anonymous_browser.post("/login", &[("user", "alice"), ("password", "first"), ("next", next)]);
        assert_eq!(response.header("Location"), Some(location));
        assert!(
            response
                .header("Set-Cookie")
                .is_some_and(|cookie| cookie.ends_with("; HttpOnly; SameSite=Strict"))
        );
    }
    assert!(!alice.wait_for("/topics", "open In sync").expect(200, "User:alice").text().contains("secret"));
    alice.get("/").expect(200, "need DESCRIBE permission on the cluster");
    assert!(
        cluster.ids().into_iter().all(|node| !cluster.log(node).contains("refused")),
        "lists must log no denial"
    );
    let has_line = |node, words: &[&str]| {
        cluster.log(node).lines().any(|line| words.iter().all(|word| line.contains(word)))
    };
    // The console sends a record to the leader that it knows, so each node must lead for a while.
    for node in cluster.ids() {
        cluster.run_ok(&format!("cluster move-leader open 0 {node}"));
        eventually("the leader has logged the denial", TIMEOUT, || {
            alice.post("/topics/open/send", &[("partition", "0")]).expect(403, "TOPIC_AUTHORIZATION_FAILED");
            has_line(node, &["refused", "User:alice", "Produce", "127.0.0.1"])
        });
    }

    let admin = anonymous_browser.log_in("admin", &read_password(&cluster.admin_properties()));
    admin.submit("/topics/secret/send", &[("value", &"x".repeat(100_000))]);
    admin.wait_for("/", "Traffic secret");
    cluster.run_ok("acl add --allow-principal User:alice --operation Describe --cluster");
    assert!(
        !alice.wait_for("/", "Topics 1").text().contains("secret"),
        "the busiest partitions must obey the ACLs"
    );
    admin.get("/security").expect(200, "alice SCRAM-SHA-256");
    admin.get("/security/acls?q=alice").expect(200, "2 ACLs");
    admin.submit("/topics/secret/delete", &[("confirm", "secret")]);
    assert!(has_line(1, &["audit", "User:admin", "secret"]), "{}", cluster.log(1));
    let token = admin.get("/new-topic").texts_between("name=\"token\" value=\"", "\"").remove(0);
    let origin = format!("Origin: http://{}\r\n", alice.address);
    alice.send("POST", "/logout", &origin, &format!("token={token}")).expect(403, "The form has expired");
    assert_eq!([admin.post("/logout", &[]).status, admin.get("/").status], [303, 303]);

    cluster.run_ok("user delete alice");
    eventually("the deleted user's session ends", TIMEOUT, || alice.get("/topics").status == 303);
}

#[test]
fn a_read_only_console_rejects_even_a_super_user() {
    let _machine = lock::machine_shared();
    let (mut cluster, _) = start("web-super-user", 1);
    cluster.stop(1);
    let file = cluster.security_directory().join("node-1/node.toml");
    let text = std::fs::read_to_string(&file).expect("the node file can be read");
    std::fs::write(file, format!("{text}\n[console]\nread_only = true\n"))
        .expect("the node file can be written");
    cluster.spawn(1);
    eventually("the console has restarted", TIMEOUT, || {
        cluster.log(1).matches("open the console").count() == 2
    });
    let admin =
        Browser::from_log(|| cluster.log(1)).log_in("admin", &read_password(&cluster.admin_properties()));
    admin.post("/new-topic", &[("name", "orders")]).expect(403, "read-only");
    admin.get("/topics").expect(200, "No topics yet");
}

#[test]
fn a_quota_throttles_the_console_like_a_client() {
    let _machine = lock::machine_shared();
    let (broker, browser) = super::start("web-quota", chronik_tests::broker::Options::default());
    browser.submit("/new-topic", &[("name", "orders")]);
    crate::quotas::set_quota(&mut broker.connect(), Some("chronik-console"), "producer_byte_rate", 1_000.0);
    eventually("the console is throttled", TIMEOUT, || {
        browser.post("/topics/orders/send", &[("value", &"x".repeat(200_000))]).status != 303
    });
    browser.get("/topics").expect(503, "over a quota of the cluster");
}

#[test]
#[ignore = "needs Java and curl: run tests/run-ignored"]
fn every_page_and_form_is_authorized_like_the_java_client() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let (cluster, anonymous_browser) = start("web-verdicts", 2);
    let mut client = java();
    client
        .arg("verdicts")
        .arg(cluster.bootstrap(Listener::SaslPlaintext))
        .arg(read_password(&cluster.admin_properties()));
    let stdout = run("verdicts", &mut client);
    let decisions: Vec<Vec<&str>> =
        stdout.lines().filter_map(|line| Some(line.strip_prefix("verdict ")?.split(' ').collect())).collect();
    let mut outcomes = std::collections::BTreeSet::new();
    for user_decisions in decisions.chunk_by(|one, next| one[0] == next[0]) {
        let (browser, resource_name) = (
            anonymous_browser.log_in(user_decisions[0][0], "secret"),
            format!("shop-web-{}", user_decisions[0][0]),
        );
        let (topic, group) = (
            |tab: &str| format!("/topics/{resource_name}{tab}"),
            |tab: &str| format!("/group{tab}?id={resource_name}"),
        );
        for line in user_decisions {
            let response = match line[1] {
                "list-topics" => browser.get(&format!("/topics?q={resource_name}")),
                "list-groups" => browser.get(&format!("/groups?q={resource_name}")),
                "describe-topic" => browser.get(&topic("/partitions")),
                "read" => browser.get(&topic("")),
                "send" => browser.post(&topic("/send"), &[("value", "x")]),
                "create" => browser.post("/new-topic", &[("name", &format!("{resource_name}-new"))]),
                "describe-configs" => browser.get(&topic("/configs")),
                "alter-configs" => {
                    browser.post(&topic("/configs"), &[("name", "retention.ms"), ("value", "-1")])
                }
                "add-partitions" => browser.post(&topic("/partitions"), &[("partitions", "2")]),
                "describe-group" => browser.get(&group("")),
                "reset" => browser.post(&group("/reset"), &[("offsets", &format!("{resource_name}:0:0"))]),
                "delete-group" => browser.post(&group("/delete"), &[("confirm", &resource_name)]),
                "delete-topic" => browser.post(&topic("/delete"), &[("confirm", &resource_name)]),
                "log-dirs" => browser.get("/mirrors"),
                "users" => browser.get("/security"),
                "acls" => browser.get("/security/acls"),
                other => panic!("unknown operation {other}"),
            };
            assert!(matches!(response.status, 200 | 303 | 403), "{line:?}: {}", response.text());
            let is_allowed = if line[1].starts_with("list-") {
                response.text().contains(&resource_name)
            } else {
                response.status != 403
            };
            assert_eq!(is_allowed.to_string(), line[2], "{line:?}: {}", response.text());
            outcomes.insert((line[1], is_allowed));
        }
    }
    assert_eq!(outcomes.len(), 2 * 16, "every operation must be both allowed and denied: {outcomes:?}");

    // The second node serves HTTPS.
    let url = console_url_from_log(|| cluster.log(2)).replace("127.0.0.1", "localhost");
    let curl = |arguments: &[&str]| {
        let mut curl = Command::new("curl");
        run(
            "curl",
            curl.current_dir(cluster.security_directory())
                .args(["--silent", "--include", "--cacert", "ca.pem"])
                .args(arguments),
        )
    };
    assert!(curl(&["--cert", "admin.pem", "--key", "admin.key", &url]).contains("User:CN=admin"));
    assert!(curl(&["--user", "none:secret", &url]).contains("User:none"));
    assert!(curl(&[&url.replace("https", "http")]).contains("use https://"));
    let form = curl(&[&format!("{url}/login")]);
    let token = form
        .split("name=\"token\" value=\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("a token");
    let fields = format!("token={token}&user=none&password=secret");
    assert!(
        curl(&["--header", &format!("Origin: {url}"), "--data", &fields, &format!("{url}/login")])
            .contains("Strict; Secure")
    );
}

#[test]
fn users_acls_and_offsets_are_changed_with_permission_and_audited() {
    let _machine = lock::machine_shared();
    let (cluster, anonymous) = start("web-users", 1);
    let admin = anonymous.log_in("admin", &read_password(&cluster.admin_properties()));
    cluster.run_ok("topic create orders");
    admin.submit("/security/new-user", &[("user", "bob"), ("password", "secret")]).expect(200, "bob");
    admin.post("/security/new-user", &[("user", "bob"), ("password", "other")]).expect(400, "already exists");
    let bob = anonymous.log_in("bob", "secret");
    let acl = "acl?principal=User:bob&permission=ALLOW&operation=READ&type=TOPIC&pattern=LITERAL&resource=orders&host=*";
    bob.post(&format!("/security/new-{acl}"), &[]).expect(403, "CLUSTER_AUTHORIZATION_FAILED");
    admin.submit(&format!("/security/new-{acl}"), &[]);
    bob.wait_for("/topics", "orders");
    bob.get("/balancer").expect(403, "CLUSTER_AUTHORIZATION_FAILED");
    admin.submit(&format!("/security/delete-{acl}"), &[]);
    admin.post(&format!("/security/delete-{acl}"), &[]).expect(404, "no such ACL");
    admin.post("/security/delete-user?user=admin", &[("confirm", "admin")]).expect(400, "logged in");
    admin.submit("/security/delete-user?user=bob", &[("confirm", "bob")]);
    assert_eq!(bob.get("/topics").status, 303);
    cluster.run_ok("group reset readers --topic orders:0 --to end");
    admin.submit("/group/delete?id=readers", &[("confirm", "readers")]);
    for change in ["ACLs deleted", "offsets reset", "groups deleted"] {
        assert!(
            cluster.log(1).lines().any(|line| line.contains(change) && line.contains("User:admin")),
            "{change}"
        );
    }
}
