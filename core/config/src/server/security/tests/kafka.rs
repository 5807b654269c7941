//! Tests of Kafka's config names: they are equivalent to the node file's keys, the most specific one wins,
//! and none is silently ignored.

use super::*;

/// The settings of `SECURED` that have Kafka config names, written with those names.
const BY_KAFKAS_NAMES: &str = r#"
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
    let config = from_file(BY_KAFKAS_NAMES).unwrap();
    let security = &config.security;
    let clients = &security.listeners["CLIENTS"];
    assert_eq!(
        clients.mechanisms,
        [Mechanism::ScramSha512, Mechanism::OauthBearer],
        "the most specific setting wins"
    );
    assert_eq!(clients.reauthenticate_ms, 3_600_000);
    let tls = clients.tls.as_ref().unwrap();
    let both = PathBuf::from("/etc/chronik/tls/both.pem");
    assert_eq!((&tls.files.certificate, &tls.files.key), (&both, &both));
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
    let time = |more: &str| {
        let text =
            format!("{BY_KAFKAS_NAMES}{more}").replace("\"SCRAM-SHA-512,OAUTHBEARER\"", "\"SCRAM-SHA-512\"");
        security(&text).listeners["CLIENTS"].reauthenticate_ms
    };
    assert_eq!(time("\"listener.name.clients.connections.max.reauth.ms\" = 2"), 2);
    assert_eq!(time("\"listener.name.clients.scram-sha-512.connections.max.reauth.ms\" = 3"), 3);
    let more = "\"listener.name.clients.oauthbearer.connections.max.reauth.ms\" = 3";
    let error = from_file(&format!("{BY_KAFKAS_NAMES}{more}")).unwrap_err().to_string();
    assert!(
        error.contains("all mechanisms of a listener must have the same connections.max.reauth.ms"),
        "{error}"
    );
}

#[test]
fn describe_configs_has_kafkas_names_for_the_nodes_own_keys() {
    let config = from_file(SECURED).unwrap();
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
    let by_kafkas_names = from_file(BY_KAFKAS_NAMES).unwrap().kafka;
    assert_eq!(by_kafkas_names["sasl.server.max.receive.size"], "65536");
    assert_eq!(by_kafkas_names["ssl.client.auth"], "required");
    assert_eq!(
        by_kafkas_names["ssl.keystore.location"], "tls/both.pem",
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
