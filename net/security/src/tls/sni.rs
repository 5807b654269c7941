//! Selects the server certificate by the host name that the client requests (SNI). Each resolver belongs to
//! one configuration.
//!
//! The listener's main certificate is used, unless it does not cover the requested host and another
//! certificate does. The host name affects nothing else: the listener trusts the same CAs for all names.

use std::sync::Arc;

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::certificate::SubjectAltName;
use super::identity::Identity;

/// Certificates with the hosts that each one covers. The listener's main certificate is first.
#[derive(Debug)]
pub(super) struct SniResolver(Vec<(Vec<String>, Arc<dyn ResolvesServerCert>)>);

impl SniResolver {
    pub(super) fn new(identities: &[Identity]) -> Self {
        let entry = |identity: &Identity| {
            (
                identity.fields.names.iter().map(SubjectAltName::to_string).collect(),
                Arc::clone(&identity.resolver) as _,
            )
        };
        Self(identities.iter().map(entry).collect())
    }
}

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let matching_entry =
            hello.server_name().and_then(|host| self.0.iter().find(|(names, _)| matches_host(names, host)));
        matching_entry.or(self.0.first())?.1.resolve(hello)
    }
}

/// Returns whether one of a certificate's names matches this host.
pub(super) fn matches_host(names: &[String], host: &str) -> bool {
    let host = SubjectAltName::from_host(host);
    let (is_address, host) = (matches!(host, SubjectAltName::Ip(_)), host.to_string());
    names.iter().any(|name| match name.strip_prefix("*.").filter(|_| !is_address) {
        Some(parent) => host.split_once('.').is_some_and(|(label, rest)| !label.is_empty() && rest == parent),
        None => *name == host,
    })
}

#[cfg(test)]
mod tests {
    use super::super::identity::handshake_in_memory;
    use super::super::tests::{Fixture, HOST};
    use super::super::{ClientAuth, Reloader};

    #[test]
    fn a_client_gets_the_certificate_of_the_host_that_it_requests() {
        let fixture = Fixture::new();
        let write = |days| {
            let issued =
                fixture.authority.issue_node_certificate(&["outside.example".to_owned()], days).unwrap();
            fixture.write("outside.pem", &format!("{}{}", issued.key_pem, issued.certificate_pem))
        };
        let mut settings = fixture.settings(ClientAuth::None);
        settings.files.by_name = vec![write(1)];
        let mut reloader = Reloader::new(settings).unwrap();
        let first = reloader.current().load_full();
        for (host, is_accepted) in
            [(HOST, true), ("OUTSIDE.example", true), ("10.0.0.1", true), ("no.example", false)]
        {
            let handshake =
                handshake_in_memory(fixture.client(None), first.config.clone(), host.try_into().unwrap());
            assert_eq!((handshake.is_ok(), first.covers_host(host)), (is_accepted, is_accepted), "{host}");
        }
        write(3);
        assert!(
            reloader.reload_if_changed().unwrap().unwrap().expires_at_s > first.expires_at_s,
            "the earliest expiry is reported"
        );
    }
}
