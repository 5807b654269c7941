//! Avro's schema resolution rules, with the results and rule names of Java's `SchemaCompatibility`.
//!
//! One result differs: a default that does not match its type counts as missing, because a reader fails on it.

use std::collections::BTreeMap;
use std::rc::Rc;

use indexmap::IndexMap;

use super::{Field, Kind, Schema, Type, TypeId, split_name};
use crate::{Budget, FINDINGS_MAX, Incompatibility, RECURSION_MAX, Result};

/// Incompatibilities, with paths relative to the compared types.
type Findings = Rc<Vec<Incompatibility>>;

struct Check<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    /// The results for pairs of named types. A pair that is being compared counts as compatible.
    results: BTreeMap<(TypeId, TypeId), Findings>,
    budget: &'a Budget,
}

pub(crate) fn check(reader: &Schema, writer: &Schema, budget: &Budget) -> Result<Vec<Incompatibility>> {
    let mut check = Check { reader, writer, results: BTreeMap::new(), budget };
    let found = check.pair(reader.root, writer.root, 0)?;
    check.within(split_name(reader.types[reader.root].label()).1, &found)
}

fn finding(rule: &'static str, reason: String) -> Vec<Incompatibility> {
    vec![Incompatibility::new(rule, "", reason)]
}

fn have_same_name(reader: &Type, writer: &Type) -> bool {
    split_name(&reader.name).1 == split_name(&writer.name).1 || reader.aliases.contains(&writer.name)
}

impl Check<'_> {
    fn within(&self, prefix: &str, found: &[Incompatibility]) -> Result<Vec<Incompatibility>> {
        let prefixed = |one: &Incompatibility| {
            self.budget.spend_on(&one.path)?;
            Ok(Incompatibility::new(one.rule, format!("{prefix}{}", one.path), &one.reason))
        };
        found.iter().take(FINDINGS_MAX).map(prefixed).collect()
    }

    fn pair(&mut self, reader: TypeId, writer: TypeId, depth: usize) -> Result<Findings> {
        self.budget.spend(1)?;
        if depth > 2 * RECURSION_MAX {
            bail!("the types refer to each other too deeply");
        }
        if self.reader.types[reader].name.is_empty() {
            return self.compare(reader, writer, depth + 1).map(Rc::new);
        }
        if let Some(found) = self.results.get(&(reader, writer)) {
            return Ok(found.clone());
        }
        self.results.insert((reader, writer), Findings::default());
        let found = Rc::new(self.compare(reader, writer, depth + 1)?);
        self.results.insert((reader, writer), found.clone());
        Ok(found)
    }

    fn compare(
        &mut self,
        reader_id: TypeId,
        writer_id: TypeId,
        depth: usize,
    ) -> Result<Vec<Incompatibility>> {
        let (reader, writer) = (&self.reader.types[reader_id], &self.writer.types[writer_id]);
        let (reads, writes) = (reader.label(), writer.label());
        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                let mut all = Vec::new();
                for branch in branches {
                    let found = self.pair(reader_id, *branch, depth)?;
                    all.extend(found.iter().take(FINDINGS_MAX - all.len()).cloned());
                }
                Ok(all)
            }
            (Kind::Union(branches), _) => self.any_branch(branches, writer_id, depth),
            (Kind::Array(reader), Kind::Array(writer)) | (Kind::Map(reader), Kind::Map(writer)) => {
                let found = self.pair(*reader, *writer, depth)?;
                self.within("[]", &found)
            }
            (Kind::Primitive(_), Kind::Primitive(_)) if reads == writes => Ok(Vec::new()),
            (Kind::Primitive("long"), Kind::Primitive("int"))
            | (Kind::Primitive("float" | "double"), Kind::Primitive("int" | "long" | "float"))
            | (Kind::Primitive("string" | "bytes"), Kind::Primitive("string" | "bytes")) => Ok(Vec::new()),
            _ if reader.keyword() == writer.keyword() && !have_same_name(reader, writer) => Ok(finding(
                "NAME_MISMATCH",
                format!("the reader's type '{reads}' has no alias for the writer's '{writes}'"),
            )),
            (Kind::Fixed(reads), Kind::Fixed(writes)) if reads == writes => Ok(Vec::new()),
            (Kind::Fixed(reads), Kind::Fixed(writes)) => Ok(finding(
                "FIXED_SIZE_MISMATCH",
                format!("the reader has {reads} bytes, and the writer {writes}"),
            )),
            (Kind::Enum { symbols, default }, Kind::Enum { symbols: written, .. }) => {
                self.budget.spend(written.len())?;
                let missing = written.iter().find(|symbol| default.is_none() && !symbols.contains(*symbol));
                Ok(missing.map_or_else(Vec::new, |symbol| {
                    finding(
                        "MISSING_ENUM_SYMBOLS",
                        format!("the reader has neither the symbol '{symbol}' nor a default"),
                    )
                }))
            }
            (Kind::Record { fields, .. }, Kind::Record { fields: written, .. })
                if have_same_name(reader, writer) =>
            {
                self.fields(fields, written, depth)
            }
            _ => Ok(finding(
                "TYPE_MISMATCH",
                format!("the reader's type '{reads}' cannot read the writer's '{writes}'"),
            )),
        }
    }

    fn any_branch(
        &mut self,
        branches: &[TypeId],
        writer_id: TypeId,
        depth: usize,
    ) -> Result<Vec<Incompatibility>> {
        let (writer, mut closest) = (&self.writer.types[writer_id], None);
        for id in branches {
            self.budget.spend(1)?;
            let branch = &self.reader.types[*id];
            if have_same_name(branch, writer) {
                let found = self.pair(*id, writer_id, depth)?;
                if found.is_empty() {
                    return Ok(Vec::new());
                }
                closest = closest.or((branch.keyword() == writer.keyword()).then_some(found));
            }
        }
        match closest {
            Some(found) => self.within("", &found),
            None => Ok(finding(
                "MISSING_UNION_BRANCH",
                format!("the reader's union has no branch for '{}'", writer.label()),
            )),
        }
    }

    fn fields(
        &mut self,
        fields: &IndexMap<String, Field>,
        written: &IndexMap<String, Field>,
        depth: usize,
    ) -> Result<Vec<Incompatibility>> {
        let mut all = Vec::new();
        for (name, field) in fields {
            self.budget.spend(1 + field.aliases.len())?;
            let found = match [name].into_iter().chain(&field.aliases).find_map(|name| written.get(name)) {
                Some(written) => self.pair(field.type_id, written.type_id, depth)?,
                None if self.reader.is_value_of(field.type_id, field.default.as_ref(), 0, self.budget)? => {
                    continue;
                }
                None => Rc::new(finding(
                    "READER_FIELD_MISSING_DEFAULT_VALUE",
                    format!(
                        "the writer lacks the field '{name}', and the reader has no valid default for it"
                    ),
                )),
            };
            if !found.is_empty() {
                all.extend(self.within(&format!(".{name}"), &found)?);
            }
            if all.len() >= FINDINGS_MAX {
                break;
            }
        }
        Ok(all)
    }
}
