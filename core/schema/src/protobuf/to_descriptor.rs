//! Encodes a linked file as a `FileDescriptorProto`. The field numbers are those of `descriptor.proto`, which is in
//! `builtin/google_protobuf.txt`.

use std::collections::BTreeSet;

use super::lexer::escape;
use super::model::{EDITIONS, Enum, Field, File, LABELS, Message, Options, Service, TYPE_NAMES, Value, join};
use super::options::OptionEncoder;
use super::pool::Pool;
use super::wire::{Writer, number_text, parse_number};
use crate::{Budget, Error, Result};

/// The file name that Confluent's clients expect. A schema has none of its own.
const FILE_NAME: &str = "default";

struct Encoder<'a> {
    is_proto3: bool,
    options: OptionEncoder<'a>,
}

pub(super) fn encode(file: &File, pool: &Pool, keeps_unknown: bool, budget: &Budget) -> Result<Vec<u8>> {
    let encoder = Encoder {
        is_proto3: file.syntax == "proto3",
        options: OptionEncoder { pool, keeps_unknown, budget },
    };
    let (package, mut out) = (&file.body.name, named(FILE_NAME));
    if !package.is_empty() {
        out.bytes(2, package);
    }
    for (index, (path, modifier)) in (0..).zip(&file.imports) {
        out.bytes(3, path);
        if !modifier.is_empty() {
            out.int32(if *modifier == "public" { 10 } else { 11 }, index);
        }
    }
    encoder.declarations(&mut out, [4, 5, 7], package, &file.body)?;
    for service in &file.services {
        out.bytes(6, encoder.service(package, service)?);
    }
    encoder.options(&mut out, 8, "File", package, &file.body.options)?;
    if let Some((_, edition)) = EDITIONS.iter().find(|(name, _)| *name == file.syntax) {
        out.bytes(12, "editions");
        out.int32(14, *edition);
    } else if encoder.is_proto3 {
        out.bytes(12, file.syntax);
    }
    Ok(out.0)
}

fn named(name: &str) -> Writer {
    let mut out = Writer::default();
    out.bytes(1, name);
    out
}

fn range(start: i32, end: i32) -> Writer {
    let mut out = Writer::default();
    out.int32(1, start);
    out.int32(2, end);
    out
}

fn number_of(names: &[&str], name: &str) -> i32 {
    names.iter().position(|known| *known == name).unwrap_or(0) as i32
}

impl Encoder<'_> {
    fn options(
        &self,
        out: &mut Writer,
        number: i32,
        kind: &str,
        scope: &str,
        options: &Options,
    ) -> Result<()> {
        let encoded = self.options.encode(kind, scope, options)?;
        if !encoded.0.is_empty() {
            out.bytes(number, encoded);
        }
        Ok(())
    }

    fn declarations(
        &self,
        out: &mut Writer,
        [messages, enums, extensions]: [i32; 3],
        scope: &str,
        parent: &Message,
    ) -> Result<()> {
        for message in &parent.messages {
            out.bytes(messages, self.message(&join(scope, &message.name), message)?);
        }
        for one in &parent.enums {
            out.bytes(enums, self.enumeration(scope, one)?);
        }
        for field in &parent.extensions {
            let mut encoded = self.field(scope, field)?;
            encoded.bytes(2, format!(".{}", field.extendee.full));
            out.bytes(extensions, encoded);
        }
        Ok(())
    }

    fn message(&self, scope: &str, message: &Message) -> Result<Writer> {
        let (mut out, mut oneofs) = (named(&message.name), Vec::new());
        let mut names: BTreeSet<String> = message.fields.iter().map(|field| field.name.clone()).collect();
        for (name, options) in &message.oneofs {
            let mut oneof = named(name);
            self.options(&mut oneof, 2, "Oneof", scope, options)?;
            oneofs.push(oneof);
            names.insert(name.clone());
        }
        for field in &message.fields {
            let (mut encoded, mut oneof) = (self.field(scope, field)?, field.oneof);
            // proto3's `optional` is a oneof of its own, which protoc names in this way.
            if self.is_proto3 && field.label == "optional" {
                let mut name = format!("_{}", field.name.strip_prefix('_').unwrap_or(&field.name));
                while !names.insert(name.clone()) {
                    name.insert(0, 'X');
                }
                oneof = Some(oneofs.len());
                oneofs.push(named(&name));
            }
            oneof.into_iter().for_each(|index| encoded.int32(9, index as i32));
            out.bytes(2, encoded);
        }
        self.declarations(&mut out, [3, 4, 6], scope, message)?;
        for ((start, end), options) in &message.extension_ranges {
            let mut encoded = range(*start, end + 1);
            self.options(&mut encoded, 3, "ExtensionRange", scope, options)?;
            out.bytes(5, encoded);
        }
        self.options(&mut out, 7, "Message", scope, &message.all_options())?;
        oneofs.iter().for_each(|oneof| out.bytes(8, oneof));
        message.reserved.ranges.iter().for_each(|(start, end)| out.bytes(9, range(*start, end + 1)));
        message.reserved.names.iter().for_each(|name| out.bytes(10, name));
        Ok(out)
    }

    fn field(&self, scope: &str, field: &Field) -> Result<Writer> {
        let mut out = named(&field.name);
        out.int32(3, field.number);
        out.int32(4, number_of(&LABELS, field.label).max(1));
        out.int32(5, number_of(&TYPE_NAMES, field.kind));
        if field.has_named_type() {
            out.bytes(6, format!(".{}", field.type_name.full));
        }
        if let Some(default) = &field.default {
            let invalid = || {
                Error(format!("the default of the field '{scope}.{}' does not match its type", field.name))
            };
            out.bytes(7, self.default_text(field, default).ok_or_else(invalid)?);
        }
        self.options(&mut out, 8, "Field", scope, &field.options)?;
        field.json_name.iter().for_each(|name| out.bytes(10, name));
        if self.is_proto3 && field.label == "optional" {
            out.int32(17, 1);
        }
        Ok(out)
    }

    fn default_text(&self, field: &Field, default: &Value) -> Option<String> {
        let pool = self.options.pool;
        match (field.kind, default) {
            ("string", Value::Bytes(bytes)) => String::from_utf8(bytes.clone()).ok(),
            ("bytes", Value::Bytes(bytes)) => Some(escape(bytes, false).replace('\'', "\\'")),
            (_, Value::Word(word)) => {
                let text = number_text(pool, field, parse_number(pool, field, word)?).ok()?;
                Some(text.trim_end_matches(".0").to_owned())
            }
            _ => None,
        }
    }

    fn enumeration(&self, scope: &str, one: &Enum) -> Result<Writer> {
        let mut out = named(&one.name);
        for (number, name, options) in &one.values {
            let mut value = named(name);
            value.int32(2, *number);
            self.options(&mut value, 3, "EnumValue", scope, options)?;
            out.bytes(2, value);
        }
        self.options(&mut out, 3, "Enum", scope, &one.options)?;
        one.reserved.ranges.iter().for_each(|(start, end)| out.bytes(4, range(*start, *end)));
        one.reserved.names.iter().for_each(|name| out.bytes(5, name));
        Ok(out)
    }

    fn service(&self, scope: &str, service: &Service) -> Result<Writer> {
        let mut out = named(&service.name);
        for method in &service.methods {
            let mut encoded = named(&method.name);
            for ((name, is_stream), (name_number, stream_number)) in method.types.iter().zip([(2, 5), (3, 6)])
            {
                encoded.bytes(name_number, format!(".{}", name.full));
                if *is_stream {
                    encoded.int32(stream_number, 1);
                }
            }
            self.options(&mut encoded, 4, "Method", scope, &method.options)?;
            out.bytes(2, encoded);
        }
        self.options(&mut out, 3, "Service", scope, &service.options).map(|()| out)
    }
}
