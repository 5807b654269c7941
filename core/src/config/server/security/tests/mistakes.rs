//! The line that each mistake gets: where, what, and how to mend it.

use super::*;

/// A listener with TLS, from line 1 on.
const TLS: &str = "[tls]\ncertificate = \"c.pem\"\nkey = \"c.key\"\n[listeners.X]\nbind = \"127.0.0.1:1\"\n";
const PLAIN: &str = "[listeners.X]\nbind = \"127.0.0.1:1\"\n";

fn refused(text: &str) -> String {
    match from_file(text) {
        Ok(_) => panic!("is taken:\n{text}"),
        Err(error) => error.to_string().replace("/etc/chronik/", ""),
    }
}

#[test]
fn settings_that_do_not_fit_together_are_refused() {
    let sasl = "security_protocol = \"SASL_SSL\"\n";
    for (head, more, line) in [
        (
            PLAIN,
            "security_protocol = \"SSL\"",
            "node.toml:3: listener X speaks SSL, but there is no certificate: add certificate and key to [tls]",
        ),
        (
            TLS,
            sasl,
            "node.toml:6: listener X speaks SASL_SSL, but nothing says how clients log in: add sasl_mechanisms = [\"SCRAM-SHA-512\"]",
        ),
        (
            TLS,
            "security_protocol = \"SASL_SSL\"\nsasl_mechanisms = []",
            "node.toml:6: listener X speaks SASL_SSL, but nothing says how clients log in: add sasl_mechanisms = [\"SCRAM-SHA-512\"]",
        ),
        (
            PLAIN,
            "security_protocol = \"SASL_PLAINTEXT\"\nsasl_mechanisms = \"PLAIN\"",
            "node.toml:4: listeners.X.sasl_mechanisms: PLAIN sends passwords as they are, and listener X has no TLS: set its security_protocol to SASL_SSL, or allow_plain_without_tls = true",
        ),
        (
            TLS,
            "security_protocol = \"SASL_SSL\"\nsasl_mechanisms = \"OAUTHBEARER\"",
            "node.toml:7: listener X takes OAUTHBEARER, and nothing says which tokens are good: add oauth.jwks, oauth.issuer",
        ),
        (
            TLS,
            "security_protocol = \"SASL_SSL\"\nsasl_mechanisms = \"OAUTHBEARER\"\n[oauth]\nissuer = \"i\"",
            "node.toml:9: listener X takes OAUTHBEARER, and nothing says which tokens are good: add oauth.jwks",
        ),
        (
            PLAIN,
            "sasl_mechanisms = \"PLAIN\"",
            "node.toml:3: listeners.X.sasl_mechanisms has no effect, as listener X speaks PLAINTEXT: set its security_protocol to SASL_SSL, or leave it out",
        ),
        (
            PLAIN,
            "ssl_client_auth = \"required\"",
            "node.toml:3: listeners.X.ssl_client_auth has no effect, as listener X speaks PLAINTEXT: set its security_protocol to SSL or SASL_SSL, or leave it out",
        ),
        (
            TLS,
            "security_protocol = \"SSL\"\nssl_client_auth = \"required\"",
            "node.toml:7: listeners.X.ssl_client_auth asks clients of listener X for certificates, but nobody is trusted to sign them: add tls.trusted = FILE",
        ),
        (
            TLS,
            "security_protocol = \"SSL\"\ncertificate = \"d.pem\"",
            "node.toml:7: listeners.X.certificate is of no use alone: add listeners.X.key = FILE, which may be the same file",
        ),
        (
            "",
            "tls.links = \"accept\"",
            "node.toml:1: tls.links = accept needs a certificate: add tls.certificate and tls.key",
        ),
        (
            "[tls]\ncertificate = \"c\"\nkey = \"k\"\n",
            "links = \"require\"",
            "node.toml:4: tls.links = require needs to know who signs those of other nodes: add tls.trusted",
        ),
        (
            "",
            "tls.admin = true",
            "node.toml:1: tls.admin = true needs a certificate: add tls.certificate and tls.key",
        ),
        (
            "",
            "tls.revoked = \"r.pem\"",
            "node.toml:1: tls.revoked takes back certificates, but nobody is trusted to sign any: add tls.trusted = FILE",
        ),
        (
            TLS,
            "security_protocol = \"SSL\"\n[advertise]\nkafka = \"h:1\"",
            "node.toml:8: advertise.kafka is for the plain listener that bind.kafka makes, and beside secured ones there is none unless it is written: set listeners.NAME.advertise instead, or bind.kafka",
        ),
        (
            "",
            "bind.kafka = \"\"",
            "node.toml:1: bind.kafka is empty and there is no other listener: name an address",
        ),
    ] {
        assert_eq!(refused(&format!("{head}{more}")), line);
    }
    let allowed =
        "security_protocol = \"SASL_PLAINTEXT\"\nsasl_mechanisms = \"PLAIN\"\nallow_plain_without_tls = true";
    assert_eq!(security(&format!("{PLAIN}{allowed}")).listeners["X"].mechanisms, [Mechanism::Plain]);
}

#[test]
fn a_wrong_word_is_told_with_the_nearest_right_one() {
    for (text, line) in [
        ("tls.links = \"requird\"", "node.toml:1: tls.links = requird: did you mean require?"),
        ("tls.links = \"on\"", "node.toml:1: tls.links = on: must be one of plain, accept, dial, require"),
        ("tls.admin = \"yes\"", "node.toml:1: tls.admin = yes: must be one of true, false"),
        ("tls.certifcate = \"c\"", "node.toml:1: unknown key tls.certifcate; did you mean tls.certificate?"),
        (
            "tls.ca = \"c\"",
            "node.toml:1: unknown key tls.ca; [tls] has certificate, key, trusted, revoked, by_name, links, joining, admin",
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
            "node.toml:1: authorization.super_users = User:a,User:b: put ';' between users: the names of certificates have commas",
        ),
    ] {
        assert_eq!(refused(text), line);
    }
    for (more, line) in [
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
        assert_eq!(refused(&format!("{TLS}{more}")), line);
    }
}

#[test]
fn what_kafka_has_and_chronik_not_is_refused_with_what_to_do_instead() {
    for (name, value, said) in [
        (
            "ssl.keystore.location",
            "a.jks",
            "ssl.keystore.location = /etc/chronik/a.jks: a Java key store, and only PEM is read here; convert it with keytool -importkeystore",
        ),
        (
            "ssl.truststore.location",
            "a.jks",
            "convert it with keytool -list -rfc -keystore FILE > store.pem, and set ssl.truststore.type = PEM",
        ),
        (
            "ssl.keystore.password",
            "hunter2",
            "ssl.keystore.password=[hidden] is not supported by chronik: take the password off",
        ),
        ("ssl.keystore.key", "hunter2", "write it to a file and name that in [tls] key"),
        ("sasl.jaas.config", "hunter2", "users are kept by the cluster; make them with kafka-configs.sh"),
        ("listener.name.x.plain.sasl.jaas.config", "hunter2", "users are kept by the cluster"),
        ("sasl.kerberos.service.name", "kafka", "there is no Kerberos"),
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
        ("security.inter.broker.protocol", "SSL", "links between nodes are set by [tls] links"),
        (
            "super.users",
            "User:a",
            "super.users has no effect as no access control lists are used: add [authorization]",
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
            "it is the same for all listeners here: write num.partitions",
        ),
        ("listener.name.x.plain.ssl.client.auth", "none", "leave out 'plain.'"),
        (
            "listener.security.protocol.map",
            "x:PLAINTEXT,CLIENT:SSL",
            "there is no listener CLIENT; add [listeners.CLIENT], or leave it out",
        ),
        (
            "listener.security.protocol.map",
            "Y:PLAINTEXT",
            "does not say what listener X speaks: add X:SASL_SSL, or another protocol",
        ),
        ("listener.security.protocol.map", "PLAINTEXT:SSL", "the one that [bind] kafka makes is plain"),
    ] {
        let error = refused(&format!("{PLAIN}[kafka]\n\"{name}\" = \"{value}\""))
            .replace("= a.jks", "= /etc/chronik/a.jks");
        assert!(error.starts_with("node.toml:4: ") && error.contains(said), "{error}");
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
fn two_names_for_one_thing_must_agree() {
    let tls = "[tls]\ncertificate = \"c.pem\"\nkey = \"c.pem\"\ntrusted = \"t.pem\"\n";
    let listener = "[listeners.X]\nbind = \"127.0.0.1:1\"\nsecurity_protocol = \"SSL\"\nssl_client_auth = \"required\"\n";
    let with = |config: &str| format!("{tls}{listener}[authorization]\n[kafka]\n{config}");
    for same in [
        "\"ssl.keystore.location\" = \"c.pem\"",
        "\"ssl.truststore.location\" = \"/etc/chronik/t.pem\"",
        "\"listener.security.protocol.map\" = \"x:ssl\"",
        "\"listener.name.x.ssl.client.auth\" = \"required\"",
        "\"ssl.client.auth\" = \"none\"",
    ] {
        let config = from_file(&with(same)).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(config.security.listeners["X"].tls.as_ref().unwrap().client_auth, ClientAuth::Required);
    }
    for (other, said) in [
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
        let error = refused(&with(other));
        assert!(error.starts_with("node.toml:11: ") && error.contains(said), "{error}");
    }
}
