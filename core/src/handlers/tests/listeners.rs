//! Tests of behaviour that depends on a client's listener and source address.

use chronik_net::codec::{Request, Response};
use chronik_net::connection::Service;
use chronik_security::client::Protocol;
use chronik_security::tls::{CertificateAuthority, MappingRules};
use futures_lite::future::{block_on, poll_once};
use kafka_protocol::messages::AlterUserScramCredentialsRequest;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::rig::Harness;
use super::*;
use crate::handlers::service::BrokerService;
use crate::handlers::users;
use crate::security::{ListenerSecurityContext, NodeSecurity};

/// Returns security settings whose listener maps only application certificates (`CN=app-*`) to users.
fn security(protocol: Protocol) -> NodeSecurity {
    let mapping = MappingRules::parse("RULE:^CN=app-(.*)$/$1/").unwrap();
    let listener_security =
        Arc::new(ListenerSecurityContext { protocol, mapping, ..ListenerSecurityContext::default() });
    NodeSecurity::new([(LISTENER.to_owned(), listener_security)].into(), None, None)
}

#[test]
fn certificate_identifies_the_client_only_without_sasl() {
    let authority = CertificateAuthority::new("tests", 1).unwrap();
    for (protocol, subject, stays_open, user) in [
        (Protocol::Ssl, "app-billing", true, Some("billing")),
        (Protocol::Ssl, "laptop", false, None),
        (Protocol::SaslSsl, "app-billing", true, None),
        (Protocol::SaslSsl, "laptop", true, None),
    ] {
        let mut harness = Harness::with_security(MetadataFixture::new(), security(protocol));
        let pem = authority.issue_client_certificate(subject, 1).unwrap().certificate_pem;
        let chain = vec![CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()];
        let outcome = BrokerService(harness.context.clone()).secured(&mut harness.connection, Some(chain));
        let principal = harness.connection.client.identity().map(|identity| identity.principal.name());
        assert_eq!((outcome.is_ok(), principal), (stays_open, user), "{protocol:?}, {subject}");
    }
}

#[test]
fn rejects_passwords_sent_unencrypted_over_a_network() {
    let row = ScramCredentialUpsertion::default()
        .with_name(text("alice"))
        .with_mechanism(1)
        .with_iterations(4_096)
        .with_salt(vec![1; 16].into())
        .with_salted_password(vec![2; 32].into());
    for (protocol, client_ip, is_allowed, is_accepted) in [
        (Protocol::SaslPlaintext, "192.0.2.1", false, false),
        (Protocol::Plaintext, "::ffff:192.0.2.1", false, false),
        (Protocol::SaslPlaintext, "192.0.2.1", true, true),
        (Protocol::SaslPlaintext, "::ffff:127.0.0.1", false, true),
        (Protocol::SaslSsl, "192.0.2.1", false, true),
    ] {
        let mut security = security(protocol);
        security.sets_users_without_tls = is_allowed;
        let harness = Harness::with_security(MetadataFixture::new(), security);
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![row.clone()]);
        let request = Request::AlterUserScramCredentials(request);
        let response = block_on(poll_once(users::handle(
            &harness.context,
            LISTENER,
            client_ip.parse().unwrap(),
            request,
        )));
        let is_rejected = matches!(response, Some(Some(Response::AlterUserScramCredentials(all))) if all.results[0].error_code == 44);
        let has_sent_request = harness.context.router.pop_inbound().is_some();
        assert_eq!((has_sent_request, is_rejected), (is_accepted, !is_accepted), "{protocol:?}, {client_ip}");
    }
}
