//! Tests with realistic properties files.

use proptest::prelude::*;

use super::*;

const SECRET: &str = "hunter2=\"\\;#";

fn read(text: &str) -> ClientSecurity {
    ClientSecurity::from_properties(text).unwrap_or_else(|error| panic!("{text}\n{error}"))
}

fn rejection(text: &str) -> String {
    match ClientSecurity::from_properties(text) {
        Ok(security) => panic!("{text} was accepted: {security:?}"),
        Err(error) => error.to_string(),
    }
}

fn file(path: &str) -> PemSource {
    PemSource::File(path.into())
}

fn login(mechanism: &str, user: &str, password: &str) -> Option<SaslCredentials> {
    let [mechanism, user, password] = [mechanism, user, password].map(str::to_owned);
    Some(SaslCredentials::Password { mechanism, user, password })
}

#[test]
fn reads_a_kafka_tools_file() {
    let text = "\u{feff}# admin client\r\n\r\nbootstrap.servers = a:9093\r\nsecurity.protocol = SASL_SSL  \r\n\
                sasl.mechanism=SCRAM-SHA-512\r\n\
                sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\\r\n    \
                username=\"admin\" \\\r\n    password=\"hunter2=\\\\\"\\\\\\\\;#\";\r\n\
                ssl.truststore.type=PEM\r\nssl.truststore.location=/etc/my ca.pem \r\nrequest.timeout.ms=5000\r\n";
    let security = read(text);
    assert_eq!(security.protocol, Protocol::SaslSsl);
    assert_eq!(security.trusted, Some(file("/etc/my ca.pem")));
    assert_eq!(security.identity, None);
    assert!(security.verify_host);
    assert_eq!(security.login, login("SCRAM-SHA-512", "admin", SECRET));
}

#[test]
fn reads_a_librdkafka_file() {
    let text = "security.protocol=sasl_ssl\nsasl.mechanisms=PLAIN\nsasl.username=alice\nsasl.password=a b\n\
                ssl.ca.location=ca.pem\nssl.certificate.location=c.pem\nssl.key.location=k.pem\n\
                ssl.endpoint.identification.algorithm=none\n";
    let expected = ClientSecurity {
        protocol: Protocol::SaslSsl,
        trusted: Some(file("ca.pem")),
        identity: Some((file("c.pem"), file("k.pem"))),
        verify_host: false,
        login: login("PLAIN", "alice", "a b"),
    };
    assert_eq!(read(text), expected);
    let pairs =
        text.lines().filter_map(|line| line.split_once('=')).map(|(k, v)| (k.to_owned(), v.to_owned()));
    assert_eq!(ClientSecurity::from_pairs(pairs), Ok(expected));
}

#[test]
fn a_client_certificate_in_one_file_or_in_the_properties() {
    let security = read("security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location=both\n");
    assert_eq!(security.identity, Some((file("both"), file("both"))));
    assert_eq!(security.trusted, None);

    let text = "security.protocol=SSL\n\
                ssl.keystore.certificate.chain=-----BEGIN CERTIFICATE----- \\\n  AAAA \\\n  -----END CERTIFICATE-----\n\
                ssl.keystore.key=-----BEGIN PRIVATE KEY-----\\nBBBB\\n-----END PRIVATE KEY-----\n\
                ssl.truststore.certificates=-----BEGIN CERTIFICATE-----\\n\\\nCCCC\\n\\\n-----END CERTIFICATE-----\\n\n\
                ssl.endpoint.identification.algorithm=\n";
    let security = read(text);
    let pem = |label: &str, body: &str| {
        PemSource::Text(format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n"))
    };
    assert_eq!(security.identity, Some((pem("CERTIFICATE", "AAAA"), pem("PRIVATE KEY", "BBBB"))));
    assert_eq!(security.trusted, Some(pem("CERTIFICATE", "CCCC")));
    assert!(!security.verify_host);
    assert!(!format!("{security:?}").contains("BBBB"));
}

#[test]
fn plaintext_needs_no_security_settings() {
    assert_eq!(read(""), ClientSecurity::default());
    assert_eq!(read("client.id=x\nssl.endpoint.identification.algorithm=\n"), ClientSecurity::default());
    // After a switch back to plaintext, the other settings may stay.
    let text = "security.protocol=PLAINTEXT\nssl.truststore.location=a.jks\nsasl.mechanism=GSSAPI\n";
    assert_eq!(read(text), ClientSecurity::default());
}

#[test]
fn errors_name_the_problem_and_a_fix() {
    let sasl = "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-256\n";
    for (text, problem, remedy) in [
        ("security.protocol=TLS", "line 1: security.protocol", "SASL_SSL"),
        ("\nssl.truststore.locaton=x", "line 2: ssl.truststore.locaton", "ssl.truststore.location"),
        ("sasl.jaas.config=x", "without security.protocol", "SASL_SSL"),
        ("ssl.ca.location=x", "without security.protocol", "security.protocol=SSL"),
        (sasl, "no username", "ScramLoginModule"),
        (&format!("{sasl}sasl.username=a"), "no password", "ScramLoginModule"),
        (
            &format!("{sasl}sasl.jaas.config=a.B required username=\"a\"\npassword=\"b\";"),
            "line 3: ",
            "one line",
        ),
        (
            "security.protocol=SASL_SSL\nsasl.jaas.config=a.PlainLoginModule required username=a password=b tokenauth=true;",
            "delegation token",
            "SCRAM-SHA-512",
        ),
        (
            "security.protocol=SASL_SSL\nsasl.mechanism=GSSAPI",
            "line 2: sasl.mechanism: Kerberos is not supported",
            "SCRAM",
        ),
        (
            "security.protocol=SASL_SSL\nsasl.jaas.config=a.ScramLoginModule required;",
            "missing",
            "SCRAM-SHA-512",
        ),
        ("security.protocol=SSL\nssl.key.location=k", "no certificate", "ssl.certificate.location"),
        ("security.protocol=SSL\nssl.certificate.location=k", "no key", "ssl.key.location"),
        ("security.protocol=SASL_SSL\nsasl.mechanism=AWS_MSK_IAM", "AWS IAM is not supported", "SCRAM"),
        ("security.protocol=SSL\nssl.endpoint.identification.algorithm=ldap", "line 2", "https"),
        (
            "security.protocol=SSL\nenable.ssl.certificate.verification=false",
            "anybody",
            "ssl.truststore.location",
        ),
        ("security.protocol=SSL\nssl.crl.location=x", "revoked", "as files"),
        ("security.protocol=SSL\nconfig.providers=env", "elsewhere", "write the values"),
    ] {
        let rejection = rejection(text);
        assert!(rejection.contains(problem) && rejection.contains(remedy), "{text}\n{rejection}");
    }
}

#[test]
fn bearer_token_is_read_from_a_file() {
    let Ok(mut file) = tempfile::NamedTempFile::new() else { panic!("no file") };
    let text = |file: &str| {
        format!(
            "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\n\
             sasl.login.callback.handler.class=org.apache.kafka.OAuthBearerLoginCallbackHandler\n\
             sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required ;\n\
             sasl.oauthbearer.token.endpoint.url={file}\n"
        )
    };
    let url = format!("file://{}", file.path().display());
    assert!(rejection(&text(&url)).contains("does not contain exactly one token"));
    assert!(std::io::Write::write_all(&mut file, b"abc.def.ghi\n").is_ok());
    let security = read(&text(&url));
    assert_eq!(security.login, Some(SaslCredentials::Bearer { token: "abc.def.ghi".to_owned() }));
    assert!(!format!("{security:?}").contains("abc"));
    assert!(rejection(&text("https://login.example/token")).contains("has no client id"));
    assert!(rejection(&text("file:///no/such/file")).contains("cannot be read"));
    assert!(rejection(&text("")).contains("no token"));
}

#[test]
fn secrets_are_redacted_in_debug_output_and_errors() {
    let security = read(
        "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.username=alice\nsasl.password=hunter2\n",
    );
    let debug_output = format!("{security:?} {security:#?}");
    assert!(
        debug_output.contains("alice")
            && debug_output.contains("[hidden]")
            && !debug_output.contains("hunter2"),
        "{debug_output}"
    );
    // Each of these mistakes has a secret at or near the location of the error.
    for text in [
        "security.protocol=hunter2",
        "security.protocol=SASL_SSL\nsasl.mechanism=hunter2",
        "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.jaas.config=hunter2",
        "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.jaas.config=a.B required password=\"hunter2",
        "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.jaas.config=a.B required password=\"hunter2\";",
        "security.protocol=SSL\nssl.keystore.key=hunter2\nssl.keystore.certificate.chain=hunter2",
        "sasl.passwort=hunter2",
        "sasl.password=hunter2\\u12",
    ] {
        let Err(error) = ClientSecurity::from_properties(text) else { panic!("{text} was accepted") };
        assert!(!format!("{error} {error:?}").contains("hunter2"), "{error}");
    }
}

#[test]
fn protocols_have_kafkas_names() {
    for protocol in Protocol::ALL {
        assert_eq!(Protocol::from_name(protocol.name()), Some(protocol));
        assert_eq!(Protocol::from_name(&protocol.name().to_lowercase()), Some(protocol));
        assert_eq!(protocol.has_sasl(), protocol.name().starts_with("SASL_"));
        assert_eq!(protocol.has_tls(), protocol.name().ends_with("SSL"));
    }
    assert_eq!(Protocol::from_name("TLS"), None);
}

proptest! {
    #[test]
    fn any_text_is_read_or_refused(text in "(security.protocol=(SSL|SASL_SSL)\n|sasl.mechanism=PLAIN\n|\
        sasl.jaas.config=|a.B required |password=\"x\"|;|\\\\|\n|ssl.keystore.key=|-----BEGIN PRIVATE KEY-----|\
        -----END PRIVATE KEY-----|AB=|ä){0,12}") {
        let _ = ClientSecurity::from_properties(&text);
    }
}
