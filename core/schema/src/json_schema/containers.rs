//! The part of the JSON Schema check that compares the properties of objects and the items of arrays.

use std::collections::BTreeSet;

use regex::RegexBuilder;

use super::compatibility::{Check, Finding, finding, within};
use super::{ALL_TYPES, ANYTHING, NOTHING, Node, NodeId, OBJECT};
use crate::{Budget, Result};

/// Maximum size of a compiled pattern, and the steps that compiling one counts as.
const PATTERN_BYTES_MAX: usize = 256 << 10;
const PATTERN_STEPS: usize = 5_000;

impl<'a> Check<'a> {
    pub(super) fn properties(&mut self, reader: &'a Node, writer: &'a Node) -> Result<Finding> {
        let only_written = writer.properties.keys().filter(|name| !reader.properties.contains_key(*name));
        for name in reader.properties.keys().chain(only_written) {
            let written = self.schemas_of(writer, name, false)?;
            for accepted in self.schemas_of(reader, name, true)? {
                let Some(found) = self.follows_from_any(accepted, &written)? else { continue };
                let path = format!("properties/{name}");
                return Ok(
                    match (reader.properties.contains_key(name), writer.properties.contains_key(name)) {
                        (true, false) if written == [ANYTHING] => finding(
                            "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
                            &path,
                            "only the reader has this property, and the writer allows any value for it, because its \
                         \"additionalProperties\" is not false",
                        ),
                        (false, true) if accepted == NOTHING => finding(
                            "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                            &path,
                            "only the writer has this property, and the reader's \"additionalProperties\" is false",
                        ),
                        _ => within(&path, Some(found)),
                    },
                );
            }
        }
        self.unnamed_properties(reader, writer)
    }

    fn unnamed_properties(&mut self, reader: &Node, writer: &Node) -> Result<Finding> {
        let patterns = &writer.pattern_properties;
        for (pattern, accepted) in &reader.pattern_properties {
            // Two different patterns may match the same name.
            let written: Vec<NodeId> = match patterns.get(pattern) {
                Some(same) => vec![*same],
                None => patterns.values().copied().chain([writer.additional_properties]).collect(),
            };
            for written in written {
                if let found @ Some(_) = self.pair(*accepted, written, ALL_TYPES)? {
                    return Ok(within(&format!("patternProperties/{pattern:.200}"), found));
                }
            }
        }
        let removed =
            patterns.iter().filter(|(pattern, _)| !reader.pattern_properties.contains_key(*pattern));
        for written in removed.map(|(_, id)| *id).chain([writer.additional_properties]) {
            match self.pair(reader.additional_properties, written, ALL_TYPES)? {
                None => {}
                Some(_) if reader.additional_properties == NOTHING => {
                    let reason = "only the writer allows additional properties";
                    return Ok(finding("ADDITIONAL_PROPERTIES_REMOVED", "additionalProperties", reason));
                }
                found => return Ok(within("additionalProperties", found)),
            }
        }
        Ok(None)
    }

    /// Returns the schemas that a property must match. A pattern that cannot be evaluated may match or not, which
    /// restricts a reader and not a writer.
    fn schemas_of(&mut self, node: &'a Node, name: &str, is_reader: bool) -> Result<Vec<NodeId>> {
        self.budget.spend_on(name)?;
        let (mut certain, mut possible) = (Vec::from_iter(node.properties.get(name).copied()), Vec::new());
        for (pattern, id) in &node.pattern_properties {
            let is_new = !self.patterns.contains_key(pattern.as_str());
            self.budget
                .spend(if is_new { PATTERN_STEPS + 100 * pattern.len() } else { 0 } + 4 * name.len() + 1)?;
            let compile = || RegexBuilder::new(pattern).size_limit(PATTERN_BYTES_MAX).build().ok();
            match self.patterns.entry(pattern).or_insert_with(compile) {
                Some(regex) => certain.extend(regex.is_match(name).then_some(*id)),
                None => possible.push(*id),
            }
        }
        // Without subschemas in place, `unevaluatedProperties` applies to the same names as `additionalProperties`.
        let is_flat = node.all_of.is_empty()
            && node.alternatives.is_empty()
            && node.dependencies.is_empty()
            && node.applicators.len() == 1;
        if certain.is_empty() && possible.is_empty() && is_flat && !node.has_additional_properties {
            certain.extend(node.applicators.get("unevaluatedProperties"));
        }
        if certain.is_empty() {
            certain.push(if is_reader || possible.is_empty() {
                node.additional_properties
            } else {
                ANYTHING
            });
        }
        certain.extend(possible.into_iter().filter(|_| is_reader));
        Ok(certain)
    }

    fn follows_from_any(&mut self, accepted: NodeId, written: &[NodeId]) -> Result<Finding> {
        let mut first = None;
        for written in written {
            let Some(found) = self.pair(accepted, *written, ALL_TYPES)? else { return Ok(None) };
            first.get_or_insert(found);
        }
        Ok(first)
    }

    pub(super) fn dependency(
        &mut self,
        name: &str,
        accepted: NodeId,
        writer: &'a Node,
        writer_id: NodeId,
    ) -> Result<Finding> {
        if self.schemas_of(writer, name, false)?.contains(&NOTHING) {
            return Ok(None);
        }
        for written in writer.dependencies.get(name).into_iter().flatten().chain([&writer_id]) {
            if self.pair(accepted, *written, OBJECT)?.is_none() {
                return Ok(None);
            }
        }
        let reason = "the reader requires more of an object that has this property";
        Ok(finding("DEPENDENCY_ADDED", &format!("dependencies/{name}"), reason))
    }

    pub(super) fn items(&mut self, reader: &Node, writer: &Node) -> Result<Finding> {
        let tuple_length = reader.prefix_items.len().max(writer.prefix_items.len());
        for index in 0..=tuple_length {
            let item = |node: &Node| node.prefix_items.get(index).copied().unwrap_or(node.items);
            if let found @ Some(_) = self.pair(item(reader), item(writer), ALL_TYPES)? {
                let path = if index < tuple_length { format!("items/{index}") } else { "items".to_owned() };
                return Ok(within(&path, found));
            }
        }
        Ok(None)
    }
}

/// Returns the properties and items that a schema and its parts exempt from `unevaluatedProperties` and
/// `unevaluatedItems`.
pub(super) fn evaluated(nodes: &[Node], start: &Node, budget: &Budget) -> Result<BTreeSet<String>> {
    let (mut found, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(node) = pending.pop() {
        let names = node.properties.keys().map(|name| format!("property {name}"));
        let patterns = node.pattern_properties.keys().map(|pattern| format!("pattern {pattern}"));
        let items = (0..node.prefix_items.len()).map(|index| format!("item {index}"));
        let rest = [("properties", node.additional_properties), ("items", node.items)].into_iter();
        let rest = rest.filter(|(_, id)| *id != ANYTHING).map(|(kind, _)| kind.to_owned());
        for one in names.chain(patterns).chain(items).chain(rest) {
            budget.spend_on(&one)?;
            found.insert(one);
        }
        let branches = node.alternatives.iter().flat_map(|(_, branches)| branches);
        let conditional = ["if", "then", "else"].into_iter().filter_map(|key| node.applicators.get(key));
        for id in
            node.all_of.iter().chain(branches).chain(conditional).chain(node.dependencies.values().flatten())
        {
            budget.spend(1)?;
            pending.push(&nodes[*id]);
        }
    }
    Ok(found)
}
