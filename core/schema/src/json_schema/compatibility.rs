//! Checks that a reader's JSON Schema accepts every document that the writer's accepts.
//!
//! Each constraint of the reader must follow from the writer's own keywords, from one part of its `allOf`, or from
//! every branch of its `anyOf`. Whatever cannot be shown in this way is incompatible. As in other registries, a
//! `oneOf` may grow: its branches are assumed not to overlap.

use std::collections::BTreeMap;
use std::rc::Rc;

use regex::Regex;

use super::containers::evaluated;
use super::{
    ALL_TYPES, ANYTHING, ARRAY, Node, NodeId, OBJECT, STRING, Schema, TYPE_NAMES, Types, scalars, type_of,
};
use crate::{Budget, Incompatibility, RECURSION_MAX, Result};

/// The first incompatibility, with a path relative to the compared schemas.
pub(super) type Finding = Option<Rc<Incompatibility>>;

/// One requirement of a reader's schema.
#[derive(Clone, Copy)]
enum Constraint<'a> {
    Type,
    Values,
    Scalar(&'a str),
    Required(&'a str),
    Properties,
    Dependency(&'a str, NodeId),
    Items,
    Alternatives(&'a str, &'a [NodeId]),
    Applicator(&'a str),
    Unknown(&'a str),
}

/// A reader's node, a writer's node, the types of the compared values, and whether the schemas have swapped roles.
type Pair = (NodeId, NodeId, Types, bool);

pub(super) struct Check<'a> {
    reader: &'a [Node],
    writer: &'a [Node],
    is_swapped: bool,
    /// A pair that is being compared counts as compatible.
    results: BTreeMap<Pair, Finding>,
    /// The compatible pairs, in order. Each may rely on an earlier one that is still being compared.
    assumed: Vec<Pair>,
    depth: usize,
    pub(super) patterns: BTreeMap<&'a str, Option<Regex>>,
    pub(super) budget: &'a Budget,
}

pub(crate) fn check(reader: &Schema, writer: &Schema, budget: &Budget) -> Result<Vec<Incompatibility>> {
    let mut check = Check {
        reader: &reader.nodes,
        writer: &writer.nodes,
        is_swapped: false,
        results: BTreeMap::new(),
        assumed: Vec::new(),
        depth: 0,
        patterns: BTreeMap::new(),
        budget,
    };
    let found = check.pair(reader.root, writer.root, ALL_TYPES)?;
    Ok(Vec::from_iter(found.map(|one| Incompatibility::new(one.rule, format!("#{}", one.path), &one.reason))))
}

pub(super) fn finding(rule: &'static str, path: &str, reason: &str) -> Finding {
    Some(Rc::new(Incompatibility::new(rule, format!("/{path:.400}"), reason)))
}

pub(super) fn within(path: &str, found: Finding) -> Finding {
    found.and_then(|one| finding(one.rule, &format!("{path:.200}{}", one.path), &one.reason))
}

/// Returns the constraints of a node, each with the types that it applies to.
fn constraints(node: &Node) -> Vec<(Constraint<'_>, Types)> {
    let mut all = vec![(Constraint::Type, node.excluded_types)];
    all.extend(node.values.iter().map(|_| (Constraint::Values, ALL_TYPES)));
    all.extend(node.scalars.keys().filter_map(|key| Some((Constraint::Scalar(key), scalars::rule(key)?.0))));
    all.extend(node.required.iter().map(|name| (Constraint::Required(name), OBJECT)));
    all.extend([(Constraint::Properties, OBJECT), (Constraint::Items, ARRAY)]);
    for (name, ids) in &node.dependencies {
        all.extend(ids.iter().map(|id| (Constraint::Dependency(name, *id), OBJECT)));
    }
    all.extend(node.alternatives.iter().map(|(key, ids)| (Constraint::Alternatives(key, ids), ALL_TYPES)));
    all.extend(node.applicators.keys().map(|key| (Constraint::Applicator(key), ALL_TYPES)));
    all.extend(node.unknown.keys().map(|key| (Constraint::Unknown(key), ALL_TYPES)));
    all
}

impl<'a> Check<'a> {
    /// Compares two schemas for the values of `types`.
    pub(super) fn pair(&mut self, reader: NodeId, writer: NodeId, types: Types) -> Result<Finding> {
        self.budget.spend(2)?;
        let types = types & !self.writer[writer].excluded_types;
        if reader == ANYTHING || types == 0 {
            return Ok(None);
        }
        let key = (reader, writer, types, self.is_swapped);
        if let Some(found) = self.results.get(&key) {
            return Ok(found.clone());
        }
        let assumed_before = self.assumed.len();
        self.assumed.push(key);
        self.results.insert(key, None);
        self.descend()?;
        let found = self.compare(&self.reader[reader], writer, types)?;
        self.depth -= 1;
        if found.is_some() {
            self.budget.spend(4)?;
            self.assumed.drain(assumed_before..).for_each(|key| drop(self.results.remove(&key)));
            self.results.insert(key, found.clone());
        }
        Ok(found)
    }

    fn descend(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > 2 * RECURSION_MAX {
            bail!("the schemas refer to each other too deeply");
        }
        Ok(())
    }

    fn compare(&mut self, reader: &'a Node, writer_id: NodeId, types: Types) -> Result<Finding> {
        let constraints = constraints(reader);
        self.budget.spend(constraints.len())?;
        for (constraint, own_types) in constraints {
            if let found @ Some(_) = self.follows(constraint, reader, writer_id, types & own_types)? {
                return Ok(found);
            }
        }
        let writer = &self.writer[writer_id];
        for (index, part) in reader.all_of.iter().enumerate() {
            // The corresponding part gives the most exact message.
            let counterpart = writer.all_of.get(index).copied().unwrap_or(writer_id);
            let found = self.pair(*part, counterpart, types)?;
            let is_unknown =
                found.as_ref().is_some_and(|one| one.rule == UNKNOWN_KEYWORD) && reader.all_of.len() == 1;
            if found.is_some() && (is_unknown || self.pair(*part, writer_id, types)?.is_some()) {
                return Ok(found);
            }
        }
        // The keyword may have moved to a part, or have been compared for the enclosing schema.
        let has_parts =
            [reader, writer].iter().any(|node| !node.all_of.is_empty() || !node.alternatives.is_empty());
        let removed = writer.unknown.keys().find(|key| !has_parts && !reader.unknown.contains_key(*key));
        Ok(removed.and_then(|keyword| unknown_keyword(keyword)))
    }

    fn follows(
        &mut self,
        constraint: Constraint<'a>,
        reader: &'a Node,
        writer_id: NodeId,
        types: Types,
    ) -> Result<Finding> {
        let writer = &self.writer[writer_id];
        let types = types & !writer.excluded_types;
        self.budget.spend(1)?;
        if types == 0 {
            return Ok(None);
        }
        self.descend()?;
        let mut found = None;
        let parts = writer.all_of.iter().map(std::slice::from_ref);
        let mut is_shown = false;
        for branches in parts.chain(writer.alternatives.iter().map(|(_, branches)| &branches[..])) {
            let mut results = branches.iter().map(|branch| self.follows(constraint, reader, *branch, types));
            let failure = results.find_map(Result::transpose).transpose()?;
            is_shown = failure.is_none();
            found = found.or(failure);
            if is_shown {
                break;
            }
        }
        let own = if is_shown { None } else { self.follows_directly(constraint, reader, writer_id, types)? };
        self.depth -= 1;
        Ok(own.map(|own| found.filter(|_| writer.properties.is_empty()).unwrap_or(own)))
    }

    fn follows_directly(
        &mut self,
        constraint: Constraint<'a>,
        reader: &'a Node,
        writer_id: NodeId,
        types: Types,
    ) -> Result<Finding> {
        let writer = &self.writer[writer_id];
        self.budget.spend(2)?;
        match constraint {
            Constraint::Properties => self.properties(reader, writer),
            Constraint::Items => self.items(reader, writer),
            Constraint::Dependency(name, id) => self.dependency(name, id, writer, writer_id),
            Constraint::Alternatives(keyword, branches) => {
                self.any_branch(keyword, branches, writer_id, types)
            }
            Constraint::Applicator(keyword) => self.applicator(keyword, reader, writer),
            _ => self.assertion(constraint, reader, writer, types),
        }
    }

    /// Checks a constraint without subschemas.
    fn assertion(
        &self,
        constraint: Constraint<'a>,
        reader: &Node,
        writer: &Node,
        types: Types,
    ) -> Result<Finding> {
        if matches!(constraint, Constraint::Values | Constraint::Scalar(_)) {
            writer.values.iter().flatten().try_for_each(|(text, _)| self.budget.spend_on(text))?;
        }
        Ok(match constraint {
            Constraint::Type => {
                let name = TYPE_NAMES.iter().find(|(_, bits)| bits & types != 0).map_or("", |(name, _)| name);
                finding(
                    "TYPE_NARROWED",
                    "type",
                    &format!("the reader does not accept every value of the type {name}"),
                )
            }
            Constraint::Values => match (&reader.values, &writer.values) {
                (Some(accepted), Some(written)) => written
                    .iter()
                    .find(|(text, value)| type_of(value) & types != 0 && !accepted.contains_key(*text))
                    .and_then(|(text, _)| {
                        finding(
                            "ENUM_ARRAY_NARROWED",
                            "enum",
                            &format!("the reader does not accept {text:.80}"),
                        )
                    }),
                _ if types == super::NULL => None,
                _ => finding("ENUM_ARRAY_NARROWED", "enum", "only the reader has a list of values"),
            },
            Constraint::Scalar(keyword)
                if !scalars::is_implied(keyword, &reader.scalars[keyword], writer, types) =>
            {
                let limit = reader.scalars[keyword].to_string();
                self.budget.spend_on(&limit)?;
                let reason =
                    format!("the reader's \"{keyword}\": {limit:.80} rejects values that the writer allows");
                scalars::rule(keyword).and_then(|(_, rule)| finding(rule, keyword, &reason))
            }
            Constraint::Required(name) if !writer.required.contains(name) => finding(
                "REQUIRED_ATTRIBUTE_ADDED",
                "required",
                &format!("only the reader requires the property '{name:.200}'"),
            ),
            Constraint::Unknown(keyword) if reader.unknown.get(keyword) != writer.unknown.get(keyword) => {
                unknown_keyword(keyword)
            }
            _ => None,
        })
    }

    /// Each of the writer's types may match another branch.
    fn any_branch(
        &mut self,
        keyword: &str,
        branches: &[NodeId],
        writer: NodeId,
        types: Types,
    ) -> Result<Finding> {
        'types: for one_type in (0..Types::BITS).map(|bit| 1 << bit).filter(|bit| types & bit != 0) {
            let mut closest: Finding = None;
            // A node usually keeps about its position from one version to the next.
            let nearest = branches.partition_point(|branch| *branch < writer);
            for index in (nearest..branches.len()).chain((0..nearest).rev()) {
                let Some(found) = self.pair(branches[index], writer, one_type)? else { continue 'types };
                if closest.is_none() && found.path != "/type" {
                    closest = within(&format!("{keyword}/{index}"), Some(found));
                }
            }
            return Ok(closest.or_else(|| {
                finding(
                    "SUM_TYPE_NARROWED",
                    keyword,
                    "the reader has no branch for some of the writer's values",
                )
            }));
        }
        Ok(None)
    }

    fn applicator(&mut self, keyword: &str, reader: &Node, writer: &Node) -> Result<Finding> {
        let (own, other) = (reader.applicators[keyword], writer.applicators.get(keyword).copied());
        let changed = |rule| {
            finding(
                rule,
                keyword,
                &format!("the reader's \"{keyword}\" may reject values that the writer allows"),
            )
        };
        Ok(match (keyword, other) {
            ("propertyNames", _) => within(keyword, self.pair(own, other.unwrap_or(ANYTHING), STRING)?),
            ("then" | "else", _) => within(keyword, self.pair(own, other.unwrap_or(ANYTHING), ALL_TYPES)?),
            ("not", Some(other)) => self.swapped(own, other)?.and_then(|_| changed("NOT_TYPE_EXTENDED")),
            ("if" | "contains", Some(other)) => self
                .pair(own, other, ALL_TYPES)?
                .or(self.swapped(own, other)?)
                .and_then(|_| changed("KEYWORD_CHANGED")),
            _ if keyword.starts_with("unevaluated") && own == ANYTHING => None,
            (_, Some(other))
                if evaluated(self.reader, reader, self.budget)?.is_superset(&evaluated(
                    self.writer,
                    writer,
                    self.budget,
                )?) =>
            {
                within(keyword, self.pair(own, other, ALL_TYPES)?)
            }
            _ => changed("KEYWORD_CHANGED"),
        })
    }

    /// Checks that the writer's schema accepts everything that the reader's does.
    fn swapped(&mut self, reader: NodeId, writer: NodeId) -> Result<Finding> {
        (self.reader, self.writer, self.is_swapped) = (self.writer, self.reader, !self.is_swapped);
        let found = self.pair(writer, reader, ALL_TYPES);
        (self.reader, self.writer, self.is_swapped) = (self.writer, self.reader, !self.is_swapped);
        found
    }
}

const UNKNOWN_KEYWORD: &str = "UNKNOWN_KEYWORD_CHANGED";

fn unknown_keyword(keyword: &str) -> Finding {
    finding(
        UNKNOWN_KEYWORD,
        keyword,
        &format!("the keyword \"{keyword:.200}\" has changed, and its effect is unknown"),
    )
}
