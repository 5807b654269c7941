//! Decodes a `FileDescriptorProto`. The field numbers are those of `descriptor.proto`, which is in
//! `builtin/google_protobuf.txt`. Options stay encoded until the file's imports are known.

use super::lexer::unescape;
use super::model::{
    EDITIONS, Enum, FIELD_NUMBER_MAX, Field, File, LABELS, Message, Method, Options, Range, Reserved,
    Service, TYPE_NAMES, Value, camel_case,
};
use super::wire::{Fields, Wire, malformed};
use crate::{Budget, NESTING_MAX, Result};

/// One message of the descriptor.
struct Reader<'a> {
    fields: Fields<'a>,
    is_proto2: bool,
    budget: &'a Budget,
}

pub(super) fn decode(bytes: &[u8], budget: &Budget) -> Result<File> {
    let mut reader = Reader { fields: Fields::read(bytes, budget)?, is_proto2: false, budget };
    let edition = EDITIONS.iter().find(|(_, number)| reader.number(14) == Some(*number));
    let syntax = match (reader.text(12)?.as_str(), edition) {
        ("" | "proto2", _) => "proto2",
        ("proto3", _) => "proto3",
        ("editions", Some((name, _))) => name,
        _ => bail!("its syntax or edition is unknown"),
    };
    reader.is_proto2 = syntax == "proto2";
    let mut imports: Vec<_> = reader.texts(3)?.into_iter().map(|path| (path, "")).collect();
    for (number, modifier) in [(10, "public"), (11, "weak")] {
        for index in reader.fields.get(number) {
            let Wire::Number(_, index) = index else { return Err(malformed()) };
            imports.get_mut(*index as usize).ok_or_else(malformed)?.1 = modifier;
        }
    }
    let body =
        Message { name: reader.text(2)?, options: reader.options(8)?, ..reader.declarations([4, 5, 7], 0)? };
    if reader.text(1)?.is_empty() && body.messages.is_empty() && body.enums.is_empty() {
        bail!("it has neither a name nor a type");
    }
    Ok(File { syntax, imports, body, services: reader.list(6, &Reader::service)? })
}

impl Reader<'_> {
    fn number(&self, number: i32) -> Option<i32> {
        if let Wire::Number(_, value) = self.fields.get(number).last()? { Some(*value as i32) } else { None }
    }

    fn flag(&self, number: i32) -> bool {
        self.number(number) == Some(1)
    }

    fn texts(&self, number: i32) -> Result<Vec<String>> {
        let text = |wire: &Wire<'_>| String::from_utf8(wire.bytes()?.to_vec()).map_err(|_| malformed());
        self.fields.get(number).iter().map(text).collect()
    }

    fn text(&self, number: i32) -> Result<String> {
        Ok(self.texts(number)?.pop().unwrap_or_default())
    }

    fn list<T>(&self, number: i32, decode: &dyn Fn(&Self) -> Result<T>) -> Result<Vec<T>> {
        let mut list = Vec::new();
        for wire in self.fields.get(number) {
            list.push(decode(&Self { fields: Fields::read(wire.bytes()?, self.budget)?, ..*self })?);
        }
        Ok(list)
    }

    fn options(&self, number: i32) -> Result<Options> {
        let bytes = self.fields.get(number).iter().map(Wire::bytes).collect::<Result<Vec<_>>>()?.concat();
        Ok(Vec::from_iter((!bytes.is_empty()).then(|| (String::new(), Value::Bytes(bytes)))))
    }

    fn range(&self) -> Result<Range> {
        Ok((self.number(1).unwrap_or(0), self.number(2).unwrap_or(0)))
    }

    /// The ranges of a message exclude their end, unlike those of an enum.
    fn field_range(&self) -> Result<Range> {
        self.range().map(|(start, end)| (start, end.saturating_sub(1).min(FIELD_NUMBER_MAX)))
    }

    fn declarations(&self, [messages, enums, extensions]: [i32; 3], depth: usize) -> Result<Message> {
        // The innermost message may still have a map.
        if depth > NESTING_MAX + 1 {
            bail!("messages are nested more than {NESTING_MAX} levels deep");
        }
        Ok(Message {
            messages: self.list(messages, &|message| message.message(depth + 1))?,
            enums: self.list(enums, &Self::enumeration)?,
            extensions: self.list(extensions, &|field| Ok(Field { oneof: None, ..field.field()? }))?,
            ..Message::default()
        })
    }

    fn message(&self, depth: usize) -> Result<Message> {
        let fields = self.list(2, &Self::field)?;
        let mut oneofs = self.list(8, &|oneof| Ok((oneof.text(1)?, oneof.options(2)?)))?;
        // The oneofs of proto3's optional fields come last.
        oneofs.truncate(fields.iter().filter_map(|field| field.oneof).max().map_or(0, |index| index + 1));
        Ok(Message {
            name: self.text(1)?,
            is_map_entry: self.list(7, &|options| Ok(options.flag(7)))?.contains(&true),
            fields,
            oneofs,
            extension_ranges: self.list(5, &|range| Ok((range.field_range()?, range.options(3)?)))?,
            reserved: Reserved { ranges: self.list(9, &Self::field_range)?, names: self.texts(10)? },
            options: self.options(7)?,
            ..self.declarations([3, 4, 6], depth)?
        })
    }

    fn field(&self) -> Result<Field> {
        let index = |number| self.number(number).map(|value| value.cast_unsigned() as usize);
        let (name, is_optional) = (self.text(1)?, self.flag(17));
        let oneof = index(9).filter(|_| !is_optional);
        let kind = *TYPE_NAMES.get(index(5).unwrap_or(0)).ok_or_else(malformed)?;
        let label = match *LABELS.get(index(4).unwrap_or(1)).ok_or_else(malformed)? {
            "optional" if !is_optional && (oneof.is_some() || !self.is_proto2) => "",
            label => label,
        };
        let default = match (self.texts(7)?.pop(), kind) {
            (Some(text), "string") => Some(Value::Bytes(text.into())),
            (Some(text), "bytes") => Some(Value::Bytes(unescape(text.as_bytes()).ok_or_else(malformed)?)),
            (text, _) => text.map(Value::Word),
        };
        Ok(Field {
            number: self.number(3).unwrap_or(0),
            type_name: self.text(6)?.into(),
            extendee: self.text(2)?.into(),
            json_name: self.texts(10)?.pop().filter(|json_name| *json_name != camel_case(&name)),
            options: self.options(8)?,
            name,
            label,
            kind,
            oneof,
            default,
        })
    }

    fn enumeration(&self) -> Result<Enum> {
        Ok(Enum {
            name: self.text(1)?,
            values: self
                .list(2, &|value| Ok((value.number(2).unwrap_or(0), value.text(1)?, value.options(3)?)))?,
            reserved: Reserved { ranges: self.list(4, &Self::range)?, names: self.texts(5)? },
            options: self.options(3)?,
        })
    }

    fn service(&self) -> Result<Service> {
        let method = |method: &Self| {
            let types = [(method.text(2)?.into(), method.flag(5)), (method.text(3)?.into(), method.flag(6))];
            Ok(Method { name: method.text(1)?, types, options: method.options(4)? })
        };
        Ok(Service { name: self.text(1)?, methods: self.list(2, &method)?, options: self.options(3)? })
    }
}
