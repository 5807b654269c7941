//! The types of a Protobuf file and of its imports, by full name. Checks each file, and resolves its type names.
//!
//! Invariant: an import is a reference or a built-in file. Nothing is read from the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use super::lexer::is_identifier;
use super::model::{Enum, FIELD_NUMBER_MAX, Field, File, Message, Reserved, TypeName, join};
use super::parse;
use crate::{Budget, Error, NAME_BYTES_MAX, Result};

const BUILTIN_BUNDLES: [&str; 3] = [
    include_str!("builtin/google_protobuf.txt"),
    include_str!("builtin/google_type.txt"),
    include_str!("builtin/confluent.txt"),
];

static BUILTIN: LazyLock<Result<Pool>> = LazyLock::new(|| {
    let (mut pool, mut files, budget) = (Pool::default(), Vec::new(), Budget::default());
    let sections = BUILTIN_BUNDLES.iter().flat_map(|bundle| bundle.split("\n// FILE ").skip(1));
    for (name, text) in sections.filter_map(|section| section.split_once('\n')) {
        let file = parse::file(text, &budget)?;
        pool.declare(name, &file, &budget)?;
        files.push((name, file));
    }
    files.iter_mut().try_for_each(|(name, file)| pool.link(name, file, &budget)).map(|()| pool)
});

/// A message or an enum.
#[derive(Default)]
pub(super) struct Type {
    /// The import path of its file; empty for the schema's own.
    pub(super) file: Arc<str>,
    pub(super) is_enum: bool,
    pub(super) is_map_entry: bool,
    pub(super) fields: BTreeMap<i32, Field>,
    pub(super) oneofs: Vec<String>,
    /// The number of each field or enum value.
    pub(super) numbers: BTreeMap<String, i32>,
    /// The first name of each enum value.
    pub(super) value_names: BTreeMap<i32, String>,
}

#[derive(Default)]
pub(super) struct Pool {
    builtin: Option<&'static Pool>,
    /// The public imports of each file.
    files: BTreeMap<String, Vec<String>>,
    pub(super) types: BTreeMap<String, Type>,
    extensions: BTreeMap<String, Field>,
    /// The name of each extension, by extended message and number.
    extension_names: BTreeMap<String, BTreeMap<i32, String>>,
}

/// Looks a name up in a scope, and then in each enclosing one. Returns its full name too.
pub(super) fn search<T>(
    mut scope: &str,
    name: &str,
    budget: &Budget,
    find: impl Fn(&str) -> Option<T>,
) -> Result<Option<(String, T)>> {
    loop {
        let full_name = name.strip_prefix('.').map_or_else(|| join(scope, name), str::to_owned);
        budget.spend_on(&full_name)?;
        match find(&full_name) {
            None if !scope.is_empty() => scope = scope.rsplit_once('.').map_or("", |(outer, _)| outer),
            found => return Ok(found.map(|found| (full_name, found))),
        }
    }
}

impl Pool {
    pub(super) fn with_builtin_files() -> Result<Self> {
        Ok(Self { builtin: Some(BUILTIN.as_ref().map_err(Error::clone)?), ..Self::default() })
    }

    fn find(&self, name: &str) -> Option<&Type> {
        self.types.get(name).or_else(|| self.builtin?.find(name))
    }

    pub(super) fn get(&self, name: &str) -> Result<&Type> {
        self.find(name).ok_or_else(|| Error(format!("the type '{name}' is not defined")))
    }

    pub(super) fn extension(&self, name: &str) -> Option<&Field> {
        self.extensions.get(name).or_else(|| self.builtin?.extension(name))
    }

    /// Returns a message's field and its name, which for an extension is the full name in square brackets.
    pub(super) fn field(&self, message: &str, number: i32) -> Option<(String, &Field)> {
        if let Some(field) = self.find(message)?.fields.get(&number) {
            return Some((field.name.clone(), field));
        }
        match self.extension_names.get(message).and_then(|names| names.get(&number)) {
            Some(name) => Some((format!("[{name}]"), self.extension(name)?)),
            None => self.builtin?.field(message, number),
        }
    }

    /// Checks the declarations of a file, and adds the names of its types.
    pub(super) fn declare(&mut self, path: &str, file: &File, budget: &Budget) -> Result<()> {
        let package = &file.body.name;
        if !package.is_empty() && (package.len() > NAME_BYTES_MAX || !package.split('.').all(is_identifier)) {
            bail!("'{package:.80}' is not a valid package name");
        }
        let public = file.imports.iter().filter(|(_, modifier)| *modifier == "public");
        self.files.insert(path.to_owned(), public.map(|(path, _)| path.clone()).collect());
        check_names(package, file.services.iter().map(|service| &service.name))?;
        for service in &file.services {
            check_names(&service.name, service.methods.iter().map(|method| &method.name))?;
        }
        self.declare_within(&path.into(), package, &file.body, budget)
    }

    fn declare_within(
        &mut self,
        file: &Arc<str>,
        scope: &str,
        parent: &Message,
        budget: &Budget,
    ) -> Result<()> {
        let types =
            parent.messages.iter().map(|one| &one.name).chain(parent.enums.iter().map(|one| &one.name));
        check_names(scope, types)?;
        check_fields(scope, parent, budget)?;
        for one in &parent.enums {
            let new_type = Type { file: file.clone(), ..enum_type(one, budget)? };
            self.add(join(scope, &one.name), new_type, budget)?;
        }
        for one in &parent.messages {
            let (name, oneofs) =
                (join(scope, &one.name), one.oneofs.iter().map(|(name, _)| name.clone()).collect());
            self.add(
                name.clone(),
                Type { file: file.clone(), is_map_entry: one.is_map_entry, oneofs, ..Type::default() },
                budget,
            )?;
            self.declare_within(file, &name, one, budget)?;
        }
        Ok(())
    }

    fn add(&mut self, name: String, new_type: Type, budget: &Budget) -> Result<()> {
        budget.spend(8 + name.len() / 8)?;
        if name.len() > NAME_BYTES_MAX {
            bail!("a full name is longer than {NAME_BYTES_MAX} bytes");
        }
        match self.types.insert(name.clone(), new_type) {
            Some(other) => bail!("the type '{name}' is already defined in '{}'", other.file),
            None => Ok(()),
        }
    }

    /// Resolves the type names of a declared file, and adds its fields.
    pub(super) fn link(&mut self, path: &str, file: &mut File, budget: &Budget) -> Result<()> {
        let visible = self.visible_files(path, file, budget)?;
        for method in file.services.iter_mut().flat_map(|service| &mut service.methods) {
            for (name, _) in &mut method.types {
                self.resolve(&file.body.name, name, &visible, budget)?;
            }
        }
        file.body.visit_mut("", &mut |scope, message| {
            for field in message.fields.iter_mut().chain(&mut message.extensions) {
                if file.syntax == "proto3" && (field.label == "required" || field.kind == "group") {
                    bail!(
                        "the field '{scope}.{}' is required or a group, which proto3 does not allow",
                        field.name
                    );
                }
                if field.has_named_type() {
                    let kind = self.resolve(scope, &mut field.type_name, &visible, budget)?;
                    field.kind = if (field.kind, kind) == ("group", "message") { "group" } else { kind };
                }
            }
            for field in &mut message.extensions {
                self.resolve(scope, &mut field.extendee, &visible, budget)?;
                budget.spend_on(scope)?;
                let names = self.extension_names.entry(field.extendee.full.clone()).or_default();
                names.insert(field.number, join(scope, &field.name));
                self.extensions.insert(join(scope, &field.name), field.clone());
            }
            if let Some(one) = self.types.get_mut(scope) {
                one.numbers.extend(message.fields.iter().map(|field| (field.name.clone(), field.number)));
                one.fields.extend(message.fields.iter().map(|field| (field.number, field.clone())));
            }
            Ok(())
        })
    }

    fn visible_files(&self, path: &str, file: &File, budget: &Budget) -> Result<BTreeSet<String>> {
        let mut visible = BTreeSet::from([path.to_owned()]);
        let mut pending: Vec<&String> = file.imports.iter().map(|(path, _)| path).collect();
        while let Some(import) = pending.pop() {
            budget.spend_on(import)?;
            let public = self.files.get(import).or_else(|| self.builtin?.files.get(import));
            let Some(public) = public.filter(|_| import != path) else {
                bail!(
                    "the import '{import:.200}' is not built in; register it, and add a reference with this name"
                );
            };
            if visible.insert(import.clone()) {
                pending.extend(public);
            }
        }
        Ok(visible)
    }

    /// Sets the full name, and returns `message` or `enum`.
    fn resolve(
        &self,
        scope: &str,
        name: &mut TypeName,
        visible: &BTreeSet<String>,
        budget: &Budget,
    ) -> Result<&'static str> {
        let find = |name: &str| self.find(name).filter(|one| visible.contains(&*one.file));
        let Some((full_name, found)) = search(scope, &name.written, budget, find)? else {
            bail!("the type '{:.200}' in '{scope}' is neither defined nor imported", name.written);
        };
        name.full = full_name;
        Ok(if found.is_enum { "enum" } else { "message" })
    }
}

fn check_names<'a>(scope: &str, names: impl Iterator<Item = &'a String>) -> Result<()> {
    let mut seen = BTreeSet::new();
    for name in names {
        if !is_identifier(name) {
            bail!("'{name:.80}' is not a valid name");
        }
        if !seen.insert(name) {
            bail!("'{}' is defined twice", join(scope, name));
        }
    }
    Ok(())
}

fn check_not_reserved(
    scope: &str,
    name: &String,
    number: i32,
    reserved: &Reserved,
    budget: &Budget,
) -> Result<()> {
    budget.spend(4 + (reserved.ranges.len() + reserved.names.len()) / 16)?;
    if reserved.names.contains(name)
        || reserved.ranges.iter().any(|range| (range.0..=range.1).contains(&number))
    {
        bail!("'{scope}.{name}' has a reserved name or number");
    }
    Ok(())
}

fn check_fields(scope: &str, message: &Message, budget: &Budget) -> Result<()> {
    let fields = message.fields.iter().chain(&message.extensions);
    check_names(scope, fields.clone().map(|field| &field.name))?;
    check_names(scope, message.oneofs.iter().map(|(name, _)| name))?;
    let ranges =
        message.reserved.ranges.iter().chain(message.extension_ranges.iter().map(|(range, _)| range));
    for (start, end) in fields.map(|field| (field.number, field.number)).chain(ranges.copied()) {
        if start < 1 || start > end || end > FIELD_NUMBER_MAX {
            bail!(
                "the field numbers of '{scope}' must be from 1 to {FIELD_NUMBER_MAX}, and ranges must ascend"
            );
        }
    }
    let mut numbers = BTreeSet::new();
    for Field { name, number, oneof, label, .. } in &message.fields {
        check_not_reserved(scope, name, *number, &message.reserved, budget)?;
        if !numbers.insert(number) {
            bail!("the message '{scope}' uses the field number {number} twice");
        }
        if oneof.is_some_and(|index| index >= message.oneofs.len() || !label.is_empty()) {
            bail!("the field '{scope}.{name}' of a oneof has a label or is a map, or its oneof is missing");
        }
    }
    let used_oneofs: BTreeSet<usize> = message.fields.iter().filter_map(|field| field.oneof).collect();
    if used_oneofs.len() < message.oneofs.len() {
        bail!("the message '{scope}' has a oneof without fields");
    }
    let is_key =
        |field: &Field| !field.has_named_type() && !matches!(field.kind, "float" | "double" | "bytes");
    let is_entry =
        matches!(&message.fields[..], [key, value] if (key.number, value.number) == (1, 2) && is_key(key));
    let is_plain = |(field, name): (&Field, &str)| {
        field.name == name && matches!(field.label, "" | "optional") && field.kind != "group"
    };
    let has_only_fields =
        message.oneofs.len() + message.messages.len() + message.enums.len() + message.extensions.len() == 0;
    if message.is_map_entry
        && !(is_entry && has_only_fields && message.fields.iter().zip(["key", "value"]).all(is_plain))
    {
        bail!("the map '{scope}' needs a key of an integer, bool or string type, and a value");
    }
    Ok(())
}

fn enum_type(one: &Enum, budget: &Budget) -> Result<Type> {
    check_names(&one.name, one.values.iter().map(|(_, name, _)| name))?;
    let mut new_type = Type { is_enum: true, ..Type::default() };
    for (number, name, _) in &one.values {
        check_not_reserved(&one.name, name, *number, &one.reserved, budget)?;
        new_type.numbers.insert(name.clone(), *number);
        new_type.value_names.entry(*number).or_insert_with(|| name.clone());
    }
    Ok(new_type)
}
