//! Decodes Avro's binary encoding to JSON. A union shows its value without the branch, bytes are base64, and a
//! decimal is a number with all its digits.
//!
//! Invariant: every value adds to the output, whose limit therefore bounds the work.

use num_bigint::{BigInt, Sign};
use prost::encoding::decode_varint;

use super::{Kind, Schema, Type, TypeId};
use crate::json::Json;
use crate::output::Output;
use crate::{Error, RECURSION_MAX, Result};

/// Longest decimal that is shown as a number. The conversion takes quadratic time.
const DECIMAL_BYTES_MAX: usize = 512;

struct Decoder<'a> {
    types: &'a [Type],
    rest: &'a [u8],
    out: &'a mut Output,
}

pub(crate) fn decode(schema: &Schema, payload: &[u8], out: &mut Output) -> Result<()> {
    // Confluent's serializers write top-level bytes without a length.
    if matches!(schema.types[schema.root].kind, Kind::Primitive("bytes")) {
        return write_bytes(&schema.types[schema.root], payload, out);
    }
    let mut decoder = Decoder { types: &schema.types, rest: payload, out };
    decoder.value(schema.root, 0)?;
    match decoder.rest.len() {
        0 => Ok(()),
        extra => bail!("{extra} bytes follow the Avro value"),
    }
}

fn mismatch() -> Error {
    Error("the bytes do not match the Avro schema".into())
}

impl<'a> Decoder<'a> {
    fn long(&mut self) -> Result<i64> {
        decode_varint(&mut self.rest).map(crate::protobuf::unzigzag).map_err(|_| mismatch())
    }

    fn index(&mut self) -> Result<usize> {
        usize::try_from(self.long()?).map_err(|_| mismatch())
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..length).ok_or_else(mismatch)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| mismatch())
    }

    fn bytes(&mut self) -> Result<&'a [u8]> {
        self.index().and_then(|length| self.take(length))
    }

    fn string(&mut self) -> Result<&'a str> {
        std::str::from_utf8(self.bytes()?).map_err(|_| mismatch())
    }

    fn value(&mut self, id: TypeId, depth: usize) -> Result<()> {
        if depth > RECURSION_MAX {
            bail!("the value is nested more than {RECURSION_MAX} levels deep");
        }
        let one = &self.types[id];
        match &one.kind {
            Kind::Primitive("boolean") => match self.array()? {
                [byte @ (0 | 1)] => self.out.value(byte == 1),
                _ => Err(mismatch()),
            },
            Kind::Primitive("int" | "long") => self.long().and_then(|value| self.out.value(value)),
            Kind::Primitive("float") => {
                self.array().and_then(|bytes| self.out.float(f32::from_le_bytes(bytes)))
            }
            Kind::Primitive("double") => {
                self.array().and_then(|bytes| self.out.float(f64::from_le_bytes(bytes)))
            }
            Kind::Primitive("string") => self.string().and_then(|text| self.out.string(text)),
            Kind::Primitive("bytes") => write_bytes(one, self.bytes()?, self.out),
            Kind::Primitive(_) | Kind::Undefined => self.out.raw("null"),
            Kind::Fixed(size) => write_bytes(one, self.take(*size)?, self.out),
            Kind::Enum { symbols, .. } => {
                let symbol = symbols.get_index(self.index()?).ok_or_else(mismatch)?;
                self.out.string(symbol)
            }
            Kind::Union(branches) => {
                let branch = branches.get(self.index()?).ok_or_else(mismatch)?;
                self.value(*branch, depth)
            }
            Kind::Array(item) => self.blocks(*item, false, depth),
            Kind::Map(value) => self.blocks(*value, true, depth),
            Kind::Record { fields, .. } => {
                self.out.raw("{")?;
                for (name, field) in fields {
                    self.out.key(name)?;
                    self.value(field.type_id, depth + 1)?;
                }
                self.out.raw("}")
            }
        }
    }

    fn blocks(&mut self, item: TypeId, is_map: bool, depth: usize) -> Result<()> {
        self.out.raw(if is_map { "{" } else { "[" })?;
        loop {
            let count = self.long()?;
            match count {
                0 => return self.out.raw(if is_map { "}" } else { "]" }),
                // The size of the block follows.
                ..0 => _ = self.index()?,
                _ => {}
            }
            for _ in 0..count.unsigned_abs() {
                match is_map {
                    true => self.string().and_then(|key| self.out.key(key))?,
                    false => self.out.element()?,
                }
                self.value(item, depth + 1)?;
            }
        }
    }
}

fn write_bytes(one: &Type, bytes: &[u8], out: &mut Output) -> Result<()> {
    let is_decimal = one.properties.get("logicalType").and_then(Json::as_str) == Some("decimal");
    let scale = one.properties.get("scale").map_or(Some(0), Json::as_number::<u8>).map(usize::from);
    let Some(scale) = scale.filter(|_| is_decimal && bytes.len() <= DECIMAL_BYTES_MAX) else {
        return out.base64(bytes);
    };
    let (sign, magnitude) = BigInt::from_signed_bytes_be(bytes).into_parts();
    let mut digits = format!("{magnitude:0width$}", width = scale + 1);
    if scale > 0 {
        digits.insert(digits.len() - scale, '.');
    }
    out.raw(if sign == Sign::Minus { "-" } else { "" })?;
    out.raw(&digits)
}
