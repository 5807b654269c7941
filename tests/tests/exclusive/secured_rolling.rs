//! Secures a plaintext cluster while clients produce and consume, one node at a time, as the security page
//! describes: first the peer connections, then a second listener. No acknowledged record may be lost.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use chronik_tests::broker::server_binary;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT};
use chronik_tests::process::free_port;
use chronik_tests::program::run;
use chronik_tests::secured::read_password;
use chronik_tests::topics::create_replicated;
use chronik_tests::workload::{self, Load};
use chronik_tests::{lock, paths};

const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// The values of the node file's `links` key, which sets the TLS mode between nodes. Each value takes one
/// rolling restart: `accept` also accepts incoming TLS, `dial` also connects with TLS, and `require` allows
/// only TLS.
const LINK_TLS_MODES: [&str; 3] = ["accept", "dial", "require"];

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_plain_cluster_becomes_secured_under_load() {
    let _machine = lock::machine_exclusive();
    let mut cluster = Cluster::start("secured-rolling");
    let scratch = paths::scratch("secured-rolling-files");
    let (files, ports) = (scratch.path().join("secured"), [(); 3].map(|()| free_port()));
    let mut init = Command::new(server_binary());
    init.args(["security", "init", "--dir"]).arg(&files);
    for (id, port) in cluster.ids().into_iter().zip(ports) {
        init.args(["--node", &format!("{id}=127.0.0.1:{port},{}", cluster.raft_address(id))]);
    }
    run("security init", &mut init);

    create_replicated(&mut cluster.connect(1), "kept", 3, &[]);
    cluster.wait_in_sync("kept", FORMATION_TIMEOUT);
    let load = Load::start(&workload::Options::standard(&cluster.bootstrap(), "kept", 3));
    load.wait_progress("while the cluster uses plaintext", 100, PROGRESS_TIMEOUT);
    for links in LINK_TLS_MODES {
        for (id, port) in cluster.ids().into_iter().zip(ports) {
            cluster.stop(id);
            cluster.set_extra_config(id, &security_config(&files.join(format!("node-{id}")), links, port));
            cluster.restart(id);
            cluster.wait_formed(FORMATION_TIMEOUT);
            cluster.wait_in_sync("kept", FORMATION_TIMEOUT);
            load.wait_progress(&format!("node {id} has links = {links}"), 100, PROGRESS_TIMEOUT);
        }
    }
    check_secured_listener(&cluster, &files);
    let addresses: Vec<String> = cluster.ids().into_iter().map(|id| cluster.address(id)).collect();
    load.finish(&addresses).assert_clean(1000);
}

/// Returns the lines to add to a node file. The last step also adds the secured listener, and enables
/// authorization in the mode that only logs missing permissions.
fn security_config(files: &Path, links: &str, port: u16) -> String {
    let files = files.display();
    let mut text = format!(
        "[tls]\ncertificate = \"{files}/node.pem\"\nkey = \"{files}/node.key\"\ntrusted = \"{files}/ca.pem\"\n\
         links = \"{links}\"\n"
    );
    if links == LINK_TLS_MODES[2] {
        text += &format!(
            "[authorization]\nenforce = false\n[listeners.SECURED]\nbind = \"127.0.0.1:{port}\"\n\
             security_protocol = \"SASL_SSL\"\nsasl_mechanisms = [\"SCRAM-SHA-512\"]\n"
        );
    }
    text
}

/// Creates the administrator through the plaintext listener, then lists the topic as that user through the
/// secured listener.
fn check_secured_listener(cluster: &Cluster, files: &Path) {
    let properties = files.join("admin.properties");
    let password = files.join("password");
    std::fs::write(&password, read_password(&properties)).expect("the password can be written");
    let mut user = Command::new(server_binary());
    user.args(["user", "add", "admin", "--bootstrap", &cluster.bootstrap(), "--password-file"]);
    run("user add", user.arg(password).stdin(Stdio::null()));
    let mut list = Command::new(server_binary());
    list.args(["topic", "list", "--command-config"]).arg(properties);
    // The responding node may not know the new user yet.
    chronik_tests::process::eventually("the administrator sees the topic", FORMATION_TIMEOUT, || {
        let output = list.output().expect("chronik-server starts");
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("kept ")
    });
}
