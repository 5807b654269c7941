//! Prints a linked Protobuf file as text, without comments.
//!
//! A map or a group declares a nested message where it stands. Other nested messages are therefore printed between the
//! fields wherever that is needed to keep their indexes.

use std::collections::{BTreeMap, VecDeque};

use super::lexer::{escape, is_identifier};
use super::model::{
    Enum, FIELD_NUMBER_MAX, Field, File, Message, Options, Range, Reserved, Service, Value, join,
    map_entry_name,
};
use crate::output::Output;
use crate::{Result, TEXT_BYTES_MAX};

struct Printer {
    out: Output,
    depth: usize,
    is_edition: bool,
}

/// The nested messages of a scope that are still to be printed.
struct Nested<'a> {
    scope: &'a str,
    /// The messages of maps and groups, by the name of their field.
    inline: BTreeMap<&'a str, &'a Message>,
    /// All messages in order, with `None` for the inline ones.
    pending: VecDeque<Option<&'a Message>>,
}

pub(super) fn file(file: &File) -> Result<String> {
    let is_edition = !file.syntax.starts_with("proto");
    let mut printer = Printer { out: Output::new(TEXT_BYTES_MAX), depth: 0, is_edition };
    printer.line(&format!("{} = \"{}\";", if is_edition { "edition" } else { "syntax" }, file.syntax))?;
    if !file.body.name.is_empty() {
        printer.line(&format!("package {};", file.body.name))?;
    }
    printer.paragraph(&file.imports)?;
    for (path, modifier) in &file.imports {
        printer.line(&format!("import {}{};", spaced(modifier), literal(path.as_bytes())))?;
    }
    printer.body(&file.body.name, &file.body)?;
    printer.paragraph(&file.services)?;
    file.services.iter().try_for_each(|service| printer.service(service))?;
    Ok(printer.out.finish())
}

fn spaced(word: &str) -> String {
    if word.is_empty() { String::new() } else { format!("{word} ") }
}

fn literal(bytes: &[u8]) -> String {
    format!("\"{}\"", escape(bytes, true))
}

fn value_text(value: &Value) -> String {
    let member = |(name, value): &(String, Value)| format!("{name}: {}", value_text(value));
    match value {
        Value::Word(word) => word.clone(),
        Value::Bytes(bytes) => literal(bytes),
        Value::List(items) => format!("[{}]", items.iter().map(value_text).collect::<Vec<_>>().join(", ")),
        Value::Message(members) => {
            format!("{{ {} }}", members.iter().map(member).collect::<Vec<_>>().join(", "))
        }
        Value::Path(rest) => option_text(rest),
    }
}

fn option_text((name, value): &(String, Value)) -> String {
    format!("{name}{}{}", if matches!(value, Value::Path(_)) { "." } else { " = " }, value_text(value))
}

fn option_list(options: &Options) -> String {
    let texts: Vec<String> = options.iter().map(option_text).collect();
    if texts.is_empty() { String::new() } else { format!(" [{}]", texts.join(", ")) }
}

fn range_text((start, end): Range, max: i32) -> String {
    match end {
        _ if end == start => start.to_string(),
        _ if end == max => format!("{start} to max"),
        _ => format!("{start} to {end}"),
    }
}

fn type_text(field: &Field) -> &str {
    if field.has_named_type() { &field.type_name.written } else { field.kind }
}

impl<'a> Nested<'a> {
    fn of(scope: &'a str, parent: &'a Message) -> Result<Self> {
        let mut nested =
            Self { scope, inline: BTreeMap::new(), pending: parent.messages.iter().map(Some).collect() };
        let indexes: BTreeMap<String, usize> =
            parent.messages.iter().map(|one| join(scope, &one.name)).zip(0..).collect();
        // Printing an explicit entry as `map<…>` would change the indexes of the messages after it.
        let last_message = parent.messages.iter().rposition(|message| !message.is_map_entry);
        for field in parent.fields.iter().chain(&parent.extensions) {
            let is_at_end = indexes.get(&field.type_name.full).copied() > last_message;
            let is_declared_by_field = |message: &mut &Message| match field.kind {
                "group" => message.name.to_ascii_lowercase() == field.name,
                _ => {
                    message.is_map_entry
                        && (message.is_implicit || is_at_end)
                        && field.is_repeated()
                        && message.name == map_entry_name(&field.name)
                }
            };
            match indexes
                .get(&field.type_name.full)
                .and_then(|index| nested.pending[*index].take_if(is_declared_by_field))
            {
                Some(message) => _ = nested.inline.insert(&field.name, message),
                None if field.kind == "group" => {
                    bail!("the group '{}' has no message of its name", field.name)
                }
                None => {}
            }
        }
        Ok(nested)
    }
}

impl Printer {
    fn line(&mut self, text: &str) -> Result<()> {
        self.out.raw(&format!("{}{text}\n", "  ".repeat(self.depth)))
    }

    /// Prints an empty line before `items`, unless there are none or they begin a block.
    fn paragraph<T>(&mut self, items: &[T]) -> Result<()> {
        let is_needed =
            !items.is_empty() && !["{\n", "\n\n"].iter().any(|end| self.out.as_str().ends_with(end));
        self.out.raw(if is_needed { "\n" } else { "" })
    }

    fn block(&mut self, head: &str, body: &mut dyn FnMut(&mut Self) -> Result<()>) -> Result<()> {
        self.line(&format!("{head} {{"))?;
        self.depth += 1;
        body(self)?;
        self.depth -= 1;
        self.line("}")
    }

    fn options(&mut self, options: &Options) -> Result<()> {
        self.paragraph(options)?;
        options.iter().try_for_each(|option| self.line(&format!("option {};", option_text(option))))
    }

    fn reserved(&mut self, reserved: &Reserved, max: i32) -> Result<()> {
        let is_edition = self.is_edition;
        let name = |name: &String| {
            if is_edition && is_identifier(name) { name.clone() } else { literal(name.as_bytes()) }
        };
        let mut all = reserved
            .ranges
            .iter()
            .map(|range| range_text(*range, max))
            .chain(reserved.names.iter().map(name));
        all.try_for_each(|text| self.line(&format!("reserved {text};")))
    }

    fn body(&mut self, scope: &str, message: &Message) -> Result<()> {
        let nested = &mut Nested::of(scope, message)?;
        self.reserved(&message.reserved, FIELD_NUMBER_MAX)?;
        self.options(&message.all_options())?;
        self.fields(message, nested)?;
        self.paragraph(&message.extension_ranges)?;
        for (range, options) in &message.extension_ranges {
            self.line(&format!(
                "extensions {}{};",
                range_text(*range, FIELD_NUMBER_MAX),
                option_list(options)
            ))?;
        }
        for field in &message.extensions {
            self.paragraph(&message.extensions)?;
            self.messages_before(field, nested)?;
            self.block(&format!("extend {}", field.extendee.written), &mut |printer| {
                printer.field(field, nested)
            })?;
        }
        match nested.pending.make_contiguous() {
            [] => self.paragraph(&message.enums)?,
            messages => self.paragraph(messages)?,
        }
        self.next_messages(nested)?;
        message.enums.iter().try_for_each(|one| self.enumeration(one))
    }

    /// Prints the nested messages up to the next inline one.
    fn next_messages(&mut self, nested: &mut Nested<'_>) -> Result<()> {
        while let Some(Some(message)) = nested.pending.pop_front() {
            let scope = join(nested.scope, &message.name);
            self.block(&format!("message {}", message.name), &mut |printer| printer.body(&scope, message))?;
        }
        Ok(())
    }

    fn messages_before(&mut self, field: &Field, nested: &mut Nested<'_>) -> Result<()> {
        if nested.inline.contains_key(field.name.as_str()) { self.next_messages(nested) } else { Ok(()) }
    }

    fn fields(&mut self, message: &Message, nested: &mut Nested<'_>) -> Result<()> {
        let mut oneofs: BTreeMap<Option<usize>, Vec<&Field>> = BTreeMap::new();
        message.fields.iter().for_each(|field| oneofs.entry(field.oneof).or_default().push(field));
        self.paragraph(&message.fields)?;
        for field in &message.fields {
            let Some(index) = field.oneof else {
                self.messages_before(field, nested)?;
                self.field(field, nested)?;
                continue;
            };
            let Some(members) = oneofs.remove(&field.oneof) else { continue };
            members.iter().try_for_each(|field| self.messages_before(field, nested))?;
            let (name, options) = &message.oneofs[index];
            self.paragraph(&members)?;
            self.block(&format!("oneof {name}"), &mut |printer| {
                printer.options(options)?;
                members.iter().try_for_each(|field| printer.field(field, nested))
            })?;
        }
        Ok(())
    }

    fn field(&mut self, field: &Field, nested: &Nested<'_>) -> Result<()> {
        let default = field.default.clone().map(|value| ("default".to_owned(), value));
        let json_name =
            field.json_name.clone().map(|name| ("json_name".to_owned(), Value::Bytes(name.into())));
        let options = field.options.iter().cloned().chain(default).chain(json_name).collect();
        let (label, name, end) =
            (spaced(field.label), &field.name, format!("= {}{}", field.number, option_list(&options)));
        match nested.inline.get(name.as_str()) {
            Some(group) if field.kind == "group" => self
                .block(&format!("{label}group {} {end}", group.name), &mut |printer| {
                    printer.body(&field.type_name.full, group)
                }),
            Some(entry) => {
                let types: Vec<&str> = entry.fields.iter().map(type_text).collect();
                self.line(&format!("map<{}> {name} {end};", types.join(", ")))
            }
            None => self.line(&format!("{label}{} {name} {end};", type_text(field))),
        }
    }

    fn enumeration(&mut self, one: &Enum) -> Result<()> {
        self.block(&format!("enum {}", one.name), &mut |printer| {
            printer.reserved(&one.reserved, i32::MAX)?;
            printer.options(&one.options)?;
            let mut values = one.values.iter();
            values.try_for_each(|(number, name, options)| {
                printer.line(&format!("{name} = {number}{};", option_list(options)))
            })
        })
    }

    fn service(&mut self, service: &Service) -> Result<()> {
        self.block(&format!("service {}", service.name), &mut |printer| {
            printer.options(&service.options)?;
            for method in &service.methods {
                let [request, response] = method.types.each_ref().map(|(name, is_stream)| {
                    format!("{}{}", if *is_stream { "stream " } else { "" }, name.written)
                });
                let head = format!("rpc {} ({request}) returns ({response})", method.name);
                match method.options.is_empty() {
                    true => printer.line(&format!("{head};"))?,
                    false => printer.block(&head, &mut |printer| printer.options(&method.options))?,
                }
            }
            Ok(())
        })
    }
}
