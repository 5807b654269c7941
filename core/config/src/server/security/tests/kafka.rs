//! Tests of Kafka's config names: they are equivalent to the node file's keys, the most specific one wins,
//! and none is silently ignored.

use super::*;

/// The settings of `SECURED_NODE_FILE` that have Kafka config names, written with those names.
const NODE_FILE_WITH_KAFKA_NAMES: &str = r#"
[listeners.CLIENTS]
bind = "0.0.0.0:9093"
advertise = "broker1.example:9093"
[listeners.MACHINES]
bind = "0.0.0.0:9094"
advertise = "broker1.example:9094"
[kafka]
"listener.security.protocol.map" = "CLIENTS:SASL_SSL,MACHINES:SSL,CONTROLLER:PLAINTEXT"
"ssl.keystore.type" = "PEM"
"ssl.keystore.location" = "tls/both.pem"
"ssl.truststore.type" = "PEM"
"ssl.truststore.location" = "tls/ca.pem"
"listener.name.machines.ssl.truststore.location" = "tls/machines.pem"
"ssl.client.auth" = "required"
"ssl.enabled.protocols" = ["TLSv1.3"]
"ssl.principal.mapping.rules" = "RULE:^CN=([^,]*),.*$/$1/L,DEFAULT"
"listener.name.machines.ssl.allow.dn.changes" = true
"sasl.enabled.mechanisms" = "PLAIN"
"listener.name.clients.sasl.enabled.mechanisms" = "SCRAM-SHA-512,OAUTHBEARER"
"connections.max.reauth.ms" = 3600000
"sasl.server.max.receive.size" = 65536
"listener.name.clients.oauthbearer.sasl.oauthbearer.jwks.endpoint.url" = "https://issuer.example/keys"
"sasl.oauthbearer.expected.issuer" = "https://issuer.example"
"sasl.oauthbearer.expected.audience" = "chronik,kafka"
"sasl.oauthbearer.clock.skew.seconds" = 10
"authorizer.class.name" = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
"super.users" = "User:admin;User:CN=node,O=Org,C=DE"
"allow.everyone.if.no.acl.found" = false
"#;

#[test]
fn kafka_names_are_equivalent_to_node_file_keys() {
    let config = from_file(NODE_FILE_WITH_KAFKA_NAMES).unwrap();
    let security = &config.security;
    let clients = &security.listeners["CLIENTS"];
    assert_eq!(
        clients.mechanisms,
        [Mechanism::ScramSha512, Mechanism::OauthBearer],
        "the most specific setting wins"
    );
    assert_eq!(clients.reauthenticate_ms, 3_600_000);
    let tls = clients.tls.as_ref().unwrap();
    let keystore_path = PathBuf::from("/etc/chronik/tls/both.pem");
    assert_eq!((&tls.files.certificate, &tls.files.key), (&keystore_path, &keystore_path));
    assert_eq!(tls.client_auth, ClientAuth::None, "the node-wide setting does not apply to SASL listeners");
    assert_eq!((tls.versions.as_slice(), tls.allow_dn_changes), (&[TlsVersion::Tls13][..], false));
    let machines = security.listeners["MACHINES"].tls.as_ref().unwrap();
    assert_eq!((machines.client_auth, machines.allow_dn_changes), (ClientAuth::Required, true));
    assert_eq!(machines.files.trusted, Some(PathBuf::from("/etc/chronik/tls/machines.pem")));
    let bearer = security.bearer.as_ref().unwrap();
    assert_eq!((bearer.jwks.as_str(), bearer.clock_skew_s), ("https://issuer.example/keys", 10));
    let authorization = security.authorization.as_ref().unwrap();
    assert_eq!(authorization.rules.super_users, ["User:admin", "User:CN=node,O=Org,C=DE"]);
}

#[test]
fn reauthentication_time_can_be_set_per_listener_or_mechanism() {
    let reauthenticate_ms_with = |extra_lines: &str| {
        let text = format!("{NODE_FILE_WITH_KAFKA_NAMES}{extra_lines}")
            .replace("\"SCRAM-SHA-512,OAUTHBEARER\"", "\"SCRAM-SHA-512\"");
        security(&text).listeners["CLIENTS"].reauthenticate_ms
    };
    assert_eq!(reauthenticate_ms_with("\"listener.name.clients.connections.max.reauth.ms\" = 2"), 2);
    assert_eq!(
        reauthenticate_ms_with("\"listener.name.clients.scram-sha-512.connections.max.reauth.ms\" = 3"),
        3
    );
    let extra_lines = "\"listener.name.clients.oauthbearer.connections.max.reauth.ms\" = 3";
    let error = from_file(&format!("{NODE_FILE_WITH_KAFKA_NAMES}{extra_lines}")).unwrap_err().to_string();
    assert!(
        error.contains("all mechanisms of a listener must have the same connections.max.reauth.ms"),
        "{error}"
    );
}

#[test]
fn describe_configs_reports_node_file_keys_under_kafka_names() {
    let config = from_file(SECURED_NODE_FILE).unwrap();
    for (name, value) in [
        ("listener.security.protocol.map", "CLIENTS:SASL_SSL,MACHINES:SSL"),
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.location", "/etc/chronik/tls/node.pem"),
        ("ssl.truststore.location", "/etc/chronik/tls/ca.pem"),
        ("sasl.enabled.mechanisms", "SCRAM-SHA-512,OAUTHBEARER"),
        ("sasl.oauthbearer.expected.audience", "chronik,kafka"),
        ("security.inter.broker.protocol", "SSL"),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ] {
        assert_eq!(config.kafka.get(name).map(String::as_str), Some(value), "{name}");
    }
    assert_eq!(
        config.kafka.get("ssl.client.auth"),
        None,
        "no value is reported when the listeners have different values"
    );
    assert!(
        !config.kafka.contains_key("super.users"),
        "Kafka does not report super.users in DescribeConfigs"
    );
    let kafka_configs = from_file(NODE_FILE_WITH_KAFKA_NAMES).unwrap().kafka;
    assert_eq!(kafka_configs["sasl.server.max.receive.size"], "65536");
    assert_eq!(kafka_configs["ssl.client.auth"], "required");
    assert_eq!(
        kafka_configs["ssl.keystore.location"], "tls/both.pem",
        "the path is reported as it was written"
    );
}

#[test]
fn security_configs_cannot_be_changed_dynamically() {
    use crate::broker::check_dynamic;
    use crate::definition::Support;
    use crate::tables::broker_configs;
    let is_security_config = |name: &str| {
        ["ssl.", "sasl.", "authorizer.", "security."].iter().any(|prefix| name.starts_with(prefix))
            || ["connections.max.reauth.ms", "listener.security.protocol.map", "principal.builder.class"]
                .contains(&name)
    };
    let mut honoured = 0;
    for config in broker_configs().iter().filter(|config| is_security_config(config.name)) {
        honoured += usize::from(config.support == Support::Honoured);
        for for_all in [true, false] {
            let changed = check_dynamic(config.name, "PEM", for_all);
            assert!(changed.is_err(), "{}", config.name);
        }
    }
    assert_eq!(honoured, 23);
}
