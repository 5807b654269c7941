//! What is kept of refusals and of changes: log lines of the target `audit`, so many of each principal.
//!
//! Shared by the shards. Names from clients are written as text that cannot be taken for anything else.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

use chronik_net::rt::clock;
use chronik_security::acl::{Operation, Reason, ResourceType};
use chronik_security::principal::Principal;
use chronik_text::terminal::printable;

use crate::metrics::limits::Limit;
use crate::metrics::security::SecurityMetrics;

/// Refusals of one principal that are logged in [`WINDOW_MS`].
const LINES_MAX: u32 = 20;
const WINDOW_MS: u64 = 10_000;
/// Principals that are counted; when there are more, all begin again.
const PRINCIPALS_MAX: usize = 10_000;

/// The log of refusals and changes.
#[derive(Debug, Default)]
pub struct Audit {
    /// Since when, and how many.
    refusals: Mutex<BTreeMap<Principal, (u64, u32)>>,
    /// What is counted of all, logged or not.
    pub counts: SecurityMetrics,
}

impl Audit {
    /// Whether one more refusal of this principal is logged.
    pub fn may_log(&self, who: &Principal) -> bool {
        let now_ms = clock::monotonic_ms();
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        if refusals.len() >= PRINCIPALS_MAX {
            refusals.clear();
        }
        let (since_ms, count) = refusals.entry(who.clone()).or_insert((now_ms, 0));
        if now_ms >= *since_ms + WINDOW_MS {
            if *count > LINES_MAX {
                let left_out = *count - LINES_MAX;
                tracing::info!(
                    target: "audit",
                    principal = %escaped(who),
                    left_out,
                    "more was refused than is logged"
                );
            }
            (*since_ms, *count) = (now_ms, 0);
        }
        *count = count.saturating_add(1);
        self.counts.limits.hit(Limit::AuditLines, usize::from(*count > LINES_MAX), now_ms);
        *count <= LINES_MAX
    }

    /// Something was not allowed.
    pub fn refused(
        &self,
        who: &Principal,
        from: IpAddr,
        api: &str,
        (operation, resource, name): (Operation, ResourceType, &str),
        reason: &Reason,
        is_enforced: bool,
    ) {
        let outcome = if is_enforced { "refused" } else { "would be refused" };
        tracing::info!(
            target: "audit",
            principal = %escaped(who),
            host = %from.to_canonical(),
            api,
            operation = operation.name(),
            resource = resource.name(),
            name,
            reason = %escaped(reason),
            "{outcome}"
        );
    }

    /// A client was turned away, whatever it wanted.
    pub fn turned_away(&self, who: &Principal, from: IpAddr) {
        self.counts.refused.add(1);
        if self.may_log(who) {
            let (from, reason) = (from.to_canonical(), Reason::Outdated);
            tracing::info!(target: "audit", principal = %escaped(who), host = %from, %reason, "refused");
        }
    }

    /// A client did not get in.
    pub fn failed_login(&self, peer: IpAddr, listener: &str, why: &dyn std::fmt::Display) {
        // All strangers share one count.
        if self.may_log(&Principal::anonymous()) {
            tracing::info!(
                target: "audit",
                host = %peer.to_canonical(),
                listener,
                reason = %escaped(why),
                "login failed"
            );
        }
    }

    /// Somebody has changed something: always logged.
    pub fn changed(&self, who: &Principal, from: IpAddr, what: &dyn std::fmt::Display) {
        tracing::info!(
            target: "audit",
            principal = %escaped(who),
            host = %from.to_canonical(),
            "{}",
            escaped(what)
        );
    }
}

/// The log writes a `%` field as it is, so a line break in a principal or an ACL would begin a forged line.
fn escaped(text: &dyn std::fmt::Display) -> String {
    printable(&text.to_string()).into_owned()
}
