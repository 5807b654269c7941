//! Tests the client against nodes that require TLS or SASL, and its error messages when it is rejected.

pub(crate) mod node;
mod view;

use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use chronik_net_client::Error;
use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::client::{Client, Deadline};
use chronik_net_codec::ApiKey;
use chronik_security::client::Protocol;
use chronik_security::sasl::Mechanism;
use chronik_security::tls::{CertificateAuthority, ClientAuth};
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};

use self::node::{Node, SecurityRequirements, USER, encoded};

const SCRAM: &str = "sasl.mechanism=SCRAM-SHA-512\nsasl.username=admin\nsasl.password=hunter2\n";

fn metadata(api: ApiKey, version: i16, _: &mut Bytes) -> BytesMut {
    assert_eq!(api, ApiKey::Metadata);
    encoded(&MetadataResponse::default(), version)
}

fn start(protocol: Protocol) -> Node {
    Node::start(SecurityRequirements::new(protocol), metadata)
}

fn client(node: &Node, properties: &str) -> Client {
    match ConnectionSettings::from_properties(&node.address, properties) {
        Ok(access) => Client::new(&access),
        Err(failure) => panic!("{failure}\n{properties}"),
    }
}

fn send(client: &mut Client) -> Result<MetadataResponse, Error> {
    client.send(ApiKey::Metadata, &MetadataRequest::default())
}

/// Returns the reason why the node rejects this client. Checks that it is one line, begins with the address,
/// and omits the password.
fn rejection(node: &Node, properties: &str) -> String {
    let Err(failure) = send(&mut client(node, properties)) else {
        panic!("unexpectedly accepted with {properties}")
    };
    assert!(matches!(failure, Error::Refused(_)), "{failure:?}");
    let text = failure.to_string();
    let reason = text.strip_prefix(&format!("{}: ", node.address)).unwrap_or_else(|| panic!("{text}"));
    assert!(!reason.contains('\n') && !reason.contains(USER.1), "{reason}");
    reason.to_owned()
}

#[test]
fn client_connects_with_every_security_protocol() {
    for protocol in [Protocol::Plaintext, Protocol::Ssl, Protocol::SaslPlaintext, Protocol::SaslSsl] {
        let node = start(protocol);
        let truststore_property = if protocol.has_tls() { node.truststore_property() } else { String::new() };
        let login = if protocol.has_sasl() { SCRAM } else { "" };
        let mut client =
            client(&node, &format!("security.protocol={}\n{truststore_property}{login}", protocol.name()));
        assert!(send(&mut client).is_ok() && send(&mut client).is_ok(), "{protocol:?}");
        assert_eq!(node.connections.load(Ordering::Relaxed), 1);
    }
}

#[test]
fn authentication_errors_name_the_mechanism() {
    let node = start(Protocol::SaslSsl);
    let login = |mechanism: &str, password: &str| {
        let login = format!("sasl.mechanism={mechanism}\nsasl.username=admin\nsasl.password={password}\n");
        rejection(&node, &format!("security.protocol=SASL_SSL\n{}{login}", node.truststore_property()))
    };
    let password_reason = login("SCRAM-SHA-512", "hunter3");
    assert_eq!(node.connections.load(Ordering::Relaxed), 1, "a wrong password is not retried");
    assert!(
        password_reason.starts_with("SCRAM-SHA-512 authentication failed for user 'admin': "),
        "{password_reason}"
    );
    let mechanism_reason = login("SCRAM-SHA-256", "hunter2");
    assert!(
        mechanism_reason.contains("does not support SCRAM-SHA-256")
            && mechanism_reason.contains("(SCRAM-SHA-512)"),
        "{mechanism_reason}"
    );
    let no_sasl_reason = rejection(&node, &format!("security.protocol=SSL\n{}", node.truststore_property()));
    assert!(
        no_sasl_reason
            .contains("requires SASL authentication with SCRAM-SHA-512: set security.protocol=SASL_SSL"),
        "{no_sasl_reason}"
    );
    let reason = rejection(&start(Protocol::SaslPlaintext), "");
    assert!(reason.contains("set security.protocol=SASL_PLAINTEXT"), "{reason}");
    let ssl_node = start(Protocol::Ssl);
    let reason = rejection(
        &ssl_node,
        &format!("security.protocol=SASL_SSL\n{}{SCRAM}", ssl_node.truststore_property()),
    );
    assert!(reason.contains("does not use SASL"), "{reason}");
}

#[test]
fn tls_mismatch_is_diagnosed() {
    let (secured, plain) = (start(Protocol::SaslSsl), start(Protocol::Plaintext));
    let tls = rejection(&secured, "");
    assert!(tls.starts_with("the listener uses TLS, but this client uses plaintext"), "{tls}");
    let text =
        rejection(&plain, &format!("security.protocol=SASL_SSL\n{}{SCRAM}", secured.truststore_property()));
    assert!(text.starts_with("the listener uses plaintext, but this client uses TLS"), "{text}");
}

#[test]
fn certificate_errors_are_explained() {
    let (node, other_authority) = (start(Protocol::Ssl), CertificateAuthority::new("Other CA", 10).unwrap());
    let ssl = |authority: &CertificateAuthority| {
        let pem = authority.certificate_pem().replace('\n', "\\n");
        format!("security.protocol=SSL\nssl.truststore.certificates={pem}\n")
    };
    let unknown = rejection(&node, &ssl(&other_authority));
    assert!(unknown.starts_with("the node's certificate is not trusted: ssl.truststore."), "{unknown}");

    let mut other = Node { address: node.address.replace("localhost", "127.0.0.1"), ..node };
    let host = rejection(&other, &ssl(&other.authority));
    assert!(host.starts_with("the node's certificate is for another host (localhost): "), "{host}");
    let no_host_check_properties =
        format!("{}ssl.endpoint.identification.algorithm=\n", ssl(&other.authority));
    assert!(send(&mut client(&other, &no_host_check_properties)).is_ok());

    other = Node::start(
        SecurityRequirements {
            client_auth: ClientAuth::Required,
            ..SecurityRequirements::new(Protocol::Ssl)
        },
        metadata,
    );
    let none = rejection(&other, &ssl(&other.authority));
    assert!(none.starts_with("the listener requires a client certificate"), "{none}");
    let identity = |authority: &CertificateAuthority| {
        let issued = authority.issue_client_certificate("alice", 5).unwrap();
        let [certificate, key] = [issued.certificate_pem, issued.key_pem].map(|pem| pem.replace('\n', "\\n"));
        format!("ssl.keystore.certificate.chain={certificate}\nssl.keystore.key={key}\n")
    };
    let wrong = rejection(&other, &format!("{}{}", ssl(&other.authority), identity(&other_authority)));
    assert!(wrong.starts_with("the node rejected the client certificate"), "{wrong}");
    let valid_properties = format!("{}{}", ssl(&other.authority), identity(&other.authority));
    assert!(send(&mut client(&other, &valid_properties)).is_ok());
}

#[test]
fn expiring_session_is_renewed_on_the_same_connection() {
    let requirements = SecurityRequirements {
        reauthenticate_ms: 1_300,
        ..SecurityRequirements::new(Protocol::SaslPlaintext)
    };
    let node =
        Node::start(SecurityRequirements { mechanism: Mechanism::ScramSha256, ..requirements }, metadata);
    let login = SCRAM.replace("512", "256");
    let mut client = client(&node, &format!("security.protocol=SASL_PLAINTEXT\n{login}"));
    // The second pause is longer than the session lifetime.
    for pause_ms in [0, 1_150, 1_400] {
        sleep(Duration::from_millis(pause_ms));
        assert!(send(&mut client).is_ok());
    }
    assert_eq!(node.connections.load(Ordering::Relaxed), 1);
}

#[test]
fn closed_port_is_unreachable_rather_than_refused() {
    let failure = send(&mut Client::new(&ConnectionSettings::plaintext("127.0.0.1:1"))).unwrap_err();
    assert!(matches!(failure, Error::Unreachable(_)), "{failure:?}");
}

#[test]
fn a_short_timeout_shortens_no_request() {
    for timeout_secs in [0, 1, 5, 600, u64::MAX] {
        let (access, _) = super::start_timeout(ConnectionSettings::plaintext("127.0.0.1:1"), timeout_secs);
        assert_eq!(access.request_deadline().request_timeout_ms(30_000), 30_000, "{timeout_secs}");
    }
}

#[test]
fn a_silent_node_is_unreachable_shortly_after_the_deadline() {
    let node = Node::start(SecurityRequirements::new(Protocol::Plaintext), |api, version, body| {
        sleep(Duration::from_secs(30));
        metadata(api, version, body)
    });
    let access = ConnectionSettings::plaintext(&node.address).with_deadline(Deadline::after(Duration::ZERO));
    let failure = send(&mut Client::new(&access)).unwrap_err();
    // The node would have responded in the end.
    assert!(matches!(failure, Error::Unreachable(_)), "{failure:?}");
    assert!(access.is_overdue());
    assert_eq!(access.request_deadline().request_timeout_ms(30_000), 2_000);
}
