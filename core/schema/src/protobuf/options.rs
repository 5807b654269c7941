//! Converts Protobuf options between their text and their encoding in a descriptor.
//!
//! Invariant: all spellings of the same options have the same encoding.

use std::collections::BTreeMap;

use super::model::{Field, Options, Value};
use super::pool::{Pool, search};
use super::wire::{self, Fields, Writer};
use crate::{Budget, Error, NESTING_MAX, Result};

/// The number of `uninterpreted_option`.
const UNINTERPRETED: i32 = 999;

fn options_type(kind: &str) -> String {
    format!("google.protobuf.{kind}Options")
}

/// Decodes options that come from a descriptor. `kind` is their owner's, such as `Field`.
pub(super) fn interpret(pool: &Pool, kind: &str, options: &mut Options, budget: &Budget) -> Result<()> {
    if let [(name, Value::Bytes(bytes))] = &options[..]
        && name.is_empty()
    {
        let members = decode(pool, &options_type(kind), bytes, 0, budget)?.into_iter();
        let members = members.filter(|(name, _)| name != "map_entry");
        *options = members.map(|(name, value)| (name.replace('[', "(").replace(']', ")"), value)).collect();
    }
    Ok(())
}

fn decode(pool: &Pool, message: &str, bytes: &[u8], depth: usize, budget: &Budget) -> Result<Options> {
    if depth > NESTING_MAX {
        bail!("an option is nested more than {NESTING_MAX} levels deep");
    }
    let mut members = Vec::new();
    for (number, occurrences) in Fields::read(bytes, budget)?.0 {
        // Text has no way to name a field that no import declares.
        let Some((name, field)) = pool.field(message, number) else { continue };
        let nested =
            |bytes: &[u8]| decode(pool, &field.type_name.full, bytes, depth + 1, budget).map(Value::Message);
        let values = match field.is_message() {
            true => wire::messages(field, &occurrences, budget)?.iter().map(|bytes| nested(bytes)).collect(),
            false => wire::scalars(pool, field, &occurrences, budget),
        };
        for value in values? {
            budget.spend_on(&name)?;
            members.push((name.clone(), value));
        }
    }
    Ok(members)
}

pub(super) struct OptionEncoder<'a> {
    pub(super) pool: &'a Pool,
    /// Whether undeclared options are included, in a form that serves only for comparisons.
    pub(super) keeps_unknown: bool,
    pub(super) budget: &'a Budget,
}

impl OptionEncoder<'_> {
    pub(super) fn encode(&self, kind: &str, scope: &str, options: &Options) -> Result<Writer> {
        match options.is_empty() {
            true => Ok(Writer::default()),
            false => self.message(&options_type(kind), scope, options.iter().collect()),
        }
    }

    fn find(&self, message: &str, scope: &str, name: &str) -> Result<Option<&Field>> {
        self.budget.spend_on(message)?;
        if name.starts_with(['(', '[']) {
            let find = |name: &str| self.pool.extension(name).filter(|field| field.extendee.full == message);
            return Ok(search(scope, &name[1..name.len() - 1], self.budget, find)?.map(|(_, field)| field));
        }
        let message = self.pool.get(message)?;
        // A group may be given by the name of its type.
        let number = message.numbers.get(name).or_else(|| message.numbers.get(&name.to_ascii_lowercase()));
        Ok(number.and_then(|number| message.fields.get(number)))
    }

    fn message(&self, message: &str, scope: &str, members: Vec<&(String, Value)>) -> Result<Writer> {
        let mut out = Writer::default();
        let mut fields: BTreeMap<i32, (&Field, Vec<&Value>)> = BTreeMap::new();
        for (name, value) in members {
            let values = if let Value::List(items) = value { items } else { std::slice::from_ref(value) };
            match self.find(message, scope, name)? {
                Some(field) => fields.entry(field.number).or_insert((field, Vec::new())).1.extend(values),
                None if self.keeps_unknown => out.bytes(UNINTERPRETED, format!("{name}{value:?}")),
                None => {}
            }
        }
        fields
            .values()
            .try_for_each(|(field, values)| self.field(field, scope, values, &mut out))
            .map(|()| out)
    }

    fn field(&self, field: &Field, scope: &str, values: &[&Value], out: &mut Writer) -> Result<()> {
        let invalid =
            || Error(format!("the option '{}' needs a value of the type {}", field.name, field.kind));
        let mut messages: Vec<Vec<&(String, Value)>> = Vec::new();
        for value in values {
            match value {
                Value::Message(members) if field.is_message() => messages.push(members.iter().collect()),
                Value::Path(member) if field.is_message() => messages.push(vec![member]),
                Value::Bytes(bytes) if matches!(field.kind, "string" | "bytes") => {
                    out.bytes(field.number, bytes)
                }
                Value::Word(word) => {
                    let number = wire::parse_number(self.pool, field, word).ok_or_else(invalid)?;
                    out.number(field.number, field.kind, number);
                }
                _ => return Err(invalid()),
            }
        }
        if messages.len() > 1 && !field.is_repeated() {
            messages = vec![messages.concat()];
        }
        let encode = |members| self.message(&field.type_name.full, scope, members).map(|writer| writer.0);
        let mut encoded = messages.into_iter().map(encode).collect::<Result<Vec<_>>>()?;
        if encoded.len() > 1 && self.pool.get(&field.type_name.full)?.is_map_entry {
            encoded.sort_unstable();
        }
        for bytes in encoded {
            if field.kind == "group" {
                out.group(field.number, &bytes)
            } else {
                out.bytes(field.number, bytes)
            }
        }
        Ok(())
    }
}
