//! Bindings indexed by type and name, so that a decision examines only those that match.
//!
//! # Invariants
//! - An index is immutable. Each version of a set has its own, built on first use.
//! - The index contains the name of every binding, whatever its principal. The check for "no binding matches
//!   this name" relies on this.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use super::model::{WILDCARD, parse_ip_range};
use super::{Binding, Operation, PatternType, Permission, ResourceType};

/// The prefix of every connection's principal.
const USER_PREFIX: &str = "User:";

/// The wildcard user name.
const WILDCARD_PRINCIPAL: &str = "*";

/// All bindings of a set.
#[derive(Debug, Default)]
pub(super) struct Index {
    types: BTreeMap<ResourceType, PatternIndex>,
}

impl Index {
    pub(super) fn new(bindings: &BTreeSet<Arc<Binding>>) -> Self {
        let mut types: BTreeMap<_, PatternIndex> = BTreeMap::new();
        for binding in bindings {
            types.entry(binding.resource).or_default().add(binding);
        }
        Self { types }
    }

    /// Returns the patterns of a resource type, if it has any bindings.
    pub(super) fn pattern_index(&self, resource: ResourceType) -> Option<&PatternIndex> {
        self.types.get(&resource)
    }

    /// Returns the rules of every pattern that matches the name.
    pub(super) fn matching_rules(&self, resource: ResourceType, name: &str) -> impl Iterator<Item = &Rules> {
        self.pattern_index(resource).into_iter().flat_map(move |pattern_index| {
            pattern_index.covering_rules(PatternType::Literal, name).chain(&pattern_index.wildcard)
        })
    }
}

/// The patterns of one resource type.
#[derive(Debug, Default)]
pub(super) struct PatternIndex {
    /// The rules of the literal `*`.
    pub(super) wildcard: Option<Rules>,
    literals: HashMap<Box<str>, Rules>,
    /// The prefixed patterns, sorted by prefix.
    prefixes: Vec<Prefix>,
}

#[derive(Debug)]
struct Prefix {
    text: Box<str>,
    rules: Rules,
    /// Index of the longest other prefix that this prefix starts with.
    parent: Option<usize>,
}

impl PatternIndex {
    /// Adds a binding. Bindings must be added in sorted order.
    fn add(&mut self, binding: &Arc<Binding>) {
        let name = binding.name.as_str();
        let rules = match binding.pattern {
            PatternType::Literal if name == WILDCARD => self.wildcard.get_or_insert_default(),
            PatternType::Literal => self.literals.entry(name.into()).or_default(),
            PatternType::Prefixed => self.rules_of_prefix(name),
        };
        rules.add(binding);
    }

    fn rules_of_prefix(&mut self, text: &str) -> &mut Rules {
        let last = self.prefixes.len().checked_sub(1);
        if last.is_none_or(|last| *self.prefixes[last].text != *text) {
            let parent = self.prefix_chain(last).find(|index| text.starts_with(&*self.prefixes[*index].text));
            self.prefixes.push(Prefix { text: text.into(), rules: Rules::default(), parent });
        }
        let last = self.prefixes.len() - 1;
        &mut self.prefixes[last].rules
    }

    /// Iterates over the indexes of a prefix and of the prefixes that it starts with, longest first.
    fn prefix_chain(&self, start_index: Option<usize>) -> impl Iterator<Item = usize> {
        std::iter::successors(start_index, |index| self.prefixes[*index].parent)
    }

    /// Returns the rules of every pattern that matches all the names that the given pattern matches. This
    /// includes the given pattern itself, but not the literal `*`.
    pub(super) fn covering_rules(&self, pattern: PatternType, name: &str) -> impl Iterator<Item = &Rules> {
        let literal = if pattern == PatternType::Literal { self.literals.get(name) } else { None };
        // Find the greatest stored prefix that sorts at or before the name. Every stored prefix that matches
        // the name is in the chain of this one, because any string that sorts between a name and a prefix of
        // that name also starts with that prefix.
        let nearest = self.prefixes.partition_point(|prefix| *prefix.text <= *name).checked_sub(1);
        let prefixes = self.prefix_chain(nearest).map(|index| &self.prefixes[index]);
        let matching = prefixes.filter(move |prefix| name.starts_with(&*prefix.text));
        literal.into_iter().chain(matching.map(|prefix| &prefix.rules))
    }

    /// Iterates over every pattern except the literal `*`, with its rules.
    pub(super) fn patterns(&self) -> impl Iterator<Item = (PatternType, &str, &Rules)> {
        let literals = self.literals.iter().map(|(name, rules)| (PatternType::Literal, &**name, rules));
        let prefixes = self.prefixes.iter();
        literals.chain(prefixes.map(|prefix| (PatternType::Prefixed, &*prefix.text, &prefix.rules)))
    }
}

/// The rules of one pattern.
#[derive(Debug, Default)]
pub(super) struct Rules {
    all_users: Vec<Rule>,
    /// Rules for individual users, sorted by name, because a topic may have bindings for thousands of users.
    users: Vec<Rule>,
}

impl Rules {
    fn add(&mut self, binding: &Arc<Binding>) {
        let rule = Rule::new(binding);
        match rule.user() {
            Some(WILDCARD_PRINCIPAL) => self.all_users.push(rule),
            Some(_) => self.users.push(rule),
            // No connection has a principal of another type.
            None => {}
        }
    }

    /// Returns the rules that apply to this user or to all users, from this address.
    pub(super) fn for_user(&self, user: &str, client_ip: IpAddr) -> impl Iterator<Item = &Rule> {
        let begin = self.users.partition_point(|rule| rule.user() < Some(user));
        let user_rules = self.users[begin..].iter().take_while(move |rule| rule.user() == Some(user));
        user_rules.chain(&self.all_users).filter(move |rule| rule.matches_host(client_ip))
    }
}

/// The addresses that a rule applies to.
#[derive(Debug)]
enum Hosts {
    Any,
    Range(IpNet),
    /// The binding's host is not a valid address.
    Invalid,
}

/// A binding, preprocessed for fast lookups.
#[derive(Debug)]
pub(super) struct Rule {
    pub(super) binding: Arc<Binding>,
    hosts: Hosts,
    /// Bit field of the operations that the rule covers, including implied ones.
    pub(super) operations: i32,
}

impl Rule {
    fn new(binding: &Arc<Binding>) -> Self {
        let hosts = match binding.host.as_str() {
            WILDCARD => Hosts::Any,
            host => parse_ip_range(host).map_or(Hosts::Invalid, Hosts::Range),
        };
        let operations = covered_operations(binding.operation, binding.permission);
        Self { binding: Arc::clone(binding), hosts, operations }
    }

    fn user(&self) -> Option<&str> {
        self.binding.principal.strip_prefix(USER_PREFIX)
    }

    fn matches_host(&self, client_ip: IpAddr) -> bool {
        match self.hosts {
            Hosts::Any => true,
            Hosts::Range(range) => range.contains(&client_ip),
            Hosts::Invalid => false,
        }
    }

    pub(super) fn is_deny(&self) -> bool {
        self.binding.permission == Permission::Deny
    }
}

/// Returns the operations that a binding covers. Only ALLOW implies other operations: denying Read does not
/// deny Describe.
fn covered_operations(operation: Operation, permission: Permission) -> i32 {
    let implied = match (operation, permission) {
        (Operation::All, _) => Operation::EVERY.iter().fold(0, |bits, operation| bits | operation.bit()),
        (_, Permission::Deny) => 0,
        (Operation::Read | Operation::Write | Operation::Delete | Operation::Alter, _) => {
            Operation::Describe.bit()
        }
        (Operation::AlterConfigs, _) => Operation::DescribeConfigs.bit(),
        _ => 0,
    };
    operation.bit() | implied
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefixes_of_a_name_are_found() {
        let texts = ["a", "ab", "abba", "abc", "abd", "b", "\u{e9}", "\u{e9}\u{e8}", "\u{e9}\u{ea}"];
        let mut pattern_index = PatternIndex::default();
        for text in texts {
            pattern_index.rules_of_prefix(text);
        }
        for name in ["abcd", "ab", "abb", "abbab", "", "z", "\u{e9}\u{eb}x", "\u{e9}\u{ea}"] {
            let expected = texts.iter().filter(|text| name.starts_with(**text)).count();
            assert_eq!(pattern_index.covering_rules(PatternType::Literal, name).count(), expected, "{name}");
        }
    }
}
