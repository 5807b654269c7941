//! A node's ports, and its node file, which is the file from `security init` with additions for tests.

use std::fmt::Write as _;
use std::path::Path;

use super::{Listener, Options};
use crate::process::free_port;

/// The ports of a node, all on loopback.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ports {
    pub(super) sasl_ssl: u16,
    pub(super) sasl_plaintext: u16,
    pub(super) mtls: u16,
    pub(super) raft: u16,
    pub(super) admin: u16,
}

impl Ports {
    pub(super) fn allocate() -> Self {
        let [sasl_ssl, sasl_plaintext, mtls, raft, admin] = std::array::from_fn(|_| free_port());
        Self { sasl_ssl, sasl_plaintext, mtls, raft, admin }
    }

    pub(super) fn listener_port(self, listener: Listener) -> u16 {
        match listener {
            Listener::SaslSsl => self.sasl_ssl,
            Listener::SaslPlaintext => self.sasl_plaintext,
            Listener::Mtls => self.mtls,
        }
    }
}

/// Modifies the node file that `security init` wrote: changes the admin port, enables more SASL mechanisms,
/// and adds two listeners.
pub(super) fn adapt_node_file(file: &Path, ports: Ports, options: &Options) {
    let text = std::fs::read_to_string(file).expect("security init has created a node file");
    let mechanisms = "sasl_mechanisms = [\"SCRAM-SHA-512\"]";
    assert!(text.contains(mechanisms), "{text}");
    let mut adapted = format!("shards = 4\nlog = \"{}\"\n", options.log);
    for line in text.lines() {
        match line {
            _ if line.starts_with("admin = \"127.0.0.1:") => {
                writeln!(adapted, "admin = \"127.0.0.1:{}\"", ports.admin)
            }
            _ if line.starts_with("registry = \"") => writeln!(adapted, "registry = \"127.0.0.1:0\""),
            _ if line == mechanisms => {
                writeln!(adapted, "sasl_mechanisms = [\"SCRAM-SHA-512\", \"SCRAM-SHA-256\", \"PLAIN\"]")
            }
            _ => writeln!(adapted, "{line}"),
        }
        .expect("writing to a string succeeds");
    }
    for (name, port, rest) in [
        (
            "INSIDE",
            ports.sasl_plaintext,
            "security_protocol = \"SASL_PLAINTEXT\"\nsasl_mechanisms = [\"SCRAM-SHA-512\"]",
        ),
        ("CERTIFIED", ports.mtls, "security_protocol = \"SSL\"\nssl_client_auth = \"required\""),
    ] {
        adapted += &format!(
            "\n[listeners.{name}]\nbind = \"127.0.0.1:{port}\"\nadvertise = \"localhost:{port}\"\n{rest}\n"
        );
    }
    if let Some(directory) = &options.token_directory {
        let (keys, secret) = (directory.join("keys.json"), directory.join("secret"));
        adapted = adapted.replace("\"PLAIN\"", "\"OAUTHBEARER\"");
        adapted = adapted.replace("[users]\n", &format!("[users]\ntoken_secret = {secret:?}\n"));
        adapted += &format!("\n[oauth]\njwks = {keys:?}\nissuer = \"ours\"\naudience = \"kafka\"\n");
    }
    if options.consoles {
        adapted = adapted.replace("[bind]\n", "[bind]\nconsole = \"127.0.0.1:0\"\n");
        adapted =
            adapted.replace("[tls]\n", &format!("[tls]\nconsole = {}\n", text.contains("node_id = 2\n")));
    }
    adapted += "\n[kafka]\n";
    for (name, value) in &options.kafka {
        adapted += &format!("\"{name}\" = \"{value}\"\n");
    }
    std::fs::write(file, adapted).expect("the node file can be written");
}
