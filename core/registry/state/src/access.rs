//! Authorizes subjects with the ACLs of topics, because Kafka's ACLs have no resource type for subjects.

use std::collections::BTreeSet;

use chronik_security::acl::Operation;

use crate::State;

/// The permissions of a request's user.
pub trait Permissions {
    /// Returns whether an operation is allowed on a topic, or on the cluster for `None`. A denial is logged.
    fn allows(&self, operation: Operation, topic: Option<&str>) -> bool;

    /// Returns whether DESCRIBE is allowed on a topic, without logging.
    fn sees(&self, topic: &str) -> bool;
}

/// Allows everything.
#[derive(Clone, Copy, Debug)]
pub struct Unrestricted;

impl Permissions for Unrestricted {
    fn allows(&self, _: Operation, _: Option<&str>) -> bool {
        true
    }

    fn sees(&self, _: &str) -> bool {
        true
    }
}

/// Returns the topic whose ACLs apply to a subject.
pub(crate) fn topic_of(subject: &str) -> &str {
    subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key")).unwrap_or(subject)
}

impl dyn Permissions + '_ {
    /// Returns whether the user may read a subject.
    pub fn sees_subject(&self, subject: &str) -> bool {
        self.sees(topic_of(subject))
    }
}

impl State {
    /// Returns whether the user may read a subject that contains this schema, or that references it at any depth.
    #[must_use]
    pub fn is_readable(&self, id: i32, permissions: &dyn Permissions) -> bool {
        let (mut pending, mut visited) = (vec![id], BTreeSet::new());
        while let Some(id) = pending.pop() {
            for version in self.uses(id) {
                if permissions.sees_subject(&version.subject) {
                    return true;
                }
                pending.extend(self.referrers(version).filter(|id| visited.insert(*id)));
            }
        }
        false
    }
}
