//! Builds an Avro schema from its JSON.
//!
//! Namespaces are not validated, because Avro did not do so before 1.12, and many contain hyphens.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::{IndexMap, IndexSet};

use super::{Field, Kind, PRIMITIVES, Schema, Type, TypeId, split_name};
use crate::json::{Json, Object};
use crate::{Budget, Error, NAME_BYTES_MAX, NESTING_MAX, Result, in_reference};

/// The attributes that are not custom properties.
const TYPE_ATTRIBUTES: [&str; 10] =
    ["doc", "fields", "items", "name", "namespace", "size", "symbols", "values", "type", "aliases"];
const FIELD_ATTRIBUTES: [&str; 6] = ["default", "doc", "name", "order", "type", "aliases"];

struct Parser<'a> {
    types: Vec<Type>,
    names: BTreeMap<String, TypeId>,
    /// The first type of the text that is being parsed. It may define the names of earlier texts again.
    first_own: TypeId,
    budget: &'a Budget,
}

impl Schema {
    pub(crate) fn parse(text: &str, references: &[(&str, &str)], budget: &Budget) -> Result<Self> {
        let mut parser = Parser { types: Vec::new(), names: BTreeMap::new(), first_own: 0, budget };
        for (name, text) in references {
            in_reference(name, parser.document(text))?;
        }
        let root = parser.document(text)?;
        Ok(Self { types: parser.types, root, first_own: parser.first_own })
    }
}

impl Parser<'_> {
    fn document(&mut self, text: &str) -> Result<TypeId> {
        self.first_own = self.types.len();
        let mut json = Json::parse(text, true, self.budget)?;
        json.visit_mut(&|value| {
            if let Json::Number(text) = value
                && text.contains(['.', 'e', 'E'])
                && let Some(number) = java_double(text)
            {
                *text = number;
            }
        });
        let root = self.any_type(&json, "", 0)?;
        match self.types[self.first_own..].iter().find(|one| matches!(one.kind, Kind::Undefined)) {
            Some(one) => bail!("the type '{}' is not defined; define it, or add a reference to it", one.name),
            None => Ok(root),
        }
    }

    fn add(&mut self, new_type: Type) -> Result<TypeId> {
        self.budget.spend(4)?;
        if !new_type.name.is_empty() {
            self.names.insert(new_type.name.clone(), self.types.len());
        }
        self.types.push(new_type);
        Ok(self.types.len() - 1)
    }

    fn any_type(&mut self, json: &Json, namespace: &str, depth: usize) -> Result<TypeId> {
        if depth > NESTING_MAX {
            bail!("types are nested more than {NESTING_MAX} levels deep");
        }
        let keyword = match json {
            Json::Array(branches) => return self.union(branches, namespace, depth),
            Json::String(name) => name,
            Json::Object(_) => text_of(json, "type", "a type")?,
            _ => bail!("expected a type name in quotes, an object or a union, but found {json}"),
        };
        let mut inner = |key: &str| match json.get(key) {
            Some(inner) => self.any_type(inner, namespace, depth + 1),
            None => bail!("the {keyword} has no \"{key}\""),
        };
        let kind = match (keyword, json) {
            ("array", Json::Object(_)) => Kind::Array(inner("items")?),
            ("map", Json::Object(_)) => Kind::Map(inner("values")?),
            ("record" | "error" | "enum" | "fixed", Json::Object(_)) => {
                return self.definition(json, keyword, namespace, depth);
            }
            _ => match PRIMITIVES.iter().find(|name| **name == keyword) {
                Some(name) => Kind::Primitive(name),
                None => return self.named(keyword, namespace),
            },
        };
        self.add(Type { kind, properties: properties(json, &TYPE_ATTRIBUTES), ..Type::default() })
    }

    fn named(&mut self, written: &str, namespace: &str) -> Result<TypeId> {
        let name = self.full_name(written, namespace)?;
        match self.names.get(&name).or_else(|| self.names.get(written)) {
            Some(id) => Ok(*id),
            None => self.add(Type { name, ..Type::default() }),
        }
    }

    fn union(&mut self, branches: &[Json], namespace: &str, depth: usize) -> Result<TypeId> {
        let (mut ids, mut labels) = (Vec::new(), BTreeSet::new());
        for branch in branches {
            if branch.as_array().is_some() {
                bail!("a union cannot directly contain another union");
            }
            let id = self.any_type(branch, namespace, depth)?;
            if !labels.insert(self.types[id].label().to_owned()) {
                bail!("a union contains '{}' twice", self.types[id].label());
            }
            ids.push(id);
        }
        self.add(Type { kind: Kind::Union(ids), ..Type::default() })
    }

    fn definition(&mut self, json: &Json, keyword: &str, namespace: &str, depth: usize) -> Result<TypeId> {
        let namespace = json.get("namespace").and_then(Json::as_str).unwrap_or(namespace);
        let name = self.full_name(text_of(json, "name", &format!("the {keyword}"))?, namespace)?;
        let (namespace, simple_name) = split_name(&name);
        check_name(simple_name)?;
        let known = self.names.get(&name).copied().filter(|id| *id >= self.first_own);
        let id = match known {
            _ if PRIMITIVES.contains(&name.as_str()) => bail!("'{name}' is the name of a primitive type"),
            Some(id) if matches!(self.types[id].kind, Kind::Undefined) => id,
            Some(_) => self.add(Type::default())?,
            None => self.add(Type { name: name.clone(), ..Type::default() })?,
        };
        // Marks the name as defined while its fields are parsed.
        self.types[id].kind = Kind::Fixed(usize::MAX);
        let mut properties = properties(json, &TYPE_ATTRIBUTES);
        let kind = match keyword {
            "enum" => enum_kind(json, &name, properties.shift_remove("default"))?,
            "fixed" => match json.get("size").and_then(Json::as_number::<i32>).map(usize::try_from) {
                Some(Ok(size)) => Kind::Fixed(size),
                _ => bail!("the fixed type '{name}' needs a \"size\" of 0 or more"),
            },
            _ => Kind::Record { fields: self.fields(json, &name, depth)?, is_error: keyword == "error" },
        };
        let aliases =
            aliases(json)?.iter().map(|alias| self.full_name(alias, namespace)).collect::<Result<_>>()?;
        self.types[id] = Type { kind, name, doc: doc(json), aliases, properties };
        // As in Java, a definition may be repeated.
        match known.unwrap_or(id) {
            first if self.is_same(first, id) => Ok(first),
            _ => bail!("the type '{}' has two different definitions", self.types[id].name),
        }
    }

    fn is_same(&self, one_id: TypeId, other_id: TypeId) -> bool {
        let (one, other) = (&self.types[one_id], &self.types[other_id]);
        let same = |(one, other): (&TypeId, &TypeId)| {
            one == other || (self.types[*one].name.is_empty() && self.is_same(*one, *other))
        };
        one_id == other_id
            || one.properties == other.properties
                && match (&one.kind, &other.kind) {
                    (Kind::Primitive(one), Kind::Primitive(other)) => one == other,
                    (Kind::Fixed(one), Kind::Fixed(other)) => one == other,
                    (Kind::Enum { symbols, .. }, Kind::Enum { symbols: others, .. }) => {
                        symbols.iter().eq(others)
                    }
                    (Kind::Array(one), Kind::Array(other)) | (Kind::Map(one), Kind::Map(other)) => {
                        same((one, other))
                    }
                    (Kind::Union(all), Kind::Union(others)) => {
                        all.len() == others.len() && all.iter().zip(others).all(same)
                    }
                    (Kind::Record { fields, .. }, Kind::Record { fields: others, .. }) => {
                        let mut pairs = fields.values().zip(others.values());
                        fields.keys().eq(others.keys())
                            && pairs.all(|(one, other)| {
                                one.default == other.default && same((&one.type_id, &other.type_id))
                            })
                    }
                    _ => false,
                }
    }

    fn fields(&mut self, json: &Json, record: &str, depth: usize) -> Result<IndexMap<String, Field>> {
        let Some(list) = json.get("fields").and_then(Json::as_array) else {
            bail!("the record '{record}' needs an array \"fields\"");
        };
        let mut fields = IndexMap::new();
        for json in list {
            let name = text_of(json, "name", "a field")?;
            let field = check_name(name).and_then(|()| self.field(json, split_name(record).0, depth));
            let field = field.map_err(|error| match error.0.starts_with("field ") {
                true => error,
                false => Error(format!("field '{record}.{name}': {error}")),
            })?;
            if fields.insert(name.to_owned(), field).is_some() {
                bail!("the record '{record}' has two fields named '{name}'");
            }
        }
        Ok(fields)
    }

    fn field(&mut self, json: &Json, namespace: &str, depth: usize) -> Result<Field> {
        let Some(field_type) = json.get("type") else { bail!("it has no \"type\"") };
        let type_id = self.any_type(field_type, namespace, depth + 1)?;
        let order = json.get("order").map(|order| order.as_str().unwrap_or_default().to_ascii_lowercase());
        let order = order.filter(|order| order != "ascending");
        if !matches!(order.as_deref(), None | Some("descending" | "ignore")) {
            bail!("its \"order\" must be ascending, descending or ignore");
        }
        let is_float = matches!(self.types[type_id].kind, Kind::Primitive("float" | "double"));
        let default = json.get("default").map(|default| {
            let number = default.as_str().filter(|_| is_float).and_then(java_double);
            number.map_or_else(|| default.clone(), Json::Number)
        });
        let aliases = aliases(json)?.into_iter().map(str::to_owned).collect();
        Ok(Field {
            type_id,
            doc: doc(json),
            default,
            order,
            aliases,
            properties: properties(json, &FIELD_ATTRIBUTES),
        })
    }

    fn full_name(&self, name: &str, namespace: &str) -> Result<String> {
        let full_name = match name.rsplit_once('.').unwrap_or((namespace, name)) {
            ("", name) => name.to_owned(),
            (namespace, name) => format!("{namespace}.{name}"),
        };
        if full_name.len() > NAME_BYTES_MAX {
            bail!("a name is longer than {NAME_BYTES_MAX} bytes");
        }
        self.budget.spend_on(&full_name).map(|()| full_name)
    }
}

fn enum_kind(json: &Json, name: &str, default: Option<Json>) -> Result<Kind> {
    let Some(list) = json.get("symbols").and_then(Json::as_strings) else {
        bail!("the enum '{name}' needs an array of strings \"symbols\"");
    };
    let mut symbols = IndexSet::new();
    for symbol in list {
        check_name(symbol)?;
        if !symbols.insert(symbol.to_owned()) {
            bail!("the enum '{name}' has the symbol '{symbol}' twice");
        }
    }
    let default = default.as_ref().and_then(Json::as_str).map(str::to_owned);
    if default.as_ref().is_some_and(|default| !symbols.contains(default)) {
        bail!("the default of the enum '{name}' is not one of its symbols");
    }
    Ok(Kind::Enum { symbols, default })
}

fn text_of<'a>(json: &'a Json, key: &str, owner: &str) -> Result<&'a str> {
    json.get(key).and_then(Json::as_str).ok_or_else(|| Error(format!("{owner} needs a string \"{key}\"")))
}

fn doc(json: &Json) -> Option<String> {
    json.get("doc")?.as_str().map(str::to_owned)
}

fn aliases(json: &Json) -> Result<Vec<&str>> {
    let aliases = json.get("aliases").map_or(Some(Vec::new()), Json::as_strings);
    aliases.ok_or_else(|| Error("\"aliases\" must be an array of strings".into()))
}

fn properties(json: &Json, attributes: &[&str]) -> Object {
    let members = json.as_object().into_iter().flatten();
    let custom = members.filter(|(key, _)| !attributes.contains(&key.as_str()));
    custom.map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn check_name(name: &str) -> Result<()> {
    let is_valid = name.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && name.chars().all(|character| character.is_alphanumeric() || character == '_');
    if !is_valid || name.len() > NAME_BYTES_MAX {
        bail!("'{name:.80}' is not a valid name: use letters, digits and '_', and do not begin with a digit");
    }
    Ok(())
}

/// Rewrites a finite number as Java's `Double.toString` does.
fn java_double(text: &str) -> Option<String> {
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite())?;
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return Some(format!("{number:?}"));
    }
    let text = format!("{number:E}");
    Some(if text.contains('.') { text } else { text.replace('E', ".0E") })
}
