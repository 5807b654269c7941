//! Follows the registry's manual page on one node, and on three secured nodes of which one is killed.

use std::process::Command;

use chronik_tests::documents::Page;
use chronik_tests::process::eventually;
use chronik_tests::program::run;
use chronik_tests::secured::{Listener, Options, SecuredCluster, read_password};
use chronik_tests::toolchain::{Toolchain, python};
use chronik_tests::web::{Browser, chromium, console_url_from_log};
use chronik_tests::{lock, paths};

use super::TIMEOUT;
use crate::backup::Workdir;

const PAGE: &str = "core/docs/schema-registry.md";

/// Runs the commands that read the records and try a breaking change.
fn read_and_break(workdir: &Workdir, commands: &[String], count: usize) {
    assert_eq!(workdir.run(&commands[0]), "{\"item\":\"tea\"}\n".repeat(count));
    workdir.run(&commands[1]);
    let output = workdir.try_run(&commands[2]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(1) && error.contains("TYPE_MISMATCH") && error.contains("item"),
        "{output:?}"
    );
}

#[test]
#[ignore = "needs Python, Chromium and Node: run tests/run-ignored"]
fn a_newcomer_follows_the_page() {
    let Some(mut browser) = chromium("decoded").filter(|_| Toolchain::Python.ensure_installed()) else {
        return;
    };
    let _machine = lock::machine_shared();
    let _ports = lock::acquire("default-ports");
    let (page, workdir) = (Page::load(PAGE), Workdir(paths::scratch("registry-manual")));
    let [start, read, validate] = &page.commands()[..] else { panic!("the page has other commands") };
    let _node = workdir.spawn(&start[0], 1);
    workdir.wait_healthy();
    run("the producer", Command::new(python()).args(["-c", page.blocks("python")[0]]));
    run("the browser", browser.arg("http://127.0.0.1:9680/topics/orders"));
    read_and_break(&workdir, read, 1);
    workdir.run(&validate[0]);
    let rejected = workdir.try_run("echo plain | chronik-server produce payments");
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("has no schema id"), "{rejected:?}");
}

#[test]
#[ignore = "needs Python, Chromium and Node: run tests/run-ignored"]
fn three_secured_nodes_serve_the_same_steps_while_one_is_killed() {
    let Some(mut browser) = chromium("decoded").filter(|_| Toolchain::Python.ensure_installed()) else {
        return;
    };
    let _machine = lock::machine_shared();
    let cluster = SecuredCluster::start(
        "registry-secured",
        &Options { consoles: true, registries: true, ..Options::nodes(3) },
    );
    let url = |node| {
        let log = cluster.log(node);
        format!(
            "https://localhost:{}",
            log.split("registry is at https://127.0.0.1:").nth(1).unwrap().lines().next().unwrap()
        )
    };
    let (page, ca) = (Page::load(PAGE), cluster.security_directory().join("ca.pem"));
    let acl = "--allow-principal User:shop --operation Write --topic orders";
    ["shop", "other"].into_iter().for_each(|user| cluster.add_user(user, "secret"));
    cluster.run_ok(&format!("acl add {acl}"));
    cluster.run_ok("topic create orders");
    let urls = [1, 2, 3].map(url).join(",");
    let registry_config = format!(
        "{urls:?}, 'basic.auth.user.info': 'shop:secret', 'ssl.ca.location': {ca:?}, 'max.retries': 0"
    );
    let producer_config = format!(
        "{:?}, 'security.protocol': 'SASL_SSL', 'sasl.mechanism': 'SCRAM-SHA-512', 'sasl.username': 'shop', \
         'sasl.password': 'secret', 'ssl.ca.location': {ca:?}, 'enable.idempotence': True",
        cluster.bootstrap(Listener::SaslSsl)
    );
    let program = page.blocks("python")[0]
        .replace("\"http://127.0.0.1:8081\"", &registry_config)
        .replace("\"127.0.0.1:9092\"", &producer_config);
    run("the producer", Command::new(python()).args(["-c", &program]));

    let topic: serde_json::Value = cluster.run_ok("topic describe _schemas --json").parse().unwrap();
    let leader = topic.to_string().split("\"leader\":").nth(1).unwrap()[..1].parse().unwrap();
    cluster.signal(leader, libc::SIGKILL);
    run(
        "a new version",
        Command::new(python()).args(["-c", &program.replace("\"fields\"", "\"doc\": \"new\", \"fields\"")]),
    );
    let node = if leader == 1 { 3 } else { 1 };
    let flags = format!(" --registry {urls} --command-config {}", cluster.admin_properties().display());
    let with_flags = |line: &String| {
        line.replace(" orders ", &format!(" orders{flags} "))
            .replace(" orders-value ", &format!(" orders-value{flags} "))
    };
    read_and_break(
        &Workdir(paths::scratch("registry-commands")),
        &Vec::from_iter(page.commands()[1].iter().map(with_flags)),
        2,
    );
    browser.arg(format!("{}/topics/orders", console_url_from_log(|| cluster.log(node))));
    run("the browser", browser.arg(read_password(&cluster.admin_properties())));

    let get = |user: &str, path: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "-w", " %{http_code}", "--cacert"]).arg(&ca).arg(url(node) + path);
        run("curl", curl.args((!user.is_empty()).then(|| format!("-u{user}"))))
    };
    for (user, path, end) in [
        ("", "/subjects", " 401"),
        ("shop:wrong", "/schemas/ids/1", " 401"),
        ("other:secret", "/schemas/ids/1", " 403"),
        ("other:secret", "/subjects", "[] 200"),
        ("other:secret", "/associations/resources/-/orders", " 404"),
        ("shop:secret", "/subjects/orders-value/versions", "[1,2] 200"),
    ] {
        assert!(get(user, path).ends_with(end), "{user} {path}");
    }
    let other = Browser::from_log(|| cluster.log(node)).log_in("other", "secret");
    other.get("/schemas").expect(200, "No subjects found");
    other.get("/subject?name=orders-value").expect(403, "DESCRIBE");
    assert!(
        cluster.log(1).lines().any(|line| line.contains("schema registered") && line.contains("User:shop"))
    );
    cluster.run_ok(&format!("acl delete {acl}"));
    eventually("the permission ends", TIMEOUT / 6, || get("shop:secret", "/schemas/ids/1").ends_with(" 403"));
}
