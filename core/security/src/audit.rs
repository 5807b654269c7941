//! The audit log: lines with the log target `audit` for denials and changes. Denials are rate-limited per
//! principal.
//!
//! Shared by all shards. Names supplied by clients are escaped, so that they cannot be mistaken for another
//! part of the log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

use chronik_core_shard_metrics::limits::Limit;
use chronik_core_shard_metrics::security::SecurityMetrics;
use chronik_net::rt::clock;
use chronik_security::acl::{Operation, Reason, ResourceType};
use chronik_security::principal::Principal;
use chronik_text::terminal::printable;

/// Maximum number of denials logged per principal in [`WINDOW_MS`].
const DENIALS_PER_WINDOW_MAX: u32 = 20;
const WINDOW_MS: u64 = 10_000;
/// Maximum number of principals tracked. When it is reached, all counts are reset.
const PRINCIPALS_MAX: usize = 10_000;

/// The log of denials and changes.
#[derive(Debug, Default)]
pub struct Audit {
    /// Start of the current window and number of denials in it, per principal.
    denials: Mutex<BTreeMap<Principal, (u64, u32)>>,
    /// Counters for all events, whether logged or not.
    pub counts: SecurityMetrics,
}

impl Audit {
    /// Counts a denial for this principal, and returns whether it is within the logging limit.
    pub fn try_acquire_log_permit(&self, who: &Principal) -> bool {
        let now_ms = clock::monotonic_ms();
        let mut denials = self.denials.lock().unwrap_or_else(PoisonError::into_inner);
        if denials.len() >= PRINCIPALS_MAX {
            denials.clear();
        }
        let (window_start_ms, count) = denials.entry(who.clone()).or_insert((now_ms, 0));
        if now_ms >= *window_start_ms + WINDOW_MS {
            if *count > DENIALS_PER_WINDOW_MAX {
                let suppressed_count = *count - DENIALS_PER_WINDOW_MAX;
                tracing::info!(
                    target: "audit",
                    principal = %escaped(who),
                    left_out = suppressed_count,
                    "some denials were not logged because of the audit log rate limit"
                );
            }
            (*window_start_ms, *count) = (now_ms, 0);
        }
        *count = count.saturating_add(1);
        self.counts.limits.hit(Limit::AuditLines, usize::from(*count > DENIALS_PER_WINDOW_MAX), now_ms);
        *count <= DENIALS_PER_WINDOW_MAX
    }

    /// Logs a denied operation.
    pub fn log_denied(
        &self,
        who: &Principal,
        client_address: IpAddr,
        api: &str,
        (operation, resource, name): (Operation, ResourceType, &str),
        reason: &Reason,
        is_enforced: bool,
    ) {
        let outcome = if is_enforced { "refused" } else { "would be refused" };
        tracing::info!(
            target: "audit",
            principal = %escaped(who),
            host = %client_address.to_canonical(),
            api,
            operation = operation.name(),
            resource = resource.name(),
            name,
            reason = %escaped(reason),
            "{outcome}"
        );
    }

    /// Logs a client that was rejected because this node's ACLs may be stale.
    pub fn log_rejected_client(&self, who: &Principal, client_address: IpAddr) {
        self.counts.refused.add(1);
        if self.try_acquire_log_permit(who) {
            let (client_address, reason) = (client_address.to_canonical(), Reason::Outdated);
            tracing::info!(target: "audit", principal = %escaped(who), host = %client_address, %reason, "refused");
        }
    }

    /// Logs a failed authentication.
    pub fn log_failed_authentication(&self, peer: IpAddr, listener: &str, reason: &dyn std::fmt::Display) {
        // All unauthenticated clients share one rate limit.
        if self.try_acquire_log_permit(&Principal::anonymous()) {
            tracing::info!(
                target: "audit",
                host = %peer.to_canonical(),
                listener,
                reason = %escaped(reason),
                "login failed"
            );
        }
    }

    /// Logs a change. Changes are not rate-limited.
    pub fn log_change(&self, who: &Principal, client_address: IpAddr, what: &dyn std::fmt::Display) {
        tracing::info!(
            target: "audit",
            principal = %escaped(who),
            host = %client_address.to_canonical(),
            "{}",
            escaped(what)
        );
    }
}

/// Escapes text for the audit log. `tracing` writes a `%` field verbatim, so a line break in a principal or
/// an ACL could forge a log line.
fn escaped(text: &dyn std::fmt::Display) -> String {
    printable(&text.to_string()).into_owned()
}
