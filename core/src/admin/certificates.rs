//! Expiry dates of the node's certificates, and warnings ahead of expiry.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::protection::Protection;

const DAY_S: i64 = 24 * 60 * 60;

/// A certificate that expires within this many seconds causes a warning. The period is long enough for an
/// operator who is away for a week.
const SOON_S: i64 = 14 * DAY_S;

/// A certificate in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Certificate {
    /// Where the certificate is used: `listener NAME`, `links` (peer connections) or `admin`.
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
    let admin = protection.identity.iter();
    let admin = admin.map(|identity| certificate("admin".into(), identity.load().expires_at_s));
    listeners.chain(links).chain(admin).collect()
}

/// Returns one warning per certificate that expires soon, even if it is used in several places.
pub(super) fn warnings(certificates: &[Certificate], now_s: i64) -> Vec<String> {
    let mut by_end: BTreeMap<i64, Vec<&str>> = BTreeMap::new();
    for Certificate { place, expires_at_s } in certificates {
        by_end.entry(*expires_at_s).or_default().push(place);
    }
    by_end.iter().filter_map(|(end_s, places)| warning(&places.join(", "), *end_s, now_s)).collect()
}

/// Returns the warning for a certificate with this expiry time, or `None` if it does not expire soon.
#[must_use]
pub fn warning(place: &str, expires_at_s: i64, now_s: i64) -> Option<String> {
    let left_s = expires_at_s.saturating_sub(now_s);
    let end = match left_s {
        ..=0 => "has expired and is rejected".to_owned(),
        1..DAY_S => "expires within a day".to_owned(),
        DAY_S..SOON_S => format!("expires in {} days", left_s / DAY_S),
        _ => return None,
    };
    Some(format!(
        "the certificate for {place} {end}; replace its files, which are reloaded without a restart"
    ))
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
    fn warns_from_two_weeks_before_expiry_onwards() {
        let told = |left_s| warning("links", 1_000 + left_s, 1_000);
        assert_eq!(told(SOON_S), None);
        let text = told(SOON_S - 1).unwrap();
        assert!(
            text.starts_with("the certificate for links expires in 13 days; replace its files"),
            "{text}"
        );
        assert!(told(DAY_S - 1).unwrap().contains("expires within a day"));
        assert!(told(0).unwrap().contains("has expired") && told(-DAY_S).unwrap().contains("has expired"));
    }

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
