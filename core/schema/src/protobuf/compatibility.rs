//! Checks that a reader's Protobuf schema can read the records of a writer's. Messages are matched by full name, and
//! fields by number. Imported messages are compared too if a field uses them.

use std::collections::{BTreeMap, BTreeSet};

use super::Schema;
use super::model::Field;
use super::pool::{Pool, Type};
use crate::{Budget, FINDINGS_MAX, Incompatibility, Result};

struct Check<'a> {
    reader: &'a Pool,
    writer: &'a Pool,
    /// The reader's and the writer's name of each message that is still to be compared.
    pending: Vec<(&'a str, &'a str)>,
    found: Vec<Incompatibility>,
}

pub(crate) fn check(reader: &Schema, writer: &Schema, budget: &Budget) -> Result<Vec<Incompatibility>> {
    let (reads, writes) = (&reader.file.body.name, &writer.file.body.name);
    if reads != writes {
        let reason = format!("the reader has the package '{reads}', and the writer '{writes}'");
        return Ok(vec![Incompatibility::new("PACKAGE_CHANGED", "package", reason)]);
    }
    let mut check =
        Check { reader: &reader.pool, writer: &writer.pool, pending: Vec::new(), found: Vec::new() };
    let is_own_message = |one: &Type| one.file.is_empty() && !one.is_enum;
    for (name, _) in
        writer.pool.types.iter().rev().filter(|(_, one)| is_own_message(one) && !one.is_map_entry)
    {
        match reader.pool.types.get(name).is_some_and(is_own_message) {
            true => check.pending.push((name, name)),
            false => check.found.push(Incompatibility::new(
                "MESSAGE_REMOVED",
                name,
                "only the writer has this message",
            )),
        }
    }
    let mut compared = BTreeSet::new();
    while let Some((reads, writes)) = check.pending.pop() {
        if compared.insert((reads, writes)) {
            let (reader, writer) = (reader.pool.get(reads)?, writer.pool.get(writes)?);
            budget.spend(1 + reader.fields.len() + writer.fields.len())?;
            check.fields(reads, reader, writer)?;
            check.oneofs(reads, reader, writer);
        }
    }
    Ok(check.found)
}

/// Returns one name for all types that can read each other.
fn type_group(field: &Field) -> &'static str {
    match field.kind {
        "int32" | "int64" | "uint32" | "uint64" | "bool" | "enum" => "int64",
        "sint32" => "sint64",
        "sfixed32" => "fixed32",
        "sfixed64" => "fixed64",
        "string" => "bytes",
        other => other,
    }
}

fn type_name(field: &Field) -> &str {
    if field.has_named_type() { &field.type_name.full } else { field.kind }
}

impl<'a> Check<'a> {
    fn report(&mut self, rule: &'static str, message: &str, field: &Field, reason: &str) {
        if self.found.len() < FINDINGS_MAX {
            let reason = format!("{reason} (field number {})", field.number);
            self.found.push(Incompatibility::new(rule, format!("{message}.{}", field.name), reason));
        }
    }

    fn fields(&mut self, message: &str, reader: &'a Type, writer: &'a Type) -> Result<()> {
        for (number, written) in &writer.fields {
            if written.label == "required" && !reader.fields.contains_key(number) {
                self.report(
                    "REQUIRED_FIELD_REMOVED",
                    message,
                    written,
                    "only the writer has this required field",
                );
            }
        }
        for (number, field) in &reader.fields {
            let written = writer.fields.get(number);
            if field.label == "required" && written.is_none_or(|written| written.label != "required") {
                self.report("REQUIRED_FIELD_ADDED", message, field, "only the reader requires this field");
            }
            written.map_or(Ok(()), |written| self.field(message, field, written))?;
        }
        Ok(())
    }

    fn field(&mut self, message: &str, field: &'a Field, written: &'a Field) -> Result<()> {
        let (reads, writes) = (type_name(field), type_name(written));
        let mismatch = || format!("the reader's type '{reads}' cannot read the writer's '{writes}'");
        if type_group(field) != type_group(written) {
            let has_message = field.is_message() || written.is_message();
            self.report(
                if has_message { "FIELD_KIND_CHANGED" } else { "FIELD_SCALAR_KIND_CHANGED" },
                message,
                field,
                &mismatch(),
            );
        } else if field.is_message() {
            // Renaming a map renames its entry message.
            match reads == writes
                || (self.reader.get(reads)?.is_map_entry && self.writer.get(writes)?.is_map_entry)
            {
                true => self.pending.push((reads, writes)),
                false => self.report("FIELD_NAMED_TYPE_CHANGED", message, field, &mismatch()),
            }
        } else if type_group(field) != "bytes" && field.is_repeated() != written.is_repeated() {
            self.report(
                "FIELD_NUMERIC_LABEL_CHANGED",
                message,
                field,
                "the field is repeated in only one of the schemas",
            );
        }
        Ok(())
    }

    fn oneofs(&mut self, message: &str, reader: &Type, writer: &Type) {
        let read_oneofs: BTreeSet<&String> = reader.oneofs.iter().collect();
        // For each oneof of the reader, the first of its fields that the writer has.
        let mut first_members: BTreeMap<usize, &Field> = BTreeMap::new();
        for (number, written) in &writer.fields {
            let read_index = reader.fields.get(number).and_then(|field| field.oneof);
            if let Some(name) = written.oneof.map(|index| &writer.oneofs[index])
                && read_oneofs.contains(name)
                && read_index.is_none_or(|index| reader.oneofs[index] != *name)
            {
                self.report(
                    "ONEOF_FIELD_REMOVED",
                    message,
                    written,
                    &format!("the reader's oneof '{name}' lacks this field"),
                );
            }
            let Some(index) = read_index else { continue };
            let first = *first_members.entry(index).or_insert(written);
            if first.number != *number && (first.oneof.is_none() || first.oneof != written.oneof) {
                let has_existed = first.oneof.or(written.oneof).is_some();
                let rule = if has_existed {
                    "FIELD_MOVED_TO_EXISTING_ONEOF"
                } else {
                    "MULTIPLE_FIELDS_MOVED_TO_ONEOF"
                };
                let reason = format!(
                    "the writer can set this field together with '{}', but the reader has both in a oneof",
                    first.name
                );
                self.report(rule, message, written, &reason);
            }
        }
    }
}
