//! A stored schema: its GUID, its parsed form with its references, and its equality with another text.
//!
//! Invariant: a hash only finds candidates. Two schemas are the same only if their canonical forms are equal.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use chronik_core_schema::{Budget, Format, Schema};
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

use crate::State;
use crate::error::{Code, Result};
use crate::state::context_of;

/// Maximum number of direct references, of all references, and of their levels.
pub(crate) const REFERENCES_MAX: usize = 100;
const ALL_REFERENCES_MAX: usize = 1_000;
const REFERENCE_DEPTH_MAX: usize = 32;

/// A schema's use of another one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Reference {
    /// The Avro type name, the Protobuf import path, or the `$ref`.
    pub name: String,
    /// The referenced subject.
    pub subject: String,
    /// Its version.
    pub version: i32,
}

/// Everything that an id identifies.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Content {
    /// The schema type.
    pub format: Format,
    /// The stored text.
    pub text: Box<str>,
    /// The direct references.
    pub references: Box<[Reference]>,
    /// `metadata` and `ruleSet`, as JSON with sorted keys.
    pub(crate) extras: [Option<Box<str>>; 2],
}

/// A schema with its id.
#[derive(Debug)]
pub struct StoredSchema {
    /// The id.
    pub id: i32,
    /// The schema.
    pub content: Content,
    pub(crate) guid: [u8; 16],
    /// The fingerprint in its record, with which other subjects find it. Other registries store none.
    pub(crate) stored_fingerprint: Option<[u8; 16]>,
    /// The fingerprints without and with normalization, once a lookup has needed them.
    pub(crate) fingerprints: [OnceLock<[u8; 16]>; 2],
}

pub(crate) fn md5(bytes: &[u8]) -> [u8; 16] {
    Md5::digest(bytes).into()
}

impl Content {
    /// Returns the name and the JSON of `metadata` and of `ruleSet`, if they are set.
    pub fn named_extras(&self) -> impl Iterator<Item = (&'static str, &str)> {
        ["metadata", "ruleSet"]
            .into_iter()
            .zip(&self.extras)
            .filter_map(|(name, json)| Some((name, json.as_deref()?)))
    }

    /// Returns the GUID of a schema whose record has no `md5`.
    pub(crate) fn default_guid(&self) -> [u8; 16] {
        let mut hash = Md5::new_with_prefix(self.text.as_bytes());
        for Reference { name, subject, version } in &self.references {
            hash.update([name.as_bytes(), subject.as_bytes(), &version.to_be_bytes()].concat());
        }
        self.extras.iter().flatten().for_each(|json| hash.update(json.as_bytes()));
        hash.finalize().into()
    }

    /// Returns the approximate memory use.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let references = self.references.iter().map(|one| 192 + one.name.len() + 2 * one.subject.len());
        384 + self.text.len()
            + references.chain(self.extras.iter().flatten().map(|json| json.len())).sum::<usize>()
    }
}

/// The schema of a request, in the form in which it would be stored.
pub(crate) struct Candidate {
    pub(crate) content: Content,
    pub(crate) parsed: Schema,
    normalize: bool,
    form: Vec<u8>,
    fingerprint: [u8; 16],
}

impl Candidate {
    pub(crate) fn new(state: &State, subject: &str, mut content: Content, normalize: bool) -> Result<Self> {
        let mut parsed = state.parse_in(subject, &content)?;
        let text = parsed.text(normalize)?;
        if normalize {
            content.references.sort_unstable();
        }
        // This also proves that the stored text can be read back.
        if *content.text != text || normalize {
            content.text = text.into();
            parsed = state.parse_in(subject, &content)?;
        }
        let form = parsed.canonical_form(normalize)?;
        Ok(Self { content, parsed, normalize, fingerprint: md5(&form), form })
    }

    /// Returns whether a stored schema has the same text and references, apart from spelling.
    pub(crate) fn matches(&self, state: &State, subject: &str, stored: &StoredSchema) -> bool {
        let (own, other) = (&self.content, &stored.content);
        let has_same_references = own.references.len() == other.references.len()
            && own.references.iter().all(|reference| other.references.contains(reference));
        if own.format != other.format || !has_same_references {
            return false;
        }
        let fingerprint = &stored.fingerprints[usize::from(self.normalize)];
        let has_same_form = || {
            let form = state.parse_in(subject, other).ok()?.canonical_form(self.normalize).ok()?;
            fingerprint.get_or_init(|| md5(&form));
            Some(form == self.form)
        };
        own.text == other.text
            || (fingerprint.get().is_none_or(|known| *known == self.fingerprint)
                && has_same_form() == Some(true))
    }
}

/// The references of a schema, each after those that it uses.
struct Closure<'a> {
    state: &'a State,
    context: &'a str,
    /// The version that each name stands for. The nearest reference with a name decides.
    chosen: BTreeMap<&'a str, &'a Reference>,
    texts: Vec<(&'a str, &'a str)>,
}

impl<'a> Closure<'a> {
    fn add(&mut self, content: &'a Content, depth: usize) -> Result<()> {
        let invalid = |reason: String| Code::InvalidSchema.error(format!("Invalid schema: {reason}"));
        content.references.iter().for_each(|one| _ = self.chosen.entry(&one.name).or_insert(one));
        if depth > REFERENCE_DEPTH_MAX || self.chosen.len() > ALL_REFERENCES_MAX {
            return Err(invalid(format!(
                "its references are circular, more than {REFERENCE_DEPTH_MAX} levels deep, or more than \
                 {ALL_REFERENCES_MAX} in all"
            )));
        }
        for reference in &content.references {
            let Reference { name, subject, version } = self.chosen[reference.name.as_str()];
            if self.texts.iter().any(|(known, _)| known == name) {
                continue;
            }
            let context = if context_of(subject).is_empty() { self.context } else { "" };
            let found =
                self.state.version(&format!("{context}{subject}"), *version).map(|one| &one.schema.content);
            let found = found.filter(|found| found.format == content.format).ok_or_else(|| {
                invalid(format!(
                    "the referenced subject '{subject}' has no {} version {version}",
                    content.format.name()
                ))
            })?;
            self.add(found, depth + 1)?;
            self.texts.push((name, &found.text));
        }
        Ok(())
    }
}

impl State {
    /// Parses a schema with its references.
    pub fn parse(&self, content: &Content) -> Result<Schema> {
        self.parse_in("", content)
    }

    /// Parses a schema of a subject, which may be in a context.
    pub(crate) fn parse_in(&self, subject: &str, content: &Content) -> Result<Schema> {
        let mut closure =
            Closure { state: self, context: context_of(subject), chosen: BTreeMap::new(), texts: Vec::new() };
        closure.add(content, 0)?;
        Ok(Schema::parse(content.format, &content.text, &closure.texts, &Budget::default())?)
    }
}
