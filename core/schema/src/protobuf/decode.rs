//! Decodes a Protobuf message to JSON. Fields have their declared names, and absent ones are left out. A field that
//! the schema lacks appears under its number. Integers keep all their digits, and bytes are base64.

use super::Schema;
use super::model::{Field, Value};
use super::pool::Pool;
use super::wire::{self, Fields, Wire, malformed};
use crate::output::Output;
use crate::{Budget, RECURSION_MAX, Result};

struct Decoder<'a> {
    pool: &'a Pool,
    budget: Budget,
    out: &'a mut Output,
}

impl Schema {
    pub(crate) fn decode(&self, message: &str, payload: &[u8], out: &mut Output) -> Result<()> {
        Decoder { pool: &self.pool, budget: Budget::default(), out }.message(message, payload, 0)
    }
}

impl Decoder<'_> {
    fn message(&mut self, message: &str, bytes: &[u8], depth: usize) -> Result<()> {
        self.out.raw("{")?;
        for (number, occurrences) in Fields::read(bytes, &self.budget)?.0 {
            match self.pool.field(message, number) {
                Some((name, field)) => {
                    self.out.key(&name).and_then(|()| self.field(field, &occurrences, depth + 1))?
                }
                None => self.unknown_field(number, &occurrences)?,
            }
        }
        self.out.raw("}")
    }

    fn unknown_field(&mut self, number: i32, occurrences: &[Wire<'_>]) -> Result<()> {
        self.out.key(&number.to_string())?;
        self.out.raw("[")?;
        for occurrence in occurrences {
            self.out.element()?;
            match occurrence {
                Wire::Number(_, number) => self.out.value(number)?,
                Wire::Bytes(bytes) => self.out.base64(bytes)?,
            }
        }
        self.out.raw("]")
    }

    fn field(&mut self, field: &Field, occurrences: &[Wire<'_>], depth: usize) -> Result<()> {
        if depth > RECURSION_MAX {
            bail!("the value is nested more than {RECURSION_MAX} levels deep");
        }
        if field.is_message() && self.pool.get(&field.type_name.full)?.is_map_entry {
            return self.map(&field.type_name.full, occurrences, depth);
        }
        let separator = |index| if index == 0 { "" } else { "," };
        self.out.raw(if field.is_repeated() { "[" } else { "" })?;
        if field.is_message() {
            for (index, bytes) in wire::messages(field, occurrences, &self.budget)?.iter().enumerate() {
                self.out.raw(separator(index))?;
                self.message(&field.type_name.full, bytes, depth)?;
            }
        } else {
            for (index, value) in
                wire::scalars(self.pool, field, occurrences, &self.budget)?.iter().enumerate()
            {
                self.out.raw(separator(index))?;
                self.scalar(field, value)?;
            }
        }
        self.out.raw(if field.is_repeated() { "]" } else { "" })
    }

    fn scalar(&mut self, field: &Field, value: &Value) -> Result<()> {
        match (field.kind, value) {
            ("bytes", Value::Bytes(bytes)) => self.out.base64(bytes),
            ("float" | "double", _) => {
                self.out.float(text_of(value)?.parse::<f64>().map_err(|_| malformed())?)
            }
            ("string" | "enum", _) => self.out.string(text_of(value)?),
            _ => self.out.raw(text_of(value)?),
        }
    }

    fn map(&mut self, entry_type: &str, entries: &[Wire<'_>], depth: usize) -> Result<()> {
        let fields = &self.pool.get(entry_type)?.fields;
        let (key, value) = fields.get(&1).zip(fields.get(&2)).ok_or_else(malformed)?;
        self.out.raw("{")?;
        for entry in entries {
            let entry = Fields::read(entry.bytes()?, &self.budget)?;
            let keys = wire::scalars(self.pool, key, entry.get(1), &self.budget)?;
            self.out.key(text_of(keys.last().ok_or_else(malformed)?)?)?;
            self.field(value, entry.get(2), depth + 1)?;
        }
        self.out.raw("}")
    }
}

fn text_of(value: &Value) -> Result<&str> {
    match value {
        Value::Word(word) => Ok(word),
        Value::Bytes(bytes) => std::str::from_utf8(bytes).map_err(|_| malformed()),
        _ => Err(malformed()),
    }
}
