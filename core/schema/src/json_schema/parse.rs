//! Builds the nodes of a JSON Schema, checks the types of its keywords, and resolves each `$ref` within the schema and
//! its references.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use super::{ALL_TYPES, ANYTHING, NOTHING, Node, NodeId, Schema, TYPE_NAMES, Types, scalars, type_of};
use crate::json::{Json, Object};
use crate::{Budget, Error, NESTING_MAX, Result, in_reference};

/// The keywords that reject no document.
const ANNOTATIONS: [&str; 19] = [
    "$anchor",
    "$comment",
    "$dynamicAnchor",
    "$id",
    "$recursiveAnchor",
    "$schema",
    "$vocabulary",
    "contentEncoding",
    "contentMediaType",
    "default",
    "deprecated",
    "description",
    "example",
    "examples",
    "id",
    "javaType",
    "readOnly",
    "title",
    "writeOnly",
];
/// The prefixes of the annotations of Kafka Connect and of Confluent's serializers.
const ANNOTATION_PREFIXES: [&str; 2] = ["connect.", "confluent:"];

/// The surroundings of a subschema.
#[derive(Clone, Copy)]
struct Scope<'a> {
    document: &'a Json,
    /// The innermost schema with an `$id`, or else the document.
    resource: &'a Json,
    /// The index of that schema's URI.
    base: usize,
    depth: usize,
}

struct Parser<'a> {
    nodes: Vec<Node>,
    ids: BTreeMap<*const Json, NodeId>,
    bases: Vec<String>,
    /// The schemas that have a reference name, an `$id` or an anchor.
    by_uri: BTreeMap<String, (&'a Json, Scope<'a>)>,
    unresolved: Vec<(NodeId, &'a str, Scope<'a>)>,
    budget: &'a Budget,
}

impl Schema {
    pub(crate) fn parse(text: &str, references: &[(&str, &str)], budget: &Budget) -> Result<Self> {
        let document = Json::parse(text, false, budget)?;
        let parse = |(name, text): &(&str, &str)| in_reference(name, Json::parse(text, false, budget));
        let referenced = references.iter().map(parse).collect::<Result<Vec<_>>>()?;
        let mut parser = Parser {
            nodes: vec![Node::default(), Node { excluded_types: ALL_TYPES, ..Node::default() }],
            ids: BTreeMap::new(),
            bases: Vec::new(),
            by_uri: BTreeMap::new(),
            unresolved: Vec::new(),
            budget,
        };
        for ((name, _), document) in references.iter().zip(&referenced) {
            in_reference(name, parser.document(name, document))?;
        }
        let root = parser.document("", &document)?;
        while let Some((id, reference, scope)) = parser.unresolved.pop() {
            budget.spend_on(&parser.bases[scope.base])?;
            let Some((target, scope)) = parser.resolve(reference, scope) else {
                bail!(
                    "the $ref '{reference}' is neither in the schema nor in its references; URLs are not fetched"
                );
            };
            let target = parser.node(target, Scope { depth: 0, ..scope })?;
            parser.nodes[id].all_of.push(target);
        }
        let (mut is_checked, nodes) = (vec![false; parser.nodes.len()], parser.nodes);
        (0..nodes.len()).try_for_each(|id| check_progress(&nodes, id, 0, &mut is_checked))?;
        Ok(Self { document, nodes, root })
    }
}

/// Rejects a cycle of `$ref`s that all apply to the same value, on which a validator would never end.
fn check_progress(nodes: &[Node], id: NodeId, depth: usize, is_checked: &mut [bool]) -> Result<()> {
    if depth > 2 * NESTING_MAX {
        bail!("a $ref refers to itself, or is part of too long a chain");
    }
    if !is_checked[id] {
        let node = &nodes[id];
        let branches = node.alternatives.iter().flat_map(|(_, branches)| branches);
        for next in node.all_of.iter().chain(branches).chain(node.applicators.get("not")) {
            check_progress(nodes, *next, depth + 1, is_checked)?;
        }
        is_checked[id] = true;
    }
    Ok(())
}

fn expected(keyword: &str, what: &str) -> Error {
    Error(format!("\"{keyword}\" must be {what}"))
}

impl<'a> Parser<'a> {
    fn document(&mut self, name: &str, document: &'a Json) -> Result<NodeId> {
        let scope = Scope { document, resource: document, base: self.bases.len(), depth: 0 };
        let name = join_uri("", name.split('#').next().unwrap_or_default());
        self.bases.push(name.clone());
        self.by_uri.insert(name, (document, scope));
        self.node(document, scope)
    }

    fn add(&mut self, node: Node) -> Result<NodeId> {
        self.budget.spend(8)?;
        self.nodes.push(node);
        Ok(self.nodes.len() - 1)
    }

    fn node(&mut self, json: &'a Json, scope: Scope<'a>) -> Result<NodeId> {
        let members = match json {
            Json::Bool(accepts) => return Ok(if *accepts { ANYTHING } else { NOTHING }),
            Json::Object(_) if scope.depth > NESTING_MAX => {
                bail!("schemas are nested more than {NESTING_MAX} levels deep")
            }
            Json::Object(members) => members,
            _ => bail!(
                "expected a schema, which is an object or a boolean, but found {:.80}",
                json.to_string()
            ),
        };
        if let Some(id) = self.ids.get(&std::ptr::from_ref(json)) {
            return Ok(*id);
        }
        let (id, mut node) = (self.add(Node::default())?, Node::default());
        self.ids.insert(json, id);
        let scope = self.enter(json, scope)?;
        for (keyword, value) in members.iter() {
            if keyword == "$ref" {
                self.unresolved.push((
                    id,
                    value.as_str().ok_or_else(|| expected(keyword, "a string"))?,
                    scope,
                ));
            } else if !self.applicator(&mut node, keyword, members, scope)? {
                self.assertion(&mut node, keyword, value)?;
            }
        }
        scalars::upgrade_bounds(&mut node.scalars);
        self.nodes[id] = node;
        Ok(id)
    }

    /// Records the `$id` and anchors of a schema, and returns the scope of its subschemas.
    fn enter(&mut self, json: &'a Json, mut scope: Scope<'a>) -> Result<Scope<'a>> {
        scope.depth += 1;
        let text = |keyword| json.get(keyword).and_then(Json::as_str);
        let id = text("$id").or(text("id")).unwrap_or_default();
        let (uri, fragment) = id.split_once('#').unwrap_or((id, ""));
        if !uri.is_empty() {
            let uri = join_uri(&self.bases[scope.base], uri);
            self.budget.spend(self.bases[scope.base].len() / 8)?;
            (scope.resource, scope.base) = (json, self.bases.len());
            self.bases.push(uri.clone());
            self.by_uri.insert(uri, (json, scope));
        }
        let anchors =
            [Some(fragment).filter(|name| !name.is_empty()), text("$anchor"), text("$dynamicAnchor")];
        for anchor in anchors.into_iter().flatten() {
            self.budget.spend_on(&self.bases[scope.base])?;
            self.by_uri.insert(format!("{}#{anchor}", self.bases[scope.base]), (json, scope));
        }
        Ok(scope)
    }

    /// Adds a keyword whose value has subschemas. Returns false for any other keyword.
    fn applicator(
        &mut self,
        node: &mut Node,
        keyword: &str,
        members: &'a Object,
        scope: Scope<'a>,
    ) -> Result<bool> {
        let value = &members[keyword];
        let is_old_tuple = members.get("items").is_some_and(|items| items.as_array().is_some());
        match keyword {
            "definitions" | "$defs" => _ = self.map(keyword, value, scope)?,
            "properties" => node.properties = self.map(keyword, value, scope)?,
            "patternProperties" => node.pattern_properties = self.map(keyword, value, scope)?,
            "additionalProperties" => {
                (node.additional_properties, node.has_additional_properties) =
                    (self.node(value, scope)?, true)
            }
            "prefixItems" => node.prefix_items = self.list(keyword, value, scope)?,
            "items" if is_old_tuple => node.prefix_items = self.list(keyword, value, scope)?,
            "additionalItems" if !is_old_tuple => {}
            "items" | "additionalItems" => node.items = self.node(value, scope)?,
            "allOf" => node.all_of = self.list(keyword, value, scope)?,
            "anyOf" => node.alternatives.push(("anyOf", self.list(keyword, value, scope)?)),
            "oneOf" => node.alternatives.push(("oneOf", self.list(keyword, value, scope)?)),
            "not"
            | "if"
            | "then"
            | "else"
            | "contains"
            | "propertyNames"
            | "unevaluatedItems"
            | "unevaluatedProperties" => {
                _ = node.applicators.insert(keyword.to_owned(), self.node(value, scope)?)
            }
            "dependencies" | "dependentRequired" | "dependentSchemas" => {
                for (name, value) in value.as_object().ok_or_else(|| expected(keyword, "an object"))? {
                    let id = match value.as_strings() {
                        Some(names) => {
                            let required = names.into_iter().map(str::to_owned).collect();
                            self.add(Node { required, ..Node::default() })?
                        }
                        None => self.node(value, scope)?,
                    };
                    node.dependencies.entry(name.clone()).or_default().push(id);
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn assertion(&self, node: &mut Node, keyword: &str, value: &Json) -> Result<()> {
        let text_of = |value: &Json| {
            let mut value = value.sorted();
            // 1 and 1.0 are the same value.
            value.visit_mut(&|one| {
                if let Json::Number(text) = one
                    && text.contains('.')
                    && !text.contains(['e', 'E'])
                {
                    text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
                }
            });
            let text = value.to_string();
            self.budget.spend(text.len() / 8).map(|()| text)
        };
        match keyword {
            "type" => node.excluded_types |= ALL_TYPES & !parse_types(value)?,
            "enum" | "const" => {
                let list =
                    if keyword == "const" { Some(std::slice::from_ref(value)) } else { value.as_array() };
                let mut values = BTreeMap::new();
                for value in list.ok_or_else(|| expected(keyword, "an array"))? {
                    values.insert(text_of(value)?, value.clone());
                }
                values.retain(|text, _| node.values.as_ref().is_none_or(|other| other.contains_key(text)));
                node.excluded_types |=
                    values.values().fold(ALL_TYPES, |types, value| types & !type_of(value));
                node.values = Some(values);
            }
            // Draft 3 had a boolean here, which later drafts ignore.
            "required" if matches!(value, Json::Bool(_)) => {}
            "required" => {
                let names = value.as_strings().ok_or_else(|| expected(keyword, "an array of strings"))?;
                node.required = names.into_iter().map(str::to_owned).collect();
            }
            _ if scalars::rule(keyword).is_some() => {
                scalars::check_value(keyword, value).map_err(|what| expected(keyword, what))?;
                node.scalars.insert(keyword.to_owned(), value.clone());
            }
            _ if ANNOTATIONS.contains(&keyword) => {}
            _ if ANNOTATION_PREFIXES.iter().any(|prefix| keyword.starts_with(prefix)) => {}
            _ => _ = node.unknown.insert(keyword.to_owned(), text_of(value)?),
        }
        Ok(())
    }

    fn list(&mut self, keyword: &str, value: &'a Json, scope: Scope<'a>) -> Result<Vec<NodeId>> {
        let items = value.as_array().ok_or_else(|| expected(keyword, "an array of schemas"))?;
        items.iter().map(|item| self.node(item, scope)).collect()
    }

    fn map(&mut self, keyword: &str, value: &'a Json, scope: Scope<'a>) -> Result<BTreeMap<String, NodeId>> {
        let mut nodes = BTreeMap::new();
        for (name, value) in value.as_object().ok_or_else(|| expected(keyword, "an object"))? {
            let id = self.node(value, scope).map_err(|error| match error.0.starts_with("in ") {
                true => error,
                false => Error(format!("in {keyword}/{name}: {error}")),
            })?;
            nodes.insert(name.clone(), id);
        }
        Ok(nodes)
    }

    fn resolve(&self, reference: &str, scope: Scope<'a>) -> Option<(&'a Json, Scope<'a>)> {
        let (uri, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let find = |uri: String| self.by_uri.get(&uri).copied();
        let (resource, scope) = match uri {
            "" => (scope.resource, scope),
            _ => find(join_uri(&self.bases[scope.base], uri)).or_else(|| find(join_uri("", uri)))?,
        };
        let pointer = percent_decode_str(fragment).decode_utf8().ok()?;
        if !pointer.is_empty() && !pointer.starts_with('/') {
            return find(format!("{}#{fragment}", self.bases[scope.base]));
        }
        let follow = |start: &'a Json| {
            pointer.split('/').skip(1).try_fold(start, |json, step| match json {
                Json::Array(items) => items.get(step.parse::<usize>().ok()?),
                _ => json.get(&step.replace("~1", "/").replace("~0", "~")),
            })
        };
        // Generators often give each subschema an id, but mean the whole document in their pointers.
        Some((follow(resource).or_else(|| follow(scope.document))?, scope))
    }
}

fn parse_types(value: &Json) -> Result<Types> {
    value.as_array().unwrap_or(std::slice::from_ref(value)).iter().try_fold(0, |types, name| match TYPE_NAMES
        .iter()
        .find(|(known, _)| name.as_str() == Some(known))
    {
        Some((_, bits)) => Ok(types | bits),
        None => bail!("{:.80} is not a type of JSON Schema", name.to_string()),
    })
}

/// Resolves a relative URI. Unlike a URL library, this accepts a relative base, such as the name of a reference.
fn join_uri(base: &str, relative: &str) -> String {
    if relative.split('/').next().is_some_and(|first| first.contains(':')) {
        return relative.to_owned();
    }
    let mut segments: Vec<&str> = base.split('/').collect();
    let authority = if base.contains("://") { 3 } else { 0 };
    segments.truncate(if relative.starts_with('/') { authority } else { authority.max(segments.len() - 1) });
    for segment in relative.trim_start_matches('/').split('/') {
        match segment {
            ".." if segments.len() > authority => _ = segments.pop(),
            "." | ".." => {}
            _ => segments.push(segment),
        }
    }
    segments.join("/")
}
