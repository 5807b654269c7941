//! Parses the statements of a Protobuf file. `pool.rs` then checks names, numbers and types.

use super::lexer::{Lexer, is_identifier};
use super::model::{
    EDITIONS, Enum, FIELD_NUMBER_MAX, Field, File, LABELS, Message, Method, Options, Range, Reserved,
    Service, TYPE_NAMES, TypeName, Value, camel_case, map_entry_name,
};
use crate::{Budget, Result};

pub(super) fn file(text: &str, budget: &Budget) -> Result<File> {
    let lexer = &mut Lexer::new(text, budget);
    let mut file = File { syntax: "proto2", ..File::default() };
    if lexer.accept("syntax") || lexer.accept("edition") {
        lexer.expect("=")?;
        let name = lexer.string()?;
        let syntax =
            ["proto2", "proto3", EDITIONS[0].0, EDITIONS[1].0].into_iter().find(|known| *known == name);
        file.syntax =
            syntax.ok_or_else(|| lexer.error(&format!("the syntax or edition '{name:.80}' is unknown")))?;
        lexer.expect(";")?;
    }
    while lexer.has_statement("")? {
        if file.body.name.is_empty() && lexer.accept("package") {
            file.body.name = lexer.dotted_name()?;
            lexer.expect(";")?;
        } else if lexer.accept("import") {
            let modifier = ["public", "weak"].into_iter().find(|word| lexer.accept(word)).unwrap_or_default();
            file.imports.push((lexer.string()?, modifier));
            lexer.expect(";")?;
        } else if lexer.accept("service") {
            file.services.push(service(lexer)?);
        } else if !declaration(lexer, &mut file.body, 0)? {
            return Err(lexer.expected("message, enum, service, extend, option or import"));
        }
    }
    Ok(file)
}

/// Parses an `option` statement, if one is next.
fn option(lexer: &mut Lexer<'_>, options: &mut Options) -> Result<bool> {
    if !lexer.accept("option") {
        return Ok(false);
    }
    options.push(lexer.option(0)?);
    lexer.expect(";").map(|()| true)
}

/// Parses a statement that both a file and a message may have, if one is next.
fn declaration(lexer: &mut Lexer<'_>, parent: &mut Message, depth: usize) -> Result<bool> {
    if lexer.accept("message") {
        let name = lexer.identifier()?;
        parent.messages.push(message(lexer, name, depth + 1)?);
    } else if lexer.accept("enum") {
        parent.enums.push(enumeration(lexer)?);
    } else if lexer.accept("extend") {
        let extendee = lexer.dotted_name()?;
        lexer.expect("{")?;
        while lexer.has_statement("}")? {
            lexer.budget.spend_on(&extendee)?;
            let field = field(lexer, &mut parent.messages, depth)?;
            parent.extensions.push(Field { extendee: extendee.clone().into(), ..field });
        }
    } else {
        return option(lexer, &mut parent.options);
    }
    Ok(true)
}

fn message(lexer: &mut Lexer<'_>, name: String, depth: usize) -> Result<Message> {
    lexer.check_depth(depth)?;
    let mut message = Message { name, ..Message::default() };
    lexer.expect("{")?;
    while lexer.has_statement("}")? {
        if lexer.accept("reserved") {
            reserved(lexer, &mut message.reserved, FIELD_NUMBER_MAX)?;
        } else if lexer.accept("extensions") {
            let mut ranges = Vec::new();
            while ranges.is_empty() || lexer.accept(",") {
                ranges.push(range(lexer, FIELD_NUMBER_MAX)?);
            }
            let options = lexer.option_list()?;
            lexer.budget.spend(ranges.len() * format!("{options:?}").len())?;
            message.extension_ranges.extend(ranges.into_iter().map(|range| (range, options.clone())));
            lexer.expect(";")?;
        } else if lexer.accept("oneof") {
            let (name, mut options) = (lexer.identifier()?, Vec::new());
            lexer.expect("{")?;
            while lexer.has_statement("}")? {
                if !option(lexer, &mut options)? {
                    let field = field(lexer, &mut message.messages, depth)?;
                    message.fields.push(Field { oneof: Some(message.oneofs.len()), ..field });
                }
            }
            message.oneofs.push((name, options));
        } else if !declaration(lexer, &mut message, depth)? {
            message.fields.push(field(lexer, &mut message.messages, depth)?);
        }
    }
    message.is_map_entry =
        matches!(take(&mut message.options, "map_entry"), Some(Value::Word(word)) if word == "true");
    Ok(message)
}

fn take(options: &mut Options, name: &str) -> Option<Value> {
    options.extract_if(.., |option| option.0 == name).last().map(|(_, value)| value)
}

fn field_of_type(name: String) -> Field {
    match TYPE_NAMES.iter().find(|kind| **kind == name && !matches!(**kind, "group" | "message" | "enum")) {
        Some(kind) => Field { kind, ..Field::default() },
        None => Field { type_name: name.into(), ..Field::default() },
    }
}

/// Parses a field. The message of a map or a group is added to `siblings`.
fn field(lexer: &mut Lexer<'_>, siblings: &mut Vec<Message>, depth: usize) -> Result<Field> {
    let label = LABELS[1..].iter().copied().find(|label| lexer.accept(label)).unwrap_or_default();
    let type_name = lexer.dotted_name()?;
    let mut field = match type_name.as_str() {
        "map" if label.is_empty() && lexer.accept("<") => map(lexer, siblings)?,
        _ => Field { label, name: lexer.identifier()?, ..field_of_type(type_name) },
    };
    lexer.expect("=")?;
    field.number = lexer.integer()?;
    field.options = lexer.option_list()?;
    field.default = take(&mut field.options, "default");
    if field.type_name.written == "group" {
        siblings.push(message(lexer, field.name.clone(), depth + 1)?);
        (field.kind, field.type_name) = ("group", field.name.clone().into());
        field.name.make_ascii_lowercase();
    } else {
        lexer.expect(";")?;
    }
    if let Some(Value::Bytes(name)) = take(&mut field.options, "json_name") {
        field.json_name = String::from_utf8(name).ok().filter(|name| *name != camel_case(&field.name));
    }
    Ok(field)
}

fn map(lexer: &mut Lexer<'_>, siblings: &mut Vec<Message>) -> Result<Field> {
    let mut fields = Vec::new();
    for (name, number, end) in [("key", 1, ","), ("value", 2, ">")] {
        fields.push(Field { name: name.to_owned(), number, ..field_of_type(lexer.dotted_name()?) });
        lexer.expect(end)?;
    }
    let name = lexer.identifier()?;
    siblings.push(Message {
        name: map_entry_name(&name),
        is_map_entry: true,
        is_implicit: true,
        fields,
        ..Message::default()
    });
    Ok(Field { label: "repeated", type_name: map_entry_name(&name).into(), name, ..Field::default() })
}

fn range(lexer: &mut Lexer<'_>, max: i32) -> Result<Range> {
    let start = lexer.integer()?;
    match lexer.accept("to") {
        true if lexer.accept("max") => Ok((start, max)),
        true => Ok((start, lexer.integer()?)),
        false => Ok((start, start)),
    }
}

fn reserved(lexer: &mut Lexer<'_>, reserved: &mut Reserved, max: i32) -> Result<()> {
    loop {
        match lexer.peek() {
            _ if lexer.is_at_string() => reserved.names.push(lexer.string()?),
            word if is_identifier(word) => reserved.names.push(lexer.identifier()?),
            _ => reserved.ranges.push(range(lexer, max)?),
        }
        if !lexer.accept(",") {
            return lexer.expect(";");
        }
    }
}

fn enumeration(lexer: &mut Lexer<'_>) -> Result<Enum> {
    let mut one = Enum { name: lexer.identifier()?, ..Enum::default() };
    lexer.expect("{")?;
    while lexer.has_statement("}")? {
        if lexer.accept("reserved") {
            reserved(lexer, &mut one.reserved, i32::MAX)?;
        } else if !option(lexer, &mut one.options)? {
            let name = lexer.identifier()?;
            lexer.expect("=")?;
            one.values.push((lexer.integer()?, name, lexer.option_list()?));
            lexer.expect(";")?;
        }
    }
    Ok(one)
}

fn service(lexer: &mut Lexer<'_>) -> Result<Service> {
    let mut service = Service { name: lexer.identifier()?, ..Service::default() };
    lexer.expect("{")?;
    while lexer.has_statement("}")? {
        if option(lexer, &mut service.options)? {
            continue;
        }
        lexer.expect("rpc")?;
        let (name, request) = (lexer.identifier()?, method_type(lexer)?);
        lexer.expect("returns")?;
        let mut method = Method { name, types: [request, method_type(lexer)?], options: Vec::new() };
        if !lexer.accept(";") {
            lexer.expect("{")?;
            while lexer.has_statement("}")? {
                if !option(lexer, &mut method.options)? {
                    return Err(lexer.expected("'option'"));
                }
            }
        }
        service.methods.push(method);
    }
    Ok(service)
}

fn method_type(lexer: &mut Lexer<'_>) -> Result<(TypeName, bool)> {
    lexer.expect("(")?;
    let (is_stream, name) = (lexer.accept("stream"), lexer.dotted_name()?);
    lexer.expect(")").map(|()| (name.into(), is_stream))
}
