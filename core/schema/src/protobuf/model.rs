//! The contents of a Protobuf file, close to its descriptor: a map or a group is a field and a nested message.

use crate::Result;

/// The names of the field types, at their numbers in `FieldDescriptorProto.Type`.
pub(super) const TYPE_NAMES: [&str; 19] = [
    "", "double", "float", "int64", "uint64", "int32", "fixed64", "fixed32", "bool", "string", "group",
    "message", "bytes", "uint32", "enum", "sfixed32", "sfixed64", "sint32", "sint64",
];
/// The labels, at their numbers in `FieldDescriptorProto.Label`.
pub(super) const LABELS: [&str; 4] = ["", "optional", "required", "repeated"];
/// The editions, with their numbers in descriptors.
pub(super) const EDITIONS: [(&str, i32); 2] = [("2023", 1000), ("2024", 1001)];

pub(super) const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;

/// Names and values. The name of an extension is in brackets. An empty name has options that are still encoded.
pub(super) type Options = Vec<(String, Value)>;

/// An inclusive range of numbers.
pub(super) type Range = (i32, i32);

#[derive(Clone, Debug)]
pub(super) enum Value {
    /// A number or an identifier.
    Word(String),
    Bytes(Vec<u8>),
    List(Vec<Value>),
    Message(Options),
    /// The rest of a name such as `(a).b`, with the value.
    Path(Box<(String, Value)>),
}

#[derive(Clone, Default)]
pub(super) struct File {
    /// `proto2`, `proto3` or an edition.
    pub(super) syntax: &'static str,
    /// Each path with `public`, `weak` or nothing.
    pub(super) imports: Vec<(String, &'static str)>,
    /// The top-level declarations and options, under the name of the package.
    pub(super) body: Message,
    pub(super) services: Vec<Service>,
}

#[derive(Clone, Default)]
pub(super) struct Message {
    pub(super) name: String,
    pub(super) is_map_entry: bool,
    /// Whether `map<…>` declares it. Clients that read the text leave such a message out of the message indexes.
    pub(super) is_implicit: bool,
    pub(super) fields: Vec<Field>,
    pub(super) oneofs: Vec<(String, Options)>,
    pub(super) messages: Vec<Message>,
    pub(super) enums: Vec<Enum>,
    pub(super) extensions: Vec<Field>,
    pub(super) extension_ranges: Vec<(Range, Options)>,
    pub(super) reserved: Reserved,
    pub(super) options: Options,
}

#[derive(Clone, Default)]
pub(super) struct Reserved {
    pub(super) ranges: Vec<Range>,
    pub(super) names: Vec<String>,
}

/// The use of a named type.
#[derive(Clone, Default)]
pub(super) struct TypeName {
    pub(super) written: String,
    /// The full name without a leading dot, once the file is linked.
    pub(super) full: String,
}

#[derive(Clone, Default)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) number: i32,
    /// One of [`LABELS`], as written.
    pub(super) label: &'static str,
    /// One of [`TYPE_NAMES`]. Empty for a named type until the file is linked.
    pub(super) kind: &'static str,
    pub(super) type_name: TypeName,
    /// The message that an extension extends.
    pub(super) extendee: TypeName,
    pub(super) oneof: Option<usize>,
    pub(super) default: Option<Value>,
    /// Only if it differs from the default.
    pub(super) json_name: Option<String>,
    pub(super) options: Options,
}

#[derive(Clone, Default)]
pub(super) struct Enum {
    pub(super) name: String,
    pub(super) values: Vec<(i32, String, Options)>,
    pub(super) reserved: Reserved,
    pub(super) options: Options,
}

#[derive(Clone, Default)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) methods: Vec<Method>,
    pub(super) options: Options,
}

#[derive(Clone, Default)]
pub(super) struct Method {
    pub(super) name: String,
    /// The request and the response, each with whether it is a stream.
    pub(super) types: [(TypeName, bool); 2],
    pub(super) options: Options,
}

pub(super) fn join(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") }
}

/// Removes each underscore, and capitalises the letter after it.
pub(super) fn camel_case(name: &str) -> String {
    let pairs = " ".chars().chain(name.chars()).zip(name.chars()).filter(|(_, letter)| *letter != '_');
    pairs.map(|(before, letter)| if before == '_' { letter.to_ascii_uppercase() } else { letter }).collect()
}

pub(super) fn map_entry_name(field: &str) -> String {
    camel_case(&format!("_{field}_entry"))
}

impl From<String> for TypeName {
    fn from(written: String) -> Self {
        Self { written, full: String::new() }
    }
}

impl Field {
    pub(super) fn is_repeated(&self) -> bool {
        self.label == "repeated"
    }

    pub(super) fn is_message(&self) -> bool {
        matches!(self.kind, "message" | "group")
    }

    pub(super) fn has_named_type(&self) -> bool {
        self.is_message() || matches!(self.kind, "" | "enum")
    }
}

impl Message {
    /// Puts the oneofs in the order of their first fields, as a text has them.
    pub(super) fn order_oneofs(&mut self) {
        let mut order = indexmap::IndexSet::new();
        self.fields
            .iter_mut()
            .for_each(|field| field.oneof = field.oneof.map(|index| order.insert_full(index).0));
        self.oneofs = order.iter().map(|index| self.oneofs[*index].clone()).collect();
    }

    /// Returns the options, including `map_entry`.
    pub(super) fn all_options(&self) -> Options {
        let map_entry = self.is_map_entry.then(|| ("map_entry".to_owned(), Value::Word("true".into())));
        self.options.iter().cloned().chain(map_entry).collect()
    }

    /// Calls `visit` with the full name of this message and of each nested one.
    pub(super) fn visit_mut(
        &mut self,
        scope: &str,
        visit: &mut dyn FnMut(&str, &mut Self) -> Result<()>,
    ) -> Result<()> {
        let name = join(scope, &self.name);
        visit(&name, self)?;
        self.messages.iter_mut().try_for_each(|nested| nested.visit_mut(&name, visit))
    }
}

impl File {
    /// Calls `visit` on every list of options, with the kind of its owner, such as `Field`.
    pub(super) fn visit_options(
        &mut self,
        visit: &mut dyn FnMut(&str, &mut Options) -> Result<()>,
    ) -> Result<()> {
        for service in &mut self.services {
            visit("Service", &mut service.options)?;
            service.methods.iter_mut().try_for_each(|method| visit("Method", &mut method.options))?;
        }
        let mut kind = "File";
        self.body.visit_mut("", &mut |_, message| {
            visit(std::mem::replace(&mut kind, "Message"), &mut message.options)?;
            for field in message.fields.iter_mut().chain(&mut message.extensions) {
                visit("Field", &mut field.options)?;
            }
            for one in &mut message.enums {
                visit("Enum", &mut one.options)?;
                one.values.iter_mut().try_for_each(|(.., options)| visit("EnumValue", options))?;
            }
            message.oneofs.iter_mut().try_for_each(|(_, options)| visit("Oneof", options))?;
            message.extension_ranges.iter_mut().try_for_each(|(_, options)| visit("ExtensionRange", options))
        })
    }

    /// Returns the file with full type names, and with its imports, options, fields and reserved numbers sorted.
    pub(super) fn normalized(&self) -> Result<Self> {
        let mut file = self.clone();
        file.imports.sort_unstable();
        file.visit_options(&mut |_, options| {
            options.sort_by(|one, other| one.0.cmp(&other.0));
            Ok(())
        })?;
        file.body.visit_mut("", &mut |_, message| {
            // Each group declares a nested message, whose index must not change.
            if message.fields.iter().all(|field| field.kind != "group") {
                message.fields.sort_by_key(|field| field.number);
            }
            message.is_implicit = message.is_map_entry;
            message.order_oneofs();
            for field in message.fields.iter_mut().chain(&mut message.extensions) {
                field.type_name.written = format!(".{}", field.type_name.full);
            }

            message.reserved.ranges.sort_unstable();
            message.reserved.names.sort_unstable();
            Ok(())
        })?;
        Ok(file)
    }
}
