//! Tests of the error message for each mistake: location, problem and fix.

use super::*;

/// The first five lines of a node file: a certificate and a listener.
const TLS: &str = "[tls]\ncertificate = \"c.pem\"\nkey = \"c.key\"\n[listeners.X]\nbind = \"127.0.0.1:1\"\n";
const PLAIN: &str = "[listeners.X]\nbind = \"127.0.0.1:1\"\n";

fn error_message(text: &str) -> String {
    match from_file(text) {
        Ok(_) => panic!("unexpectedly accepted:\n{text}"),
        Err(error) => error.to_string().replace("/etc/chronik/", ""),
    }
}

#[test]
fn inconsistent_settings_are_rejected() {
    let sasl = "security_protocol = \"SASL_SSL\"\n";
    for (head, extra_lines, line) in [
        (
            PLAIN,
            "security_protocol = \"SSL\"",
            "node.toml:3: listener X uses SSL, but there is no certificate: add certificate and key to [tls]",
        ),
        (
            TLS,
            sasl,
            "node.toml:6: listener X uses SASL_SSL, but has no SASL mechanism: add sasl_mechanisms = \
             [\"SCRAM-SHA-512\"]",
        ),
        (
            TLS,
            "security_protocol = \"SASL_SSL\"\nsasl_mechanisms = []",
            "node.toml:6: listener X uses SASL_SSL, but has no SASL mechanism: add sasl_mechanisms = \
             [\"SCRAM-SHA-512\"]",
        ),
        (
            PLAIN,
            "security_protocol = \"SASL_PLAINTEXT\"\nsasl_mechanisms = \"PLAIN\"",
            "node.toml:4: listeners.X.sasl_mechanisms: PLAIN sends passwords unencrypted, and listener X \
             has no TLS: set its security_protocol to SASL_SSL, or allow_plain_without_tls = true",
        ),
        (
            TLS,
            "security_protocol = \"SASL_SSL\"\nsasl_mechanisms = \"OAUTHBEARER\"",
            "node.toml:7: listener X enables OAUTHBEARER, but token verification is not configured: add \
             oauth.jwks, oauth.issuer",
        ),
        (
            TLS,
            "security_protocol = \"SASL_SSL\"\nsasl_mechanisms = \"OAUTHBEARER\"\n[oauth]\nissuer = \"i\"",
            "node.toml:9: listener X enables OAUTHBEARER, but token verification is not configured: add \
             oauth.jwks",
        ),
        (
            PLAIN,
            "sasl_mechanisms = \"PLAIN\"",
            "node.toml:3: listeners.X.sasl_mechanisms has no effect, because listener X uses PLAINTEXT: set \
             its security_protocol to SASL_SSL, or remove the setting",
        ),
        (
            PLAIN,
            "ssl_client_auth = \"required\"",
            "node.toml:3: listeners.X.ssl_client_auth has no effect, because listener X uses PLAINTEXT: set \
             its security_protocol to SSL or SASL_SSL, or remove the setting",
        ),
        (
            TLS,
            "security_protocol = \"SSL\"\nssl_client_auth = \"required\"",
            "node.toml:7: listeners.X.ssl_client_auth requests client certificates on listener X, but no CA \
             is trusted: add tls.trusted = FILE",
        ),
        (
            TLS,
            "security_protocol = \"SSL\"\ncertificate = \"d.pem\"",
            "node.toml:7: listeners.X.certificate cannot be used alone: add listeners.X.key = FILE, which \
             may be the same file",
        ),
        (
            "",
            "tls.links = \"accept\"",
            "node.toml:1: tls.links = accept needs a certificate: add tls.certificate and tls.key",
        ),
        (
            "[tls]\ncertificate = \"c\"\nkey = \"k\"\n",
            "links = \"require\"",
            "node.toml:4: tls.links = require needs the CA that signs the other nodes' certificates: add \
             tls.trusted",
        ),
        (
            "",
            "tls.admin = true",
            "node.toml:1: tls.admin = true needs a certificate: add tls.certificate and tls.key",
        ),
        (
            "",
            "tls.revoked = \"r.pem\"",
            "node.toml:1: tls.revoked lists revoked certificates, but no CA is trusted: add tls.trusted = \
             FILE",
        ),
        (
            TLS,
            "security_protocol = \"SSL\"\n[advertise]\nkafka = \"h:1\"",
            "node.toml:8: advertise.kafka applies to the plaintext listener of bind.kafka, which is not \
             created by default when secured listeners exist: set listeners.NAME.advertise instead, or set \
             bind.kafka",
        ),
        (
            "",
            "bind.kafka = \"\"",
            "node.toml:1: bind.kafka is empty and there is no other listener: specify an address",
        ),
    ] {
        assert_eq!(error_message(&format!("{head}{extra_lines}")), line);
    }
    let allowed =
        "security_protocol = \"SASL_PLAINTEXT\"\nsasl_mechanisms = \"PLAIN\"\nallow_plain_without_tls = true";
    assert_eq!(security(&format!("{PLAIN}{allowed}")).listeners["X"].mechanisms, [Mechanism::Plain]);
}

#[test]
fn misspelled_keys_and_values_get_a_suggestion() {
    for (text, line) in [
        ("tls.links = \"requird\"", "node.toml:1: tls.links = requird: did you mean require?"),
        ("tls.links = \"on\"", "node.toml:1: tls.links = on: must be one of plain, accept, dial, require"),
        ("tls.admin = \"yes\"", "node.toml:1: tls.admin = yes: must be one of true, false"),
        ("tls.certifcate = \"c\"", "node.toml:1: unknown key tls.certifcate; did you mean tls.certificate?"),
        (
            "tls.ca = \"c\"",
            "node.toml:1: unknown key tls.ca; valid keys of [tls] are certificate, key, trusted, revoked, \
             by_name, links, joining, admin, console, registry",
        ),
        (
            "authorization = true",
            "node.toml:1: authorization is a table: write [authorization] on a line of its own",
        ),
        (
            "authorization.super_user = \"User:a\"",
            "node.toml:1: unknown key authorization.super_user; did you mean authorization.super_users?",
        ),
        (
            "authorization.super_users = \"admin\"",
            "node.toml:1: authorization.super_users = admin: write User:admin",
        ),
        (
            "authorization.super_users = \"User:a,User:b\"",
            "node.toml:1: authorization.super_users = User:a,User:b: separate users with ';', because \
             certificate subjects contain commas",
        ),
    ] {
        assert_eq!(error_message(text), line);
    }
    for (extra_lines, line) in [
        (
            "security_protocol = \"TLS\"",
            "node.toml:6: listeners.X.security_protocol = TLS: must be one of PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL",
        ),
        (
            "security_protocol = \"SASL_SSL\"\nsasl_mechanisms = [\"SCRAM-SHA512\"]",
            "node.toml:7: listeners.X.sasl_mechanisms = SCRAM-SHA512: did you mean SCRAM-SHA-512?",
        ),
        (
            "security_protocol = \"SASL_SSL\"\nsasl_mechanisms = [\"GSSAPI\"]",
            "node.toml:7: listeners.X.sasl_mechanisms = GSSAPI: must be one of SCRAM-SHA-512, SCRAM-SHA-256, PLAIN, OAUTHBEARER",
        ),
        (
            "security_protocol = \"SSL\"\nssl_client_auth = \"requred\"",
            "node.toml:7: listeners.X.ssl_client_auth = requred: did you mean required?",
        ),
        (
            "ssl_clientauth = \"none\"",
            "node.toml:6: unknown key listeners.X.ssl_clientauth; did you mean listeners.X.ssl_client_auth?",
        ),
        (
            "security_protocol = \"SSL\"\nssl_principal_mapping_rules = \"RULE:a/b\"",
            "node.toml:7: listeners.X.ssl_principal_mapping_rules: RULE:a/b lacks a '/': write RULE:pattern/replacement/",
        ),
    ] {
        assert_eq!(error_message(&format!("{TLS}{extra_lines}")), line);
    }
}

#[test]
fn unsupported_kafka_configs_are_rejected_with_an_alternative() {
    for (name, value, expected) in [
        ("ssl.keystore.key", "hunter2", "write the key to a file and set [tls] key to its path"),
        ("sasl.jaas.config", "hunter2", "users are stored in the cluster; create them with kafka-configs.sh"),
        ("listener.name.x.plain.sasl.jaas.config", "hunter2", "users are stored in the cluster"),
        ("sasl.kerberos.service.name", "kafka", "Kerberos is not available"),
        (
            "authorizer.class.name",
            "a.b.C",
            "Java classes are not loaded; org.apache.kafka.metadata.authorizer.StandardAuthorizer is built in",
        ),
        (
            "listener.name.x.oauthbearer.sasl.server.callback.handler.class",
            "a.b.C",
            "Java classes are not loaded",
        ),
        (
            "security.inter.broker.protocol",
            "SSL",
            "connections between nodes are configured with [tls] links",
        ),
        (
            "super.users",
            "User:a",
            "super.users has no effect because ACLs are not enabled: add [authorization]",
        ),
        (
            "listener.name.y.ssl.client.auth",
            "none",
            "there is no such listener; did you mean listener.name.x.ssl.client.auth?",
        ),
        ("listener.name.x.ssl.client.auht", "none", "did you mean ssl.client.auth?"),
        (
            "listener.name.x.num.partitions",
            "1",
            "this config cannot be set per listener: write num.partitions",
        ),
        ("listener.name.x.plain.ssl.client.auth", "none", "remove 'plain.'"),
        (
            "listener.security.protocol.map",
            "x:PLAINTEXT,CLIENT:SSL",
            "there is no listener CLIENT; add [listeners.CLIENT], or remove the entry",
        ),
        (
            "listener.security.protocol.map",
            "Y:PLAINTEXT",
            "has no entry for listener X: add X:SASL_SSL, or another protocol",
        ),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:SSL",
            "the listener of [bind] kafka is always plaintext",
        ),
    ] {
        let error = error_message(&format!("{PLAIN}[kafka]\n\"{name}\" = \"{value}\""));
        assert!(error.starts_with("node.toml:4: ") && error.contains(expected), "{error}");
        assert!(!error.contains("hunter2") && !error.contains('\n'), "{error}");
        let flags = StartArgs { kafka_config: vec![format!("{name}={value}")], ..StartArgs::default() };
        let error = resolve(Some(("node.toml", PLAIN)), &BTreeMap::new(), &flags).unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("--kafka-config {name}: ")) && !error.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn node_file_key_and_kafka_config_must_not_conflict() {
    let tls = "[tls]\ncertificate = \"c.pem\"\nkey = \"c.pem\"\ntrusted = \"t.pem\"\n";
    let listener = "[listeners.X]\nbind = \"127.0.0.1:1\"\nsecurity_protocol = \"SSL\"\nssl_client_auth = \"required\"\n";
    let file_with_config = |config: &str| format!("{tls}{listener}[authorization]\n[kafka]\n{config}");
    for same in [
        "\"ssl.keystore.location\" = \"c.pem\"",
        "\"ssl.truststore.location\" = \"/etc/chronik/t.pem\"",
        "\"listener.security.protocol.map\" = \"x:ssl\"",
        "\"listener.name.x.ssl.client.auth\" = \"required\"",
        "\"ssl.client.auth\" = \"none\"",
    ] {
        let config = from_file(&file_with_config(same)).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(config.security.listeners["X"].tls.as_ref().unwrap().client_auth, ClientAuth::Required);
    }
    for (other, expected) in [
        ("\"ssl.keystore.location\" = \"d.pem\"", "ssl.keystore.location contradicts tls.certificate"),
        ("\"ssl.truststore.location\" = \"d.pem\"", "ssl.truststore.location contradicts tls.trusted"),
        (
            "\"listener.security.protocol.map\" = \"X:PLAINTEXT\"",
            "listener.security.protocol.map contradicts listeners.X.security_protocol",
        ),
        (
            "\"listener.name.x.ssl.client.auth\" = \"none\"",
            "listener.name.x.ssl.client.auth contradicts listeners.X.ssl_client_auth",
        ),
        (
            "\"authorizer.class.name\" = \"\"",
            "authorizer.class.name is empty, which contradicts [authorization]",
        ),
    ] {
        let error = error_message(&file_with_config(other));
        assert!(error.starts_with("node.toml:11: ") && error.contains(expected), "{error}");
    }
}
