//! Protobuf's binary encoding, for messages whose type is known only at run time.

use std::borrow::Cow;
use std::collections::BTreeMap;

use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, key_len, skip_field,
};

use super::lexer::parse_integer;
use super::model::{Field, Value};
use super::pool::Pool;
use crate::{Budget, Error, Result};

/// One occurrence of a field.
#[derive(Clone, Copy)]
pub(super) enum Wire<'a> {
    Number(WireType, u64),
    /// A length-delimited value, or the contents of a group.
    Bytes(&'a [u8]),
}

/// The fields of an encoded message, by number.
pub(super) struct Fields<'a>(pub(super) BTreeMap<i32, Vec<Wire<'a>>>);

pub(super) fn malformed() -> Error {
    Error("the bytes do not match the Protobuf message".into())
}

pub(crate) fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

fn wire_type(kind: &str) -> WireType {
    match kind {
        "double" | "fixed64" | "sfixed64" => WireType::SixtyFourBit,
        "float" | "fixed32" | "sfixed32" => WireType::ThirtyTwoBit,
        _ => WireType::Varint,
    }
}

fn read_number(wire_type: WireType, rest: &mut &[u8]) -> Option<u64> {
    match wire_type {
        WireType::Varint => decode_varint(rest).ok(),
        WireType::SixtyFourBit => Some(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?)),
        WireType::ThirtyTwoBit => Some(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?).into()),
        _ => None,
    }
}

fn read_field<'a>(rest: &mut &'a [u8], budget: &Budget) -> Option<(u32, Wire<'a>)> {
    let (number, wire_type) = decode_key(rest).ok()?;
    let value = match wire_type {
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(rest).ok()?).ok()?;
            Wire::Bytes(rest.split_off(..length)?)
        }
        WireType::StartGroup => {
            let start = *rest;
            skip_field(wire_type, number, rest, DecodeContext::default()).ok()?;
            budget.spend((start.len() - rest.len()) / 8).ok()?;
            Wire::Bytes(&start[..(start.len() - rest.len()).checked_sub(key_len(number))?])
        }
        _ => Wire::Number(wire_type, read_number(wire_type, rest)?),
    };
    Some((number, value))
}

impl<'a> Fields<'a> {
    pub(super) fn read(mut rest: &'a [u8], budget: &Budget) -> Result<Self> {
        let mut fields: BTreeMap<i32, Vec<Wire<'a>>> = BTreeMap::new();
        budget.spend(4)?;
        while !rest.is_empty() {
            budget.spend(1)?;
            let (number, value) = read_field(&mut rest, budget).ok_or_else(malformed)?;
            fields.entry(number.cast_signed()).or_default().push(value);
        }
        Ok(Self(fields))
    }

    pub(super) fn get(&self, number: i32) -> &[Wire<'a>] {
        self.0.get(&number).map_or(&[], Vec::as_slice)
    }
}

impl<'a> Wire<'a> {
    pub(super) fn bytes(&self) -> Result<&'a [u8]> {
        if let Self::Bytes(bytes) = self { Ok(bytes) } else { Err(malformed()) }
    }
}

/// Returns the encoded values of a message field. The occurrences of a singular field are merged.
pub(super) fn messages<'a>(
    field: &Field,
    occurrences: &[Wire<'a>],
    budget: &Budget,
) -> Result<Vec<Cow<'a, [u8]>>> {
    let parts = occurrences.iter().map(Wire::bytes).collect::<Result<Vec<_>>>()?;
    if field.is_repeated() || parts.len() == 1 {
        return Ok(parts.into_iter().map(Cow::Borrowed).collect());
    }
    let merged = parts.concat();
    budget.spend(merged.len() / 16).map(|()| vec![merged.into()])
}

/// Returns the values of any other field. A singular field has exactly one, which is zero if it is absent.
pub(super) fn scalars(
    pool: &Pool,
    field: &Field,
    occurrences: &[Wire<'_>],
    budget: &Budget,
) -> Result<Vec<Value>> {
    let (expected, is_text) = (wire_type(field.kind), matches!(field.kind, "string" | "bytes"));
    let zero = if is_text { Wire::Bytes(&[]) } else { Wire::Number(expected, 0) };
    let last = [occurrences.last().copied().unwrap_or(zero)];
    let word = |number| {
        let text = number_text(pool, field, number)?;
        budget.spend_on(&text).map(|()| Value::Word(text))
    };
    let mut values = Vec::new();
    for occurrence in if field.is_repeated() { occurrences } else { &last } {
        match *occurrence {
            Wire::Bytes(bytes) if is_text => values.push(Value::Bytes(bytes.to_vec())),
            Wire::Bytes(mut packed) if field.is_repeated() => {
                while !packed.is_empty() {
                    values.push(word(read_number(expected, &mut packed).ok_or_else(malformed)?)?);
                }
            }
            Wire::Number(wire_type, number) if !is_text && wire_type == expected => {
                values.push(word(number)?)
            }
            _ => return Err(malformed()),
        }
    }
    Ok(values)
}

pub(super) fn number_text(pool: &Pool, field: &Field, number: u64) -> Result<String> {
    Ok(match field.kind {
        "double" => format!("{:?}", f64::from_bits(number)).to_ascii_lowercase(),
        "float" => format!("{:?}", f32::from_bits(number as u32)).to_ascii_lowercase(),
        "bool" => (number != 0).to_string(),
        "int32" | "sfixed32" => (number as i32).to_string(),
        "int64" | "sfixed64" => number.cast_signed().to_string(),
        "sint32" | "sint64" => unzigzag(number).to_string(),
        "enum" => {
            let name = pool.get(&field.type_name.full)?.value_names.get(&(number as i32));
            name.cloned().unwrap_or_else(|| (number as i32).to_string())
        }
        _ => number.to_string(),
    })
}

/// The reverse of [`number_text`].
pub(super) fn parse_number(pool: &Pool, field: &Field, word: &str) -> Option<u64> {
    let integer = parse_integer(word);
    let float = || word.parse::<f64>().or_else(|_| word.trim_end_matches(['f', 'F']).parse()).ok();
    let int32 = || i32::try_from(integer?).ok().map(i64::from);
    let zigzag = |number: i64| ((number << 1) ^ (number >> 63)).cast_unsigned();
    Some(match field.kind {
        "double" => float()?.to_bits(),
        "float" => (float()? as f32).to_bits().into(),
        "bool" => word.to_ascii_lowercase().parse::<bool>().ok()?.into(),
        "int32" | "sfixed32" => int32()?.cast_unsigned(),
        "int64" | "sfixed64" => i64::try_from(integer?).ok()?.cast_unsigned(),
        "uint32" | "fixed32" => u32::try_from(integer?).ok()?.into(),
        "uint64" | "fixed64" => u64::try_from(integer?).ok()?,
        "sint32" => zigzag(int32()?),
        "sint64" => zigzag(integer?.try_into().ok()?),
        "enum" => {
            let named = pool.get(&field.type_name.full).ok()?.numbers.get(word);
            named.map(|number| i64::from(*number)).or_else(int32)?.cast_unsigned()
        }
        _ => return None,
    })
}

/// An encoded message.
#[derive(Default)]
pub(super) struct Writer(pub(super) Vec<u8>);

impl AsRef<[u8]> for Writer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Writer {
    pub(super) fn bytes(&mut self, number: i32, bytes: impl AsRef<[u8]>) {
        encode_key(number.cast_unsigned(), WireType::LengthDelimited, &mut self.0);
        encode_varint(bytes.as_ref().len() as u64, &mut self.0);
        self.0.extend(bytes.as_ref());
    }

    pub(super) fn group(&mut self, number: i32, bytes: &[u8]) {
        encode_key(number.cast_unsigned(), WireType::StartGroup, &mut self.0);
        self.0.extend(bytes);
        encode_key(number.cast_unsigned(), WireType::EndGroup, &mut self.0);
    }

    pub(super) fn int32(&mut self, number: i32, value: i32) {
        self.number(number, "int32", i64::from(value).cast_unsigned());
    }

    pub(super) fn number(&mut self, number: i32, kind: &str, value: u64) {
        encode_key(number.cast_unsigned(), wire_type(kind), &mut self.0);
        match wire_type(kind) {
            WireType::SixtyFourBit => self.0.extend(value.to_le_bytes()),
            WireType::ThirtyTwoBit => self.0.extend((value as u32).to_le_bytes()),
            _ => encode_varint(value, &mut self.0),
        }
    }
}
