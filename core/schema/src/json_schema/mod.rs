//! JSON Schema, drafts 4 to 2020-12. This file has the model: a list of subschemas whose `$ref`s are resolved.
//!
//! Invariant: every [`NodeId`] is an index into the nodes of its schema. No `$ref` is ever fetched.

mod compatibility;
mod containers;
mod parse;
mod scalars;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::compatibility::check;
use crate::json::{Json, Object};

type NodeId = usize;

/// The schemas `true` and `false`.
const ANYTHING: NodeId = 0;
const NOTHING: NodeId = 1;

/// A set of JSON types, as bits.
type Types = u8;

const INTEGER: Types = 1;
const NUMBER: Types = INTEGER | 2;
const STRING: Types = 4;
const ARRAY: Types = 8;
const OBJECT: Types = 16;
const BOOLEAN: Types = 32;
const NULL: Types = 64;
const ALL_TYPES: Types = 127;

const TYPE_NAMES: [(&str, Types); 7] = [
    ("integer", INTEGER),
    ("number", NUMBER),
    ("string", STRING),
    ("array", ARRAY),
    ("object", OBJECT),
    ("boolean", BOOLEAN),
    ("null", NULL),
];

pub(crate) struct Schema {
    document: Json,
    nodes: Vec<Node>,
    root: NodeId,
}

/// A subschema, with the keywords of draft 2020-12. The default accepts everything.
#[derive(Default)]
struct Node {
    excluded_types: Types,
    /// `enum` or `const`, by each value's text with sorted keys.
    values: Option<BTreeMap<String, Json>>,
    /// The keywords that [`scalars`] compares.
    scalars: Object,
    required: BTreeSet<String>,
    properties: BTreeMap<String, NodeId>,
    pattern_properties: BTreeMap<String, NodeId>,
    additional_properties: NodeId,
    has_additional_properties: bool,
    /// The schema that an object must match if it has a property.
    dependencies: BTreeMap<String, Vec<NodeId>>,
    prefix_items: Vec<NodeId>,
    items: NodeId,
    /// `allOf` and the target of `$ref`.
    all_of: Vec<NodeId>,
    /// `anyOf` and `oneOf`.
    alternatives: Vec<(&'static str, Vec<NodeId>)>,
    /// The other keywords whose value is a schema, such as `not`.
    applicators: BTreeMap<String, NodeId>,
    /// The text of each keyword that the compatibility check does not know.
    unknown: BTreeMap<String, String>,
}

fn type_of(value: &Json) -> Types {
    match value {
        Json::Null => NULL,
        Json::Bool(_) => BOOLEAN,
        Json::Number(_) if value.as_number::<f64>().is_some_and(|number| number.fract() == 0.0) => INTEGER,
        Json::Number(_) => NUMBER & !INTEGER,
        Json::String(_) => STRING,
        Json::Array(_) => ARRAY,
        Json::Object(_) => OBJECT,
    }
}

impl Schema {
    pub(crate) fn print(&self, normalize: bool) -> String {
        if normalize { self.document.sorted().to_string() } else { self.document.to_string() }
    }

    pub(crate) fn title(&self) -> Option<&str> {
        self.document.get("title")?.as_str()
    }
}
