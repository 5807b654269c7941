//! Prints an Avro schema as Java's `Schema.toString()` does. A named type is defined where it is first used.

use super::{Field, Kind, PRIMITIVES, Schema, Type, TypeId, split_name};
use crate::json::{Json, Object};
use crate::output::Output;
use crate::{NESTING_MAX, Result, TEXT_BYTES_MAX};

struct Printer<'a> {
    types: &'a [Type],
    /// Whether each type is printed by its name alone.
    is_known: Vec<bool>,
    normalize: bool,
    out: Output,
}

impl Schema {
    /// With `normalize`, type names are written in full, and properties and aliases are sorted.
    pub(crate) fn print(&self, normalize: bool, inlines_references: bool) -> Result<String> {
        let is_known = (0..self.types.len()).map(|id| id < self.first_own && !inlines_references).collect();
        let mut printer =
            Printer { types: &self.types, is_known, normalize, out: Output::new(TEXT_BYTES_MAX) };
        printer.any_type(self.root, "", 0)?;
        Ok(printer.out.finish())
    }
}

impl Printer<'_> {
    fn any_type(&mut self, id: TypeId, namespace: &str, depth: usize) -> Result<()> {
        if depth > NESTING_MAX {
            bail!("types are nested more than {NESTING_MAX} levels deep");
        }
        let one = &self.types[id];
        match &one.kind {
            Kind::Primitive(name) if one.properties.is_empty() => self.out.string(name),
            Kind::Union(branches) => {
                self.out.raw("[")?;
                for branch in branches {
                    self.out.element()?;
                    self.any_type(*branch, namespace, depth)?;
                }
                self.out.raw("]")
            }
            _ if !one.name.is_empty() && std::mem::replace(&mut self.is_known[id], true) => {
                self.out.string(relative_name(&one.name, if self.normalize { "" } else { namespace }))
            }
            _ => self.definition(one, namespace, depth),
        }
    }

    fn definition(&mut self, one: &Type, enclosing: &str, depth: usize) -> Result<()> {
        let (namespace, name) = split_name(&one.name);
        self.out.raw("{")?;
        self.text("type", Some(one.keyword()))?;
        if !name.is_empty() {
            self.text("name", Some(name))?;
            self.text("namespace", (namespace != enclosing).then_some(namespace))?;
            self.text("doc", one.doc.as_deref())?;
        }
        match &one.kind {
            Kind::Array(inner) | Kind::Map(inner) => {
                self.out.key(if matches!(one.kind, Kind::Map(_)) { "values" } else { "items" })?;
                self.any_type(*inner, enclosing, depth + 1)?;
            }
            Kind::Record { fields, .. } => {
                self.out.raw(",\"fields\":[")?;
                for (name, field) in fields {
                    self.field(name, field, namespace, depth)?;
                }
                self.out.raw("]")?;
            }
            Kind::Enum { symbols, default } => {
                self.strings("symbols", symbols.iter().cloned().collect())?;
                self.text("default", default.as_deref())?;
            }
            Kind::Fixed(size) => self.out.raw(&format!(",\"size\":{size}"))?,
            _ => {}
        }
        self.properties(&one.properties)?;
        // Without the dot, an alias without a namespace would be read as part of this one.
        let alias = |alias: &String| match alias.contains('.') || namespace.is_empty() {
            true => relative_name(alias, namespace).to_owned(),
            false => format!(".{alias}"),
        };
        self.aliases(one.aliases.iter().map(alias).collect())?;
        self.out.raw("}")
    }

    fn field(&mut self, name: &str, field: &Field, namespace: &str, depth: usize) -> Result<()> {
        self.out.element()?;
        self.out.raw("{")?;
        self.text("name", Some(name))?;
        self.out.key("type")?;
        self.any_type(field.type_id, namespace, depth + 1)?;
        self.text("doc", field.doc.as_deref())?;
        if let Some(default) = &field.default {
            self.member("default", default)?;
        }
        self.text("order", field.order.as_deref())?;
        self.aliases(field.aliases.iter().cloned().collect())?;
        self.properties(&field.properties)?;
        self.out.raw("}")
    }

    fn text(&mut self, key: &str, text: Option<&str>) -> Result<()> {
        let Some(text) = text else { return Ok(()) };
        self.out.key(key)?;
        self.out.string(text)
    }

    fn member(&mut self, key: &str, value: &Json) -> Result<()> {
        self.out.key(key)?;
        if self.normalize { self.out.value(value.sorted()) } else { self.out.value(value) }
    }

    fn strings(&mut self, key: &str, strings: Vec<String>) -> Result<()> {
        self.member(key, &Json::Array(strings.into_iter().map(Json::String).collect()))
    }

    fn aliases(&mut self, mut aliases: Vec<String>) -> Result<()> {
        if self.normalize {
            aliases.sort_unstable();
        }
        if aliases.is_empty() { Ok(()) } else { self.strings("aliases", aliases) }
    }

    fn properties(&mut self, properties: &Object) -> Result<()> {
        let mut keys: Vec<&str> = properties.keys().map(String::as_str).collect();
        if self.normalize {
            keys.sort_unstable();
        }
        keys.into_iter().try_for_each(|key| self.member(key, &properties[key]))
    }
}

/// Returns the simple name of a type in `namespace`, unless that is a keyword. Otherwise returns the full name.
fn relative_name<'a>(full_name: &'a str, namespace: &str) -> &'a str {
    let (own_namespace, name) = split_name(full_name);
    let is_keyword =
        PRIMITIVES.contains(&name) || matches!(name, "record" | "enum" | "array" | "map" | "union" | "fixed");
    if own_namespace == namespace && !is_keyword { name } else { full_name }
}
