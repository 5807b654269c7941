//! Avro schemas, with Java's `org.apache.avro` as the reference. This file has the model and checks default values.
//!
//! Invariant: every [`TypeId`] is an index into the types of its schema, and none of them is undefined.

mod compatibility;
mod decode;
mod parse;
mod print;

use indexmap::{IndexMap, IndexSet};

pub(crate) use self::compatibility::check;
pub(crate) use self::decode::decode;
use crate::json::{Json, Object};
use crate::{Budget, RECURSION_MAX, Result};

const PRIMITIVES: [&str; 8] = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

type TypeId = usize;

pub(crate) struct Schema {
    types: Vec<Type>,
    root: TypeId,
    /// The types before this one come from references.
    first_own: TypeId,
}

#[derive(Default)]
struct Type {
    kind: Kind,
    /// The full name of a record, enum or fixed type; otherwise empty.
    name: String,
    doc: Option<String>,
    /// Full names.
    aliases: IndexSet<String>,
    properties: Object,
}

#[derive(Default)]
enum Kind {
    /// A name that is used before its definition.
    #[default]
    Undefined,
    Primitive(&'static str),
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record {
        fields: IndexMap<String, Field>,
        is_error: bool,
    },
    Enum {
        symbols: IndexSet<String>,
        default: Option<String>,
    },
    Fixed(usize),
}

struct Field {
    type_id: TypeId,
    doc: Option<String>,
    default: Option<Json>,
    /// `None` for ascending.
    order: Option<String>,
    aliases: IndexSet<String>,
    properties: Object,
}

impl Type {
    fn keyword(&self) -> &'static str {
        match self.kind {
            Kind::Undefined => "undefined",
            Kind::Primitive(name) => name,
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Record { is_error: true, .. } => "error",
            Kind::Record { .. } => "record",
            Kind::Enum { .. } => "enum",
            Kind::Fixed(_) => "fixed",
        }
    }

    /// Returns the name that distinguishes the branches of a union.
    fn label(&self) -> &str {
        if self.name.is_empty() { self.keyword() } else { &self.name }
    }
}

/// Splits a full name into its namespace, which may be empty, and its simple name.
fn split_name(name: &str) -> (&str, &str) {
    name.rsplit_once('.').unwrap_or(("", name))
}

impl Schema {
    pub(crate) fn record_name(&self) -> Option<&str> {
        Some(self.types[self.root].name.as_str()).filter(|name| !name.is_empty())
    }

    pub(crate) fn check_defaults(&self, budget: &Budget) -> Result<()> {
        for record in &self.types[self.first_own..] {
            let Kind::Record { fields, .. } = &record.kind else { continue };
            for (name, field) in fields.iter().filter(|(_, field)| field.default.is_some()) {
                if !self.is_value_of(field.type_id, field.default.as_ref(), 0, budget)? {
                    bail!("the default of the field '{}.{name}' does not match its type", record.name);
                }
            }
        }
        Ok(())
    }

    fn is_value_of(&self, id: TypeId, value: Option<&Json>, depth: usize, budget: &Budget) -> Result<bool> {
        let Some(value) = value.filter(|_| depth < RECURSION_MAX) else { return Ok(false) };
        let kind = &self.types[id].kind;
        let parts: Vec<(TypeId, Option<&Json>)> = match (kind, value) {
            (Kind::Primitive("null"), Json::Null)
            | (Kind::Primitive("boolean"), Json::Bool(_))
            | (Kind::Primitive("float" | "double"), Json::Number(_))
            | (Kind::Primitive("bytes" | "string") | Kind::Fixed(_), Json::String(_)) => return Ok(true),
            (Kind::Primitive("float" | "double"), Json::String(text)) => {
                return Ok(matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity"));
            }
            (Kind::Primitive("int"), _) => return Ok(value.as_number::<i32>().is_some()),
            (Kind::Primitive("long"), _) => return Ok(value.as_number::<i64>().is_some()),
            (Kind::Enum { symbols, .. }, Json::String(symbol)) => {
                return budget.spend_on(symbol).map(|()| symbols.contains(symbol));
            }
            (Kind::Array(id), Json::Array(items)) => items.iter().map(|item| (*id, Some(item))).collect(),
            (Kind::Map(id), Json::Object(members)) => {
                members.values().map(|item| (*id, Some(item))).collect()
            }
            (Kind::Union(branches), _) => branches.iter().map(|id| (*id, Some(value))).collect(),
            (Kind::Record { fields, .. }, Json::Object(members)) => fields
                .iter()
                .map(|(name, field)| (field.type_id, members.get(name).or(field.default.as_ref())))
                .collect(),
            _ => return Ok(false),
        };
        budget.spend(parts.len())?;
        // One valid part decides for a union, and one invalid part for any other type.
        let is_union = matches!(kind, Kind::Union(_));
        for (id, part) in parts {
            if self.is_value_of(id, part, depth + 1, budget)? == is_union {
                return Ok(is_union);
            }
        }
        Ok(!is_union)
    }
}
