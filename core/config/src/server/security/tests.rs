//! Tests of a node's security settings: the manual's example, the same settings under Kafka's names, and the
//! error message for each mistake.

use std::collections::BTreeMap;
use std::path::PathBuf;

use chronik_security::client::Protocol;
use chronik_security::sasl::Mechanism;
use chronik_security::tls::{ClientAuth, TlsVersion};

use super::{LinksMode, SecurityConfig};
use crate::cli::StartArgs;
use crate::endpoint::Endpoint;
use crate::server::{ServerConfig, ServerConfigError, resolve};

mod kafka;
mod listeners;
mod mistakes;

/// The manual's node file for a secured node.
pub(super) const SECURED_NODE_FILE: &str = r#"
node_id = 1
data_dir = "/var/lib/chronik"

[bind]
raft = "0.0.0.0:5001"

[tls]
certificate = "tls/node.pem"
key = "/etc/chronik/node.key"
trusted = "tls/ca.pem"
links = "require"
admin = true

[listeners.CLIENTS]
bind = "0.0.0.0:9093"
security_protocol = "SASL_SSL"
sasl_mechanisms = ["SCRAM-SHA-512", "OAUTHBEARER"]

[listeners.MACHINES]
bind = "0.0.0.0:9094"
advertise = "broker1.example:9094"
security_protocol = "SSL"
ssl_client_auth = "required"
ssl_principal_mapping_rules = ["RULE:^CN=([^,]*),.*$/$1/L", "DEFAULT"]
trusted = "tls/machines.pem"

[authorization]
super_users = ["User:admin", "User:CN=node,O=Org\\;x,C=DE"]

[oauth]
jwks = "https://issuer.example/keys"
issuer = "https://issuer.example"
audience = ["chronik", "kafka"]

[users]
first = "users.txt"

[[peers]]
id = 1
kafka = "broker1.example:9093"
raft = "broker1.example:5001"

[[peers]]
id = 2
kafka = "broker2.example:9093"
raft = "broker2.example:5001"
"#;

pub(super) fn from_file(text: &str) -> Result<ServerConfig, ServerConfigError> {
    resolve(Some(("/etc/chronik/node.toml", text)), &BTreeMap::new(), &StartArgs::default())
}

pub(super) fn security(text: &str) -> SecurityConfig {
    from_file(text).unwrap_or_else(|error| panic!("{error}\n{text}")).security
}

pub(super) fn variables(variables: &[(&str, &str)]) -> BTreeMap<String, String> {
    variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn parses_the_documented_secured_node_file() {
    let config = from_file(SECURED_NODE_FILE).unwrap();
    let security = &config.security;
    assert_eq!(security.warnings, Vec::<String>::new());

    let clients = &security.listeners["CLIENTS"];
    assert_eq!(clients.protocol, Protocol::SaslSsl);
    assert_eq!(clients.mechanisms, [Mechanism::ScramSha512, Mechanism::OauthBearer]);
    assert_eq!((clients.mapping.as_str(), clients.reauthenticate_ms), ("DEFAULT", 0));
    let tls = clients.tls.as_ref().unwrap();
    assert_eq!(
        tls.files.certificate,
        PathBuf::from("/etc/chronik/tls/node.pem"),
        "the path is relative to the node file"
    );
    assert_eq!(tls.files.key, PathBuf::from("/etc/chronik/node.key"));
    assert_eq!(tls.client_auth, ClientAuth::None);
    assert_eq!(tls.versions, [TlsVersion::Tls12, TlsVersion::Tls13]);

    let machines = &security.listeners["MACHINES"];
    assert_eq!((machines.protocol, machines.mechanisms.len()), (Protocol::Ssl, 0));
    assert_eq!(machines.mapping, "RULE:^CN=([^,]*),.*$/$1/L,DEFAULT");
    let tls = machines.tls.as_ref().unwrap();
    assert_eq!(tls.client_auth, ClientAuth::Required);
    assert_eq!(tls.files.certificate, PathBuf::from("/etc/chronik/tls/node.pem"), "of [tls]");
    assert_eq!(
        tls.files.trusted,
        Some(PathBuf::from("/etc/chronik/tls/machines.pem")),
        "the listener's own CA file overrides that of [tls]"
    );

    assert_eq!(security.links.mode, LinksMode::Require);
    let files = security.links.files.as_ref().unwrap();
    assert_eq!(files.trusted, Some(PathBuf::from("/etc/chronik/tls/ca.pem")));
    assert_eq!(security.admin.as_ref().map(|tls| &tls.files), Some(files));
    let authorization = security.authorization.as_ref().unwrap();
    assert!(authorization.enforce && !authorization.rules.allow_everyone_if_no_acl_found);
    assert_eq!(authorization.rules.super_users, ["User:admin", "User:CN=node,O=Org\\;x,C=DE"]);
    let bearer = security.bearer.as_ref().unwrap();
    assert_eq!((bearer.audience.len(), &*bearer.subject_claim, bearer.clock_skew_s), (2, "sub", 30));
    assert_eq!(security.first_users, Some(PathBuf::from("/etc/chronik/users.txt")));

    assert_eq!(
        config.listeners.keys().collect::<Vec<_>>(),
        ["CLIENTS", "MACHINES"],
        "no plaintext listener is added"
    );
    let expected = Endpoint { host: "broker1.example".into(), port: 9093 };
    assert_eq!(config.listeners["CLIENTS"].advertise, expected, "taken from the peer list");
}

#[test]
fn any_authorization_setting_enables_acls() {
    let authorization = |text: &str| security(text).authorization;
    assert_eq!(authorization(""), None);
    let empty = authorization("[authorization]").unwrap();
    assert!(empty.enforce && empty.rules.super_users.is_empty());
    assert!(!authorization("[authorization]\nenforce = false").unwrap().enforce);
    let flags = StartArgs { super_users: Some("User:a; User:CN=b,O=c".into()), ..StartArgs::default() };
    let config = resolve(None, &BTreeMap::new(), &flags).unwrap();
    assert_eq!(config.security.authorization.unwrap().rules.super_users, ["User:a", "User:CN=b,O=c"]);
    let env_variables = variables(&[("CHRONIK_ENFORCE_ACLS", "false")]);
    let config = resolve(None, &env_variables, &StartArgs::default()).unwrap();
    assert!(!config.security.authorization.unwrap().enforce);
}

#[test]
fn paths_are_relative_to_the_node_file_or_the_working_directory() {
    let relative_config =
        resolve(Some(("conf/node.toml", SECURED_NODE_FILE)), &BTreeMap::new(), &StartArgs::default())
            .unwrap();
    let files = relative_config.security.links.files.unwrap();
    assert_eq!(files.certificate, PathBuf::from("conf/tls/node.pem"));
    assert_eq!(files.key, PathBuf::from("/etc/chronik/node.key"));
    let env_variables = variables(&[("CHRONIK_TLS_CERTIFICATE", "other.pem")]);
    let flags = StartArgs { tls_key: Some("other.key".into()), ..StartArgs::default() };
    let config = resolve(Some(("conf/node.toml", SECURED_NODE_FILE)), &env_variables, &flags).unwrap();
    let files = config.security.links.files.unwrap();
    assert_eq!((files.certificate, files.key), (PathBuf::from("other.pem"), PathBuf::from("other.key")));
    let local = "[listeners.C]\nbind = \"127.0.0.1:1\"\nsecurity_protocol = \"SASL_PLAINTEXT\"\nsasl_mechanisms = \"OAUTHBEARER\"\n\
                 [oauth]\nissuer = \"i\"\naudience = \"a\"\n";
    for (jwks, read) in [
        ("keys.json", "/etc/chronik/keys.json"),
        ("/keys.json", "/keys.json"),
        ("file:///keys.json", "/keys.json"),
        ("https://h/keys", "https://h/keys"),
    ] {
        let text = format!("{local}jwks = \"{jwks}\"");
        assert_eq!(security(&text).bearer.unwrap().jwks, read);
    }
}

#[test]
fn risky_settings_get_one_warning_each() {
    let unauthenticated_listener = "[bind]\nkafka = \"0.0.0.0:9092\"\n[advertise]\nkafka = \"h:9092\"\n";
    let certificate = "[tls]\ncertificate = \"c\"\nkey = \"k\"\ntrusted = \"t\"\n";
    let node = "[bind]\nraft = \"127.0.0.1:5001\"\n[authorization]\nsuper_users = \"User:a\"\n";
    let tokens = "[listeners.T]\nbind = \"127.0.0.1:1\"\nsecurity_protocol = \"SASL_PLAINTEXT\"\nsasl_mechanisms = \"OAUTHBEARER\"\n\
                  [oauth]\nissuer = \"i\"\naudience = \"a\"\njwks = \"j\"\n";
    let login = "[listeners.L]\nbind = \"127.0.0.1:1\"\nsecurity_protocol = \"SASL_SSL\"\nsasl_mechanisms = \"PLAIN\"\n\
                 [kafka]\n\"ssl.client.auth\" = \"required\"\n";
    for (text, expected) in [
        (
            unauthenticated_listener.to_owned(),
            "unauthenticated clients have full access on these listeners: PLAINTEXT (0.0.0.0:9092)",
        ),
        (
            format!("{unauthenticated_listener}[authorization]\nsuper_users = \"User:a\""),
            "have the permissions of User:ANONYMOUS",
        ),
        (certificate.to_owned(), "the certificate of [tls] is not used"),
        (
            format!("{certificate}{login}"),
            "set ssl_client_auth of listener L to request certificates from them too",
        ),
        (node.to_owned(), "anyone who can reach it can bypass ACLs"),
        (format!("{node}{certificate}links = \"dial\""), "anyone who can reach it can bypass ACLs"),
        ("[authorization]".to_owned(), "there are no super users"),
        ("[authorization]\nenforce = false".to_owned(), "ACLs are not enforced"),
        (tokens.to_owned(), "listener T accepts bearer tokens without TLS"),
        (
            "[listeners.SSL]\nbind = \"127.0.0.1:1\"".to_owned(),
            "listener SSL uses PLAINTEXT, because its name does not select the protocol",
        ),
    ] {
        let warnings = security(&text).warnings;
        assert_eq!(warnings.len(), 1, "{text}: {warnings:?}");
        assert!(warnings[0].contains(expected) && !warnings[0].contains('\n'), "{}", warnings[0]);
    }
    for loopback_file in ["", "bind.kafka = \"[::1]:1\"", "bind.kafka = \"localhost:1\""] {
        assert_eq!(security(loopback_file).warnings, Vec::<String>::new(), "{loopback_file}");
    }
    let required = format!("{node}{certificate}links = \"require\"");
    assert_eq!(security(&required).warnings, Vec::<String>::new());
}

#[test]
fn tokens_without_an_audience_are_accepted_with_a_warning() {
    let security = security(&SECURED_NODE_FILE.replace("audience = [\"chronik\", \"kafka\"]\n", ""));
    assert_eq!(security.warnings.len(), 1, "{:?}", security.warnings);
    assert!(security.warnings[0].starts_with("oauth.audience is not set"), "{:?}", security.warnings);
}

#[test]
fn a_tilde_in_the_node_file_is_the_home_directory() {
    let Some(home) = std::env::home_dir() else { return };
    let text = SECURED_NODE_FILE.replace("/var/lib/chronik", "~/data").replace("users.txt", "~/users.txt");
    let config = from_file(&format!("wal_dir = \"~/wal\"{text}")).unwrap();
    assert_eq!((config.data_dir, config.wal_dir), (home.join("data"), Some(home.join("wal"))));
    assert_eq!(config.security.first_users, Some(home.join("users.txt")));
}
