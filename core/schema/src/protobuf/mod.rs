//! Protobuf schemas: proto2, proto3 and editions, as text or as a `FileDescriptorProto`.
//!
//! ```text
//! text ─▶ lexer, parse ─┐                  ┌─▶ print
//!                       ├─▶ model ─▶ pool ─┼─▶ to_descriptor
//! from_descriptor ──────┘                  └─▶ compatibility, decode
//! ```
//! Invariant: nothing changes the index of a message among its siblings, because records identify it by that index.

mod compatibility;
mod decode;
mod from_descriptor;
mod lexer;
mod model;
mod options;
mod parse;
mod pool;
mod print;
mod to_descriptor;
mod wire;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::decode_varint;

pub(crate) use self::compatibility::check;
use self::model::{File, join};
use self::pool::Pool;
pub(crate) use self::wire::unzigzag;
use crate::{Budget, Error, Result, in_reference};

pub(crate) struct Schema {
    file: File,
    pool: Pool,
    descriptor: Vec<u8>,
}

fn load(pool: &mut Pool, name: &str, text: &str, budget: &Budget) -> Result<File> {
    budget.spend_on(text)?;
    // Every statement of a text has a character that base64 lacks.
    let mut file = match STANDARD.decode(text.trim()) {
        Ok(bytes) => from_descriptor::decode(&bytes, budget)
            .map_err(|error| Error(format!("it is neither Protobuf text nor a valid descriptor: {error}")))?,
        Err(_) => parse::file(text, budget)?,
    };
    pool.declare(name, &file, budget)?;
    pool.link(name, &mut file, budget)?;
    Ok(file)
}

impl Schema {
    pub(crate) fn parse(text: &str, references: &[(&str, &str)], budget: &Budget) -> Result<Self> {
        let mut pool = Pool::with_builtin_files()?;
        for (name, text) in references {
            in_reference(name, load(&mut pool, name, text, budget))?;
        }
        let mut file = load(&mut pool, "", text, budget)?;
        file.visit_options(&mut |kind, options| options::interpret(&pool, kind, options, budget))?;
        let descriptor = to_descriptor::encode(&file, &pool, false, budget)?;
        Ok(Self { file, pool, descriptor })
    }

    pub(crate) fn print(&self, normalize: bool) -> Result<String> {
        if normalize { print::file(&self.file.normalized()?) } else { print::file(&self.file) }
    }

    pub(crate) fn serialized(&self) -> String {
        STANDARD.encode(&self.descriptor)
    }

    /// Other registries store a text in which oneofs and nested messages follow the fields. Their position among the
    /// fields is therefore ignored.
    pub(crate) fn canonical_form(&self, normalize: bool) -> Result<Vec<u8>> {
        let mut file = if normalize { self.file.normalized()? } else { self.file.clone() };
        file.imports.sort_by_key(|(_, modifier)| *modifier);
        file.body.visit_mut("", &mut |_, message| {
            // `map<…>` cannot express these parts of an entry.
            if message.is_map_entry {
                (message.options, message.reserved, message.extension_ranges) = Default::default();
                message.fields.iter_mut().for_each(|one| {
                    (one.label, one.options, one.json_name, one.default) = Default::default()
                });
            }
            message.order_oneofs();
            message.fields.sort_by_key(|field| field.oneof);
            message.messages.sort_by_cached_key(|nested| nested.is_map_entry.then(|| nested.name.clone()));
            Ok(())
        })?;
        to_descriptor::encode(&file, &self.pool, true, &Budget::default())
    }

    /// Reads the message indexes of a record, and returns the full names of the messages that they can mean. Some
    /// serializers count the entries of `map<…>` fields as nested messages, and others do not.
    pub(crate) fn messages_at(&self, bytes: &mut &[u8]) -> Vec<String> {
        let (mut names, start) = (Vec::new(), *bytes);
        for counts_implicit in [true, false] {
            let mut rest = start;
            if let Some(name) = self.message_at(&mut rest, counts_implicit) {
                names.push(name);
                *bytes = rest;
            }
        }
        names.dedup();
        names
    }

    fn message_at(&self, bytes: &mut &[u8], counts_implicit: bool) -> Option<String> {
        let mut next = || decode_varint(bytes).ok().and_then(|number| usize::try_from(unzigzag(number)).ok());
        let count = next()?;
        let (mut name, mut message) = (self.file.body.name.clone(), &self.file.body);
        for _ in 0..count.max(1) {
            let mut counted = message.messages.iter().filter(|nested| counts_implicit || !nested.is_implicit);
            message = counted.nth(if count == 0 { 0 } else { next()? })?;
            name = join(&name, &message.name);
        }
        (!message.is_map_entry).then_some(name)
    }
}
