//! Expiry dates of the node's certificates, and warnings ahead of expiry.

use std::collections::BTreeMap;

use chronik_security::tls::expiry::{DAY_S, warning};
use serde_json::{Value, json};

use super::protection::Protection;

/// A certificate in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Certificate {
    /// Where the certificate is used: `listener NAME`, `links` (peer connections), `admin` or `console`.
    pub(super) place: String,
    /// Expiry time, in seconds since 1970.
    pub(super) expires_at_s: i64,
}

/// Returns the certificates that this node uses for new connections.
pub(super) fn in_use(protection: &Protection) -> Vec<Certificate> {
    let certificate = |place: String, expires_at_s| Certificate { place, expires_at_s };
    let gates = protection.security.gates.iter();
    let listeners = gates.filter_map(|(name, gate)| {
        Some(certificate(format!("listener {name}"), gate.identity.as_ref()?.load().expires_at_s))
    });
    let links = protection.links.iter().map(|links| certificate("links".into(), links.load().expires_at_s));
    let http = [("admin", &protection.identity), ("console", &protection.console)].into_iter();
    let http = http.filter_map(|(place, identity)| {
        Some(certificate(place.into(), identity.as_ref()?.load().expires_at_s))
    });
    listeners.chain(links).chain(http).collect()
}

/// Returns one warning per certificate that expires soon, even if it is used in several places.
pub(super) fn warnings(certificates: &[Certificate], now_s: i64) -> Vec<String> {
    let mut by_end: BTreeMap<i64, Vec<&str>> = BTreeMap::new();
    for Certificate { place, expires_at_s } in certificates {
        by_end.entry(*expires_at_s).or_default().push(place);
    }
    by_end.iter().filter_map(|(end_s, places)| warning(&places.join(", "), *end_s, now_s)).collect()
}

/// Returns the certificates as JSON for `/v1/status`.
pub(super) fn json(certificates: &[Certificate], now_s: i64) -> Value {
    let one = |certificate: &Certificate| {
        let end = jiff::Timestamp::from_second(certificate.expires_at_s);
        json!({
            "place": certificate.place,
            "ends": end.map(|end| end.to_string()).ok(),
            "days_left": certificate.expires_at_s.saturating_sub(now_s).div_euclid(DAY_S),
        })
    };
    certificates.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_used_in_several_places_gets_one_warning() {
        let of = |place: &str, expires_at_s| Certificate { place: place.to_owned(), expires_at_s };
        let certificates = [of("listener A", DAY_S * 2), of("links", i64::MAX), of("admin", DAY_S * 2)];
        let told = warnings(&certificates, 0);
        assert_eq!(told.len(), 1);
        assert!(told[0].starts_with("the certificate for listener A, admin expires in 2 days"), "{told:?}");
        let rows = json(&certificates, 0);
        assert_eq!(rows[0], json!({ "place": "listener A", "ends": "1970-01-03T00:00:00Z", "days_left": 2 }));
        assert_eq!(rows[1]["ends"], Value::Null, "the timestamp is out of range");
    }
}
