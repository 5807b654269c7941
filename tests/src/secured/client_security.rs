//! The security configurations with which clients connect to a secured cluster, and how they are passed to
//! client programs.

use std::process::Command;

use super::SecuredCluster;
use super::certificates::Files;

/// A listener of every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listener {
    /// TLS with PLAIN or SCRAM authentication.
    SaslSsl,
    /// SCRAM-SHA-512 authentication without TLS.
    SaslPlaintext,
    /// TLS with a client certificate.
    Mtls,
}

/// A client security configuration.
#[derive(Debug, Clone, Copy)]
pub struct ClientSecurity {
    /// The listener to connect to.
    pub listener: Listener,
    /// Kafka's `security.protocol`.
    pub protocol: &'static str,
    /// Kafka's `sasl.mechanism`, or empty without SASL.
    pub mechanism: &'static str,
}

/// All configurations. The first is the one that `security init` sets up.
pub const CLIENT_SETUPS: [ClientSecurity; 5] = [
    ClientSecurity { listener: Listener::SaslSsl, protocol: "SASL_SSL", mechanism: "SCRAM-SHA-512" },
    ClientSecurity { listener: Listener::SaslSsl, protocol: "SASL_SSL", mechanism: "SCRAM-SHA-256" },
    ClientSecurity { listener: Listener::SaslSsl, protocol: "SASL_SSL", mechanism: "PLAIN" },
    ClientSecurity {
        listener: Listener::SaslPlaintext,
        protocol: "SASL_PLAINTEXT",
        mechanism: "SCRAM-SHA-512",
    },
    ClientSecurity { listener: Listener::Mtls, protocol: "SSL", mechanism: "" },
];

impl ClientSecurity {
    /// Sets the environment variables that make a client program connect with this configuration, as the
    /// given user or with the given certificate.
    pub fn configure<'a>(
        &self,
        command: &'a mut Command,
        cluster: &SecuredCluster,
        (user, password): (&str, &str),
        certificate: Option<&Files>,
    ) -> &'a mut Command {
        let mut set = |name: &str, value: &str| {
            command.env(format!("CHRONIK_TEST_{name}"), value);
        };
        set("PROTOCOL", self.protocol);
        if !self.mechanism.is_empty() {
            set("MECHANISM", self.mechanism);
            set("USER", user);
            set("PASSWORD", password);
        }
        if self.protocol.ends_with("SSL") {
            set("CA", &cluster.security_directory().join("ca.pem").to_string_lossy());
        }
        if let Some(certificate) = certificate.filter(|_| self.listener == Listener::Mtls) {
            set("CERTIFICATE", &certificate.certificate.to_string_lossy());
            set("KEY", &certificate.key.to_string_lossy());
        }
        command
    }
}
