//! Expiry dates of the node's certificates, and warnings ahead of expiry.

use std::collections::BTreeMap;

use chronik_security::tls::expiry::{DAY_S, warning};
use serde_json::{Value, json};

use super::access::EndpointSecurity;

/// A certificate in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Certificate {
    /// Where the certificate is used: `listener NAME`, `peer_tls` (peer connections), `admin`, `console` or
    /// `registry`.
    pub(super) usage: String,
    /// Expiry time, in seconds since 1970.
    pub(super) expires_at_s: i64,
}

/// Returns the certificates that this node uses for new connections.
pub(super) fn in_use(endpoint_security: &EndpointSecurity) -> Vec<Certificate> {
    let certificate = |location: String, expires_at_s| Certificate { usage: location, expires_at_s };
    let listener_contexts = endpoint_security.security.gates.iter();
    let listeners = listener_contexts.filter_map(|(name, listener_security)| {
        Some(certificate(
            format!("listener {name}"),
            listener_security.identity.as_ref()?.load().expires_at_s,
        ))
    });
    let peer_tls = endpoint_security
        .peer_identity
        .iter()
        .map(|peer_tls| certificate("links".into(), peer_tls.load().expires_at_s));
    let admin = endpoint_security.identity.clone().map(|identity| ("admin", identity));
    let http = admin.iter().chain(&endpoint_security.other_identities);
    let http = http.map(|(location, identity)| certificate((*location).into(), identity.load().expires_at_s));
    listeners.chain(peer_tls).chain(http).collect()
}

/// Returns one warning per certificate that expires soon, even if it is used in several places.
pub(super) fn warnings(certificates: &[Certificate], now_s: i64) -> Vec<String> {
    let mut by_expiry: BTreeMap<i64, Vec<&str>> = BTreeMap::new();
    for Certificate { usage: location, expires_at_s } in certificates {
        by_expiry.entry(*expires_at_s).or_default().push(location);
    }
    by_expiry
        .iter()
        .filter_map(|(expiry_s, locations)| warning(&locations.join(", "), *expiry_s, now_s))
        .collect()
}

/// Returns the certificates as JSON for `/v1/status`.
pub(super) fn json(certificates: &[Certificate], now_s: i64) -> Value {
    let to_json = |certificate: &Certificate| {
        let expires_at = jiff::Timestamp::from_second(certificate.expires_at_s);
        json!({
            "place": certificate.usage,
            "ends": expires_at.map(|expires_at| expires_at.to_string()).ok(),
            "days_left": certificate.expires_at_s.saturating_sub(now_s).div_euclid(DAY_S),
        })
    };
    certificates.iter().map(to_json).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_used_in_several_places_gets_one_warning() {
        let certificate =
            |location: &str, expires_at_s| Certificate { usage: location.to_owned(), expires_at_s };
        let certificates = [
            certificate("listener A", DAY_S * 2),
            certificate("links", i64::MAX),
            certificate("admin", DAY_S * 2),
        ];
        let reported = warnings(&certificates, 0);
        assert_eq!(reported.len(), 1);
        assert!(
            reported[0].starts_with("the certificate for listener A, admin expires in 2 days"),
            "{reported:?}"
        );
        let rows = json(&certificates, 0);
        assert_eq!(rows[0], json!({ "place": "listener A", "ends": "1970-01-03T00:00:00Z", "days_left": 2 }));
        assert_eq!(rows[1]["ends"], Value::Null, "the timestamp is out of range");
    }
}
