//! Subscriptions by regular expression. Expressions use RE2 syntax and must match the whole topic name.
//!
//! The group stores the topics that each expression matches. A matching topic is *hidden* from a member if
//! the member was not authorized to describe it at its latest heartbeat. Invariant: a member is never sent a
//! partition of a hidden topic.

use std::collections::BTreeSet;

use chronik_net_codec::{ApiError, ErrorCode};
use regex::bytes::{Regex, RegexBuilder};

use super::group::ModernGroup;
use super::records::GroupPart;
use super::{TopicVisibility, re2};
use crate::{GroupCoordinator, Name};

/// Maximum size of a compiled expression. It limits the time and memory used for compiling, which happens on
/// the shard. An expression with a few hundred topic names as alternatives stays within the limit.
const PROGRAM_BYTES_MAX: usize = 1 << 20;
/// Maximum delay before an expression is re-evaluated after a metadata change. The delay is one millisecond
/// per topic in the cluster.
const REEVALUATION_DELAY_MS_MAX: u64 = 10_000;

/// A regular expression that members subscribe with.
#[derive(Default)]
pub(super) struct Pattern {
    pub member_count: usize,
    pub topics: BTreeSet<Name>,
    /// Time at which the matched topics last changed, in Unix milliseconds.
    pub updated_wall_ms: i64,
    compiled: Option<Regex>,
    checked_topics_version: Option<u64>,
    next_evaluation_ms: u64,
}

pub(super) fn compile(text: &str) -> Result<Regex, ApiError> {
    let compiled = re2::translate(text).map_err(str::to_owned).and_then(|translated| {
        let mut builder = RegexBuilder::new(&translated);
        builder.size_limit(PROGRAM_BYTES_MAX).dfa_size_limit(PROGRAM_BYTES_MAX).unicode(false);
        builder.build().map_err(|error| error.to_string().lines().last().unwrap_or_default().to_owned())
    });
    compiled.map_err(|reason| {
        ApiError::new(
            ErrorCode::InvalidRegularExpression,
            format!("`{text}` is not a valid regular expression: {reason}"),
        )
    })
}

impl GroupCoordinator {
    /// Updates the topics that a member's expression matches, using the current metadata and the member's
    /// permissions.
    pub(super) fn match_topics(
        &self,
        group: &mut ModernGroup,
        id: &Name,
        visibility: Option<&dyn TopicVisibility>,
    ) {
        let Some(text) = group.members[id].metadata.topic_regex.clone() else { return };
        if group.patterns.get_mut(&text).is_some_and(|pattern| self.refresh_pattern(&text, pattern)) {
            group.changed_parts.insert(GroupPart::Regex(text.clone()));
            group.checked_topics_version = None;
            group.bump_epoch();
        }
        let matched = &group.patterns[&text].topics;
        let unauthorized = visibility
            .into_iter()
            .flat_map(|visibility| matched.iter().filter(|name| !visibility.sees(name)));
        let hidden_topics: BTreeSet<Name> = unauthorized.cloned().collect();
        let Some(member) =
            group.members.get_mut(id).filter(|member| member.unauthorized_topics != hidden_topics)
        else {
            return;
        };
        // Hidden topics are not persisted, so a new coordinator recomputes them. That alone must not change
        // the group epoch.
        let units = member.target.iter().chain(member.current.assigned.keys());
        let mut assigned_topics = units.filter_map(|(source, _)| self.topics.topic_by_id(source.topic()?));
        let affects_assignment = !member.unauthorized_topics.is_subset(&hidden_topics)
            || assigned_topics.any(|topic| hidden_topics.contains(&topic.name));
        member.unauthorized_topics = hidden_topics;
        if affects_assignment {
            group.changed_parts.insert(GroupPart::Member(id.clone()));
            group.bump_epoch();
        }
    }

    /// Re-evaluates an expression if due. Returns whether the matched topics changed.
    fn refresh_pattern(&self, text: &str, pattern: &mut Pattern) -> bool {
        let version = Some(self.modern.topics_version);
        if pattern.checked_topics_version == version || self.clock.now_ms < pattern.next_evaluation_ms {
            return false;
        }
        pattern.compiled = pattern.compiled.take().or_else(|| compile(text).ok());
        let names = self.topics.names();
        pattern.checked_topics_version = version;
        pattern.next_evaluation_ms = self.deadline_in((names.len() as u64).min(REEVALUATION_DELAY_MS_MAX));
        let matches =
            |name: &&Name| pattern.compiled.as_ref().is_some_and(|regex| regex.is_match(name.as_bytes()));
        let topics: BTreeSet<Name> = names.into_iter().filter(matches).cloned().collect();
        let has_changed = topics != pattern.topics;
        if has_changed {
            (pattern.topics, pattern.updated_wall_ms) = (topics, self.clock.wall_ms);
        }
        has_changed
    }
}
