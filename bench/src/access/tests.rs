//! Tests of which security settings are accepted. Other settings must be rejected before the run, with an
//! error that names the setting.

use clap::Parser;

use super::*;

const SCRAM: &str = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanisms=SCRAM-SHA-512 -X sasl.username=alice \
                     -X sasl.password=pencil";
const PLAIN: &str = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanisms=PLAIN -X sasl.username=alice \
                     -X sasl.password=pencil";

fn access(line: &str) -> Result<Access> {
    let line = format!("chronik-bench {line}");
    Access::from_options(&Options::try_parse_from(line.split_whitespace()).unwrap())
}

#[track_caller]
fn rejection(line: &str) -> String {
    let text = format!("{:#}", access(line).unwrap_err());
    assert!(!text.contains('\n') && !text.contains("pencil"), "{text}");
    text
}

#[test]
fn native_client_takes_credentials_from_the_flags() {
    let access = access(&format!("--client native {SCRAM}")).unwrap();
    assert!(access.is_secured() && access.tls().is_none() && access.properties().is_empty());
    let Some(SaslCredentials::Password { mechanism, user, password }) = access.credentials() else {
        panic!("no credentials were configured")
    };
    assert_eq!((&**mechanism, &**user, &**password), ("SCRAM-SHA-512", "alice", "pencil"));
    assert!(!format!("{access:?}").contains("pencil"));
}

#[test]
fn no_security_is_configured_by_default() {
    for line in ["", "--client native", "-m connections"] {
        let access = access(line).unwrap();
        assert!(!access.is_secured() && access.properties().is_empty());
    }
}

#[test]
fn librdkafka_gets_its_settings_and_no_tls() {
    let found = access(&format!("{PLAIN} -X socket.nagle.disable=true")).unwrap();
    let value =
        |key: &str| found.properties().iter().find(|(name, _)| name == key).map(|(_, value)| &**value);
    assert_eq!(value("socket.nagle.disable"), Some("true"));
    assert_eq!(
        (value("sasl.password"), value("security.protocol")),
        (Some("pencil"), Some("SASL_PLAINTEXT"))
    );
    assert!(!found.is_secured());
    for line in ["-X security.protocol=SSL", SCRAM] {
        assert!(
            rejection(line).ends_with("this build of librdkafka has no TLS support: use --client native")
        );
    }
}

#[test]
fn unknown_settings_are_rejected_by_name() {
    let unknown_key_error = rejection("--client native -X security.protocol=SSL -X ssl.ca.locaton=pencil");
    assert_eq!(unknown_key_error, "-X ssl.ca.locaton is not known; the nearest known key is ssl.ca.location");
    assert!(rejection("-X sasl.pasword=pencil").contains("sasl.pasword"));
    assert!(rejection("--client native -X linger.ms=5").contains("-X linger.ms"));
    let verification_error =
        rejection("--client native -X security.protocol=SSL -X enable.ssl.certificate.verification=false");
    assert!(verification_error.contains("enable.ssl.certificate.verification"), "{verification_error}");
}

#[test]
fn flags_override_the_file_and_file_errors_name_the_line() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("client.properties");
    let file = format!("--client native --command-config {}", path.display());
    let text = "bootstrap.servers=a:1,b:2\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n\
                sasl.username=alice\nsasl.password=old\\";
    std::fs::write(&path, text).unwrap();
    assert_eq!(bootstrap_servers(&path).unwrap().as_deref(), Some("a:1,b:2"));
    let found = access(&format!("{file} -X sasl.password=pen\\cil:1")).unwrap();
    let Some(SaslCredentials::Password { user, password, .. }) = found.credentials() else {
        panic!("no credentials were configured")
    };
    assert_eq!((&**user, &**password), ("alice", "pen\\cil:1"));

    assert!(rejection(&format!("{file} -X sasl.mechanism=GSSAPI")).starts_with("-X "));
    std::fs::write(&path, "security.protocol=SSL\nssl.ca.locaton=ca.pem\n").unwrap();
    assert!(rejection(&file).contains("client.properties: line 2: ssl.ca.locaton"));
    assert!(rejection("--command-config /nowhere/file").contains("/nowhere/file"));
}
