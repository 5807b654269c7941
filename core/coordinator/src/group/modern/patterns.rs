//! Subscriptions by regular expression. Expressions use RE2 syntax and must match the whole topic name.
//!
//! The group stores the topics that each expression matches. A matching topic is *hidden* from a member if
//! the member was not authorized to describe it at its latest heartbeat. Invariant: a member is never sent a
//! partition of a hidden topic.
//!
//! Matching runs on the shard in steps of bounded cost. A heartbeat takes the first step and a timer the others, and the
//! heartbeat after the last one applies the result.

use std::collections::BTreeSet;

use chronik_net_codec::{ApiError, ErrorCode};
use regex_automata::meta::{BuildError, Regex};
use regex_automata::util::syntax;

use super::group::ModernGroup;
use super::records::GroupPart;
use super::{TopicVisibility, re2};
use crate::timers::TimerKey;
use crate::{GroupCoordinator, Name};

/// Maximum size of a compiled expression. It limits the time and memory used for compiling, which happens on
/// the shard. An expression with a few hundred topic names as alternatives stays within the limit.
const PROGRAM_BYTES_MAX: usize = 1 << 20;
/// Maximum delay before an expression is re-evaluated after a metadata change. The delay is one millisecond
/// per topic in the cluster.
const REEVALUATION_DELAY_MS_MAX: u64 = 10_000;
/// Cost after which a step ends. A name costs its length times the bytes of the compiled expression, because each of its
/// bytes may visit every state. This much takes at most about a millisecond.
const STEP_COST: usize = 16 << 20;
/// Maximum pause between two steps.
const PAUSE_MS_MAX: u64 = 200;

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
    evaluation: Option<Evaluation>,
}

/// An evaluation whose result has not been applied yet.
struct Evaluation {
    unchecked: Vec<Name>,
    matched: BTreeSet<Name>,
}

impl Pattern {
    /// Whether `topics` may lack some that match.
    pub(super) fn is_being_evaluated(&self) -> bool {
        self.evaluation.is_some()
    }

    fn has_unchecked_names(&self) -> bool {
        self.evaluation.as_ref().is_some_and(|evaluation| !evaluation.unchecked.is_empty())
    }

    /// Checks the next names.
    fn step(&mut self) {
        let Some((evaluation, regex)) = self.evaluation.as_mut().zip(self.compiled.as_ref()) else { return };
        let (mut cost, byte_cost) = (0, regex.memory_usage());
        while cost < STEP_COST
            && let Some(name) = evaluation.unchecked.pop()
        {
            cost += byte_cost * name.len();
            evaluation.matched.extend(regex.is_match(name.as_bytes()).then_some(name));
        }
    }
}

pub(super) fn compile(text: &str) -> Result<Regex, ApiError> {
    let compiled = re2::translate(text).map_err(str::to_owned).and_then(|translated| {
        let limits =
            Regex::config().nfa_size_limit(Some(PROGRAM_BYTES_MAX)).hybrid_cache_capacity(PROGRAM_BYTES_MAX);
        let mut builder = Regex::builder();
        builder.configure(limits.utf8_empty(false)).syntax(syntax::Config::new().unicode(false).utf8(false));
        builder.build(&translated).map_err(|error| reason_of(&error))
    });
    compiled.map_err(|reason| {
        ApiError::new(
            ErrorCode::InvalidRegularExpression,
            format!("`{text}` is not a valid regular expression: {reason}"),
        )
    })
}

fn reason_of(error: &BuildError) -> String {
    match (error.syntax_error(), error.size_limit()) {
        // The earlier lines point to a position in the translated expression.
        (Some(error), _) => error.to_string().lines().last().unwrap_or_default().to_owned(),
        (_, Some(bytes)) => format!("its compiled form exceeds {bytes} bytes"),
        _ => error.to_string(),
    }
}

impl GroupCoordinator {
    /// Updates the topics that a member's expression matches, using the current metadata and the member's
    /// permissions.
    pub(super) fn match_topics(
        &mut self,
        group: &mut ModernGroup,
        id: &Name,
        visibility: Option<&dyn TopicVisibility>,
    ) {
        let Some(text) = group.members[id].metadata.topic_regex.clone() else { return };
        if group
            .patterns
            .get_mut(&text)
            .is_some_and(|pattern| self.refresh_pattern(&group.id, &text, pattern))
        {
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

    /// Starts an evaluation if one is due, and applies a complete one. Returns whether the matched topics changed.
    fn refresh_pattern(&mut self, group: &Name, text: &Name, pattern: &mut Pattern) -> bool {
        let version = Some(self.modern.topics_version);
        let is_due =
            pattern.checked_topics_version != version && pattern.next_evaluation_ms <= self.clock.now_ms;
        if is_due && pattern.evaluation.is_none() {
            pattern.compiled = pattern.compiled.take().or_else(|| compile(text).ok());
            let names = self.topics.names();
            pattern.checked_topics_version = version;
            pattern.next_evaluation_ms =
                self.deadline_in((names.len() as u64).min(REEVALUATION_DELAY_MS_MAX));
            let unchecked = names.into_iter().filter(|_| pattern.compiled.is_some()).cloned().collect();
            pattern.evaluation = Some(Evaluation { unchecked, matched: BTreeSet::new() });
            pattern.step();
            let key = (group.clone(), text.clone());
            if pattern.has_unchecked_names() && !self.modern.unfinished_patterns.contains(&key) {
                self.modern.unfinished_patterns.push_back(key);
                if self.modern.unfinished_patterns.len() == 1 {
                    self.on_pattern_step_taken();
                }
            }
        }
        let Some(Evaluation { matched, .. }) = pattern.evaluation.take_if(|one| one.unchecked.is_empty())
        else {
            return false;
        };
        let has_changed = matched != pattern.topics;
        if has_changed {
            (pattern.topics, pattern.updated_wall_ms) = (matched, self.clock.wall_ms);
        }
        has_changed
    }

    /// Takes one step of the unfinished evaluation that has waited longest, after a pause as long as the last step.
    pub(crate) fn on_pattern_timer(&mut self) {
        if let Some(started_ms) = self.modern.pattern_step_started_ms.take() {
            let pause_ms = self.clock.now_ms.saturating_sub(started_ms).min(PAUSE_MS_MAX);
            return self.timers.schedule(TimerKey::Pattern, self.deadline_in(pause_ms));
        }
        let Some(key) = self.modern.unfinished_patterns.pop_front() else { return };
        let pattern = self.modern.groups.get_mut(&key.0).and_then(|group| group.patterns.get_mut(&key.1));
        if let Some(pattern) = pattern {
            pattern.step();
            self.modern.unfinished_patterns.extend(pattern.has_unchecked_names().then_some(key));
        }
        if !self.modern.unfinished_patterns.is_empty() {
            self.on_pattern_step_taken();
        }
    }

    /// The clock stands still during a step, so only the next timer shows how long that took.
    fn on_pattern_step_taken(&mut self) {
        self.modern.pattern_step_started_ms = Some(self.clock.now_ms);
        self.timers.schedule(TimerKey::Pattern, self.deadline_in(1));
    }
}
