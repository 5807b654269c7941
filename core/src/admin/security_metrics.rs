//! The `/metrics` series for security: certificates, authentication and authorization.

use std::collections::BTreeSet;

use chronik_net::rt::clock;
use chronik_security::quota::{Filter, QuotaKey};

use super::access::EndpointSecurity;
use super::collector::{Families, Labels};
use super::prometheus::label;
use super::{NodeView, certificates};
use crate::metrics::limits::Limit;
use crate::metrics::security::Outcomes;

/// Adds all security series.
pub(super) fn security(families: &mut Families, endpoint_security: &EndpointSecurity, view: &NodeView) {
    certificates(families, endpoint_security);
    connections_and_logins(families, endpoint_security);
    let counts = &endpoint_security.security.audit.counts;
    families
        .counter("chronik_acl_refusals_total", "Operations that ACLs did not allow, by outcome.")
        .set(label("outcome", "refused"), counts.refused.get())
        .set(label("outcome", "let_through"), counts.let_through.get());
    families.counter(
        "chronik_limit_hits_total",
        "Requests rejected and entries evicted because an internal limit was reached, by limit.",
    );
    for limit in Limit::ALL.iter().copied() {
        let shard_hits: u64 = view.metrics.iter().map(|metrics| metrics.limits.get(limit)).sum();
        families.set(label("limit", limit.label()), shard_hits + counts.limits.get(limit));
    }
    let snapshot = view.snapshot.load();
    let state = &snapshot.security;
    let users: BTreeSet<&str> = state.credentials.keys().map(|key| key.user.as_str()).collect();
    families.gauge("chronik_users", "Users of the cluster that have a password.").set(vec![], users.len());
    families.gauge("chronik_acls", "ACL bindings in the cluster.").set(vec![], state.acls.len());
    let quotas = state.quotas.describe(&Filter::default()).len();
    families.gauge("chronik_quotas", "Users, clients and addresses that have quotas.").set(vec![], quotas);
    families.counter("chronik_throttled_seconds_total", "Time for which clients were throttled, by quota.");
    for quota in QuotaKey::ALL {
        let wait_ms: u64 = view.metrics.iter().map(|metrics| metrics.throttled_ms(quota)).sum();
        families.set_float(label("quota", quota.name()), wait_ms as f64 / 1e3);
    }
}

fn certificates(families: &mut Families, endpoint_security: &EndpointSecurity) {
    families.gauge(
        "chronik_certificate_remaining_seconds",
        "Time until the certificate expires, by where it is used. A negative value means that it has \
         expired and is rejected.",
    );
    for certificate in certificates::in_use(endpoint_security) {
        let remaining_s = certificate.expires_at_s.saturating_sub(clock::wall_ms() / 1_000);
        families.set(label("place", certificate.usage), remaining_s);
    }
}

fn connections_and_logins(families: &mut Families, endpoint_security: &EndpointSecurity) {
    let counts = &endpoint_security.security.audit.counts;
    families.gauge(
        "chronik_listener_connections",
        "Open Kafka connections, by listener and whether they use TLS.",
    );
    for (name, listener) in counts.listeners() {
        for (secured, count) in [("false", &listener.plain), ("true", &listener.secured)] {
            families.set([label("listener", name), label("secured", secured)].concat(), count.get());
        }
    }
    families.counter("chronik_tls_handshakes_total", "TLS handshakes with clients, by endpoint and outcome.");
    for (name, listener) in counts.listeners() {
        if endpoint_security
            .security
            .listener_security(name)
            .is_some_and(|listener_security| listener_security.identity.is_some())
        {
            outcomes(families, &label("place", format!("listener {name}")), &listener.handshakes);
        }
    }
    if endpoint_security.identity.is_some() {
        outcomes(families, &label("place", "admin"), &counts.admin);
    }
    families.counter(
        "chronik_logins_total",
        "Authentication attempts, by mechanism and outcome. The mechanism HTTP counts attempts on the admin \
         endpoint. The mechanism 'none' counts clients that did not request a supported mechanism.",
    );
    for (mechanism, authentications) in counts.authentications() {
        outcomes(families, &label("mechanism", mechanism), authentications);
    }
}

fn outcomes(families: &mut Families, labels: &Labels, outcomes: &Outcomes) {
    for (outcome, count) in [("succeeded", &outcomes.succeeded), ("failed", &outcomes.failed)] {
        families.set([labels.clone(), label("outcome", outcome)].concat(), count.get());
    }
}
