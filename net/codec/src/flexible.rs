//! Derives Kafka's flexible encoding for a struct from its declaration ([`crate::flexible!`]).
//!
//! Used for types that `kafka_protocol` lacks: the messages in `modern`, and coordinator records. Pure.
//! Strings are copied out of the frame, because coordinators keep them. Record batches are written without
//! copying.

use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use super::error::ErrorCode;
use super::wire::{Reader, WireError};
use super::writer::{EncodeError, Writer};

/// A type that can be read and written in the flexible encoding.
pub trait Wire: Sized {
    /// Reads a value from a message of this version.
    fn read(reader: &mut Reader<'_>, version: i16) -> Result<Self, WireError>;

    /// Writes the value.
    fn write(&self, writer: &mut Writer, version: i16);

    /// Reads a nullable value. A nullable struct is preceded by a presence byte.
    fn read_nullable(reader: &mut Reader<'_>, version: i16) -> Result<Option<Self>, WireError> {
        (reader.i8()? > 0).then(|| Self::read(reader, version)).transpose()
    }

    /// Writes a nullable value.
    fn write_nullable(value: Option<&Self>, writer: &mut Writer, version: i16) {
        writer.i8(if value.is_some() { 1 } else { -1 });
        if let Some(value) = value {
            value.write(writer, version);
        }
    }

    /// Encodes the version followed by the value, which is the layout of a record value.
    fn to_versioned(&self, version: i16) -> Result<Bytes, EncodeError> {
        let mut writer = Writer::new(true, 64);
        writer.i16(version);
        self.write(&mut writer, version);
        Ok(writer.finish()?.to_contiguous().slice(4..))
    }
}

/// Declares structs and their encoding. `[since N]` follows a field that was added in version N, and
/// `[before N]` one that was removed in it. Tagged fields come last, with their tags. A tagged field is an
/// `Option`, and is not encoded when it is `None`.
#[macro_export]
macro_rules! flexible {
    ($(
        $(#[$about:meta])*
        struct $name:ident $(<$key:ident>)? {
            $($(#[$note:meta])* $field:ident: $kind:ty $([since $since:literal])? $([before $before:literal])?,)*
            $($tag:literal => $tagged:ident: $tagged_kind:ty,)*
        }
    )*) => {$(
        $(#[$about])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
        #[allow(missing_docs)] // Fields are those of Kafka's schema, in its order.
        pub struct $name $(<$key>)? {
            $($(#[$note])* pub $field: $kind,)*
            $(pub $tagged: Option<$tagged_kind>,)*
        }

        impl $(<$key: $crate::Wire + Default>)? $crate::Wire for $name $(<$key>)? {
            fn read(reader: &mut $crate::Reader<'_>, version: i16) -> Result<Self, $crate::WireError> {
                #[allow(unused_mut)]
                let mut value = Self {
                    $($field: match version {
                        $(..$since => Default::default(),)?
                        $($before.. => Default::default(),)?
                        _ => $crate::Wire::read(reader, version)?,
                    },)*
                    $($tagged: None,)*
                };
                reader.tagged_fields(|tag, _field| match tag {
                    $($tag => {
                        value.$tagged = Some($crate::Wire::read(_field, version)?);
                        Ok(true)
                    })*
                    _ => Ok(false),
                })?;
                Ok(value)
            }

            fn write(&self, writer: &mut $crate::Writer, version: i16) {
                $(match version {
                    $(..$since => {})?
                    $($before.. => {})?
                    _ => $crate::Wire::write(&self.$field, writer, version),
                })*
                writer.unsigned_varint(0 $(+ u32::from(self.$tagged.is_some()))*);
                $(if let Some(value) = &self.$tagged {
                    writer.tagged_field($tag, |field| $crate::Wire::write(value, field, version));
                })*
            }
        }
    )*};
}

macro_rules! impl_wire_for_primitives {
    ($($kind:ty: $method:ident),*) => {$(
        impl Wire for $kind {
            fn read(reader: &mut Reader<'_>, _: i16) -> Result<Self, WireError> {
                reader.$method()
            }

            fn write(&self, writer: &mut Writer, _: i16) {
                writer.$method(*self);
            }
        }
    )*};
}

impl_wire_for_primitives!(bool: bool, i8: i8, i16: i16, i32: i32, i64: i64, Uuid: uuid);

impl<T: Wire> Wire for Option<T> {
    fn read(reader: &mut Reader<'_>, version: i16) -> Result<Self, WireError> {
        T::read_nullable(reader, version)
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        T::write_nullable(self.as_ref(), writer, version);
    }
}

impl Wire for Arc<str> {
    fn read(reader: &mut Reader<'_>, _: i16) -> Result<Self, WireError> {
        reader.string().map(Self::from)
    }

    fn write(&self, writer: &mut Writer, _: i16) {
        writer.string(self);
    }

    fn read_nullable(reader: &mut Reader<'_>, _: i16) -> Result<Option<Self>, WireError> {
        Ok(reader.nullable_string()?.map(Self::from))
    }

    fn write_nullable(value: Option<&Self>, writer: &mut Writer, _: i16) {
        writer.nullable_string(value.map(|text| &**text));
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn read(reader: &mut Reader<'_>, version: i16) -> Result<Self, WireError> {
        Self::read_nullable(reader, version)?.ok_or(WireError::UnexpectedNull)
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        writer.length(self.len());
        self.iter().for_each(|element| element.write(writer, version));
    }

    /// Allocates memory as elements are decoded, instead of reserving it for the declared length.
    fn read_nullable(reader: &mut Reader<'_>, version: i16) -> Result<Option<Self>, WireError> {
        let count = reader.nullable_array_length(1)?;
        count.map(|count| (0..count).map(|_| T::read(reader, version)).collect()).transpose()
    }

    fn write_nullable(value: Option<&Self>, writer: &mut Writer, version: i16) {
        match value {
            Some(elements) => elements.write(writer, version),
            None => writer.null_length(),
        }
    }
}

/// Null is read as empty.
impl Wire for Bytes {
    fn read(reader: &mut Reader<'_>, _: i16) -> Result<Self, WireError> {
        let length = reader.bytes_length()?.unwrap_or(0);
        reader.take(length).map(Self::copy_from_slice)
    }

    fn write(&self, writer: &mut Writer, _: i16) {
        writer.length(self.len());
        writer.buffer_mut().extend_from_slice(self);
    }
}

/// Record batches, which become slices of the frame without copying.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Batches(pub Vec<Bytes>);

impl Wire for Batches {
    fn read(reader: &mut Reader<'_>, version: i16) -> Result<Self, WireError> {
        Ok(Self(vec![Bytes::read(reader, version)?]))
    }

    fn write(&self, writer: &mut Writer, _: i16) {
        writer.spliced_bytes(&self.0);
    }
}

/// A field that is used only inside a node and is never encoded.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NotEncoded<T>(pub T);

impl<T: Default> Wire for NotEncoded<T> {
    fn read(_: &mut Reader<'_>, _: i16) -> Result<Self, WireError> {
        Ok(Self::default())
    }

    fn write(&self, _: &mut Writer, _: i16) {}
}

/// An error code followed by an error message. The default is no error.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApiError {
    /// The Kafka error code.
    pub code: i16,
    /// The error message.
    pub message: Option<Arc<str>>,
}

impl ApiError {
    /// Creates an error with a message.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl AsRef<str>) -> Self {
        Self { code: code.code(), message: Some(truncate_message(message.as_ref())) }
    }

    /// Whether there is no error.
    #[must_use]
    pub fn is_none(&self) -> bool {
        self.code == 0
    }
}

/// Truncates a human-readable message so that it fits in any string field. The message may contain
/// client-supplied names.
#[must_use]
pub fn truncate_message(text: &str) -> Arc<str> {
    text.char_indices().nth(2_000).map_or(text, |(end, _)| &text[..end]).into()
}

impl From<ErrorCode> for ApiError {
    fn from(code: ErrorCode) -> Self {
        Self { code: code.code(), message: None }
    }
}

impl Wire for ApiError {
    fn read(reader: &mut Reader<'_>, version: i16) -> Result<Self, WireError> {
        Ok(Self { code: reader.i16()?, message: Wire::read(reader, version)? })
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        writer.i16(self.code);
        self.message.write(writer, version);
    }
}
