//! Turns the files that a user passes into the properties of each broker. A file's kind is detected from its text.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use chronik_security::client::all_properties;
use yaml_rust2::{Yaml, YamlLoader};

use super::{Broker, ReadFile};
use crate::tables::broker_config;

type Variables = BTreeMap<String, String>;

/// A container is a broker or a controller if it sets one of these.
const BROKER_MARKER_CONFIGS: [&str; 5] =
    ["listeners", "advertised.listeners", "advertised.host.name", "process.roles", "zookeeper.connect"];

/// The directory in which the images of Confluent and Apache Kafka look for key stores.
const SECRETS_DIRECTORY: &str = "/etc/kafka/secrets";

/// Maximum nesting of YAML's merge keys.
const MERGE_DEPTH_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Inputs {
    pub(super) brokers: Vec<Broker>,
    /// The ids of the servers that are only controllers.
    pub(super) controller_ids: BTreeSet<String>,
    /// The name and the text of each JAAS file.
    pub(super) jaas_files: Vec<(String, String)>,
    /// Whether the files are known to have all brokers of the cluster.
    pub(super) has_all_brokers: bool,
}

pub(super) fn read_all(
    files: &[PathBuf],
    host_name: &str,
    variables: &Variables,
    read: ReadFile<'_>,
) -> Result<Inputs, String> {
    let mut inputs = Inputs::default();
    for file in files {
        let added = read(file).and_then(|text| inputs.add_file(file, &text, host_name, variables, read));
        added.map_err(|reason| format!("{}: {reason}", file.display()))?;
    }
    if inputs.brokers.is_empty() {
        return Err("no file configures a broker. Every chronik node is also a controller, so pass the brokers' files"
            .to_owned());
    }
    inputs.has_all_brokers |= inputs.brokers.len() > 1;
    Ok(inputs)
}

impl Inputs {
    fn add_file(
        &mut self,
        file: &Path,
        text: &str,
        host_name: &str,
        variables: &Variables,
        read: ReadFile<'_>,
    ) -> Result<(), String> {
        let (name, lines) = (file.display().to_string(), || text.lines().map(str::trim));
        let assignments = env_file(text);
        if lines().any(|line| ["services:", "environment:"].iter().any(|key| line.starts_with(key))) {
            self.has_all_brokers = true;
            return self.add_compose(file, text, variables, read);
        } else if lines().any(|line| line.trim_end_matches(['{', ' ', '\t']).ends_with("KafkaServer")) {
            self.jaas_files.push((name, text.to_owned()));
        } else if assignments.keys().any(|name| name.starts_with("KAFKA_")) {
            self.add_server(name, host_name, container_properties(&assignments, read), true);
        } else {
            let properties: Variables =
                all_properties(text).map_err(|error| error.to_string())?.into_iter().collect();
            if !properties.keys().any(|name| name.contains('.') && broker_config(name).is_ok()) {
                return Err("it has no broker config of Apache Kafka; pass a broker's server.properties, an env file, \
                            a Compose file or a JAAS file"
                    .to_owned());
            }
            // A password that was wrapped onto a line of its own reads as a name, and must not be shown.
            let is_name = |name: &str| {
                ["listeners", "port"].contains(&name)
                    || (name.contains('.')
                        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)))
            };
            let hide_invalid_name = |(name, value): (String, String)| match is_name(&name) {
                true => (name, value),
                false => ("(a line that begins with no config name)".to_owned(), String::new()),
            };
            self.add_server(name, host_name, properties.into_iter().map(hide_invalid_name).collect(), false);
        }
        Ok(())
    }

    fn add_server(&mut self, origin: String, host_name: &str, properties: Variables, is_container: bool) {
        if properties.get("process.roles").is_some_and(|roles| !roles.is_empty() && !roles.contains("broker"))
        {
            return self.controller_ids.extend(properties.get("node.id").cloned());
        }
        self.brokers.push(Broker {
            origin,
            unhandled_properties: properties,
            host_name: host_name.to_owned(),
            is_container,
            ..Broker::default()
        });
    }

    fn add_compose(
        &mut self,
        file: &Path,
        text: &str,
        process_variables: &Variables,
        read: ReadFile<'_>,
    ) -> Result<(), String> {
        let documents =
            YamlLoader::load_from_str(text).map_err(|error| format!("it is not valid YAML: {error}"))?;
        let root = documents.first().ok_or("it is empty")?;
        let mut variables = env_file(&read(&file.with_file_name(".env")).unwrap_or_default());
        variables.extend(process_variables.clone());
        // The first version of the format has no `services` key.
        for (name, service) in
            entries(if root["services"].is_badvalue() { root } else { &root["services"] }, 0)
        {
            let service = entries(service, 0);
            let mut environment = Variables::new();
            for entry in service.get("env_file").into_iter().flat_map(|files| one_or_many(files)) {
                let path =
                    file.with_file_name(scalar(entry).or_else(|| scalar(&entry["path"])).unwrap_or_default());
                match read(&path) {
                    Ok(text) => environment.extend(env_file(&text)),
                    Err(_) if entry["required"].as_bool() == Some(false) => {}
                    Err(reason) => {
                        return Err(format!("the env_file {} of service {name}: {reason}", path.display()));
                    }
                }
            }
            for (name, value) in service.get("environment").map(|yaml| assignments(yaml)).unwrap_or_default()
            {
                let value = value
                    .map(|value| interpolate(&value, &variables))
                    .or_else(|| variables.get(&name).cloned());
                environment.extend(value.map(|value| (name, value)));
            }
            let mut properties = container_properties(&environment, read);
            let command = ["entrypoint", "command"].into_iter().filter_map(|key| service.get(key));
            let words: Vec<String> =
                command.flat_map(|words| one_or_many(words)).filter_map(scalar).collect();
            properties.extend(overrides(&interpolate(&words.join(" "), &variables)));
            // Containers that only run Kafka's tools conventionally set these variables to "ignored".
            if BROKER_MARKER_CONFIGS
                .iter()
                .any(|name| properties.get(*name).is_some_and(|value| value != "ignored"))
            {
                let host_name = service.get("hostname").and_then(|host| scalar(host)).unwrap_or(name.clone());
                self.add_server(format!("service {name}"), &host_name, properties, true);
            }
        }
        Ok(())
    }
}

fn scalar(yaml: &Yaml) -> Option<String> {
    match yaml {
        Yaml::String(text) | Yaml::Real(text) => Some(text.clone()),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(flag) => Some(flag.to_string()),
        _ => None,
    }
}

fn one_or_many(yaml: &Yaml) -> &[Yaml] {
    yaml.as_vec().map_or(std::slice::from_ref(yaml), Vec::as_slice)
}

/// Returns the entries of a mapping, with those that `<<` merges into it.
fn entries(yaml: &Yaml, depth: usize) -> BTreeMap<String, &Yaml> {
    let Some(own) = yaml.as_hash().filter(|_| depth < MERGE_DEPTH_MAX) else { return BTreeMap::new() };
    let merged = one_or_many(&yaml["<<"]).iter().rev().flat_map(|other| entries(other, depth + 1));
    let own = own.iter().filter_map(|(key, value)| Some((scalar(key).filter(|key| key != "<<")?, value)));
    merged.chain(own).collect()
}

/// Returns the variables of a service's `environment`. One without a value is passed through from outside.
fn assignments(yaml: &Yaml) -> Vec<(String, Option<String>)> {
    let split = |item: String| match item.split_once('=') {
        Some((name, value)) => (name.trim().to_owned(), Some(value.to_owned())),
        None => (item, None),
    };
    match yaml.as_vec() {
        Some(list) => list.iter().filter_map(scalar).map(split).collect(),
        None => entries(yaml, 0).into_iter().map(|(name, value)| (name, scalar(value))).collect(),
    }
}

/// Returns the properties that a command line sets with `--override NAME=VALUE`.
fn overrides(command: &str) -> impl Iterator<Item = (String, String)> {
    command.split("--override").skip(1).filter_map(|rest| {
        let word = rest.trim_start_matches([' ', '=']).split_whitespace().next()?.replace(['"', '\''], "");
        word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
    })
}

/// Replaces Compose's `$NAME`, `${NAME}` and `${NAME:-DEFAULT}`. An unknown variable stays as a placeholder.
fn interpolate(text: &str, variables: &Variables) -> String {
    let is_not_name = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let (mut result, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('$') {
        result += before;
        let (reference, next) = match after.strip_prefix('{').and_then(|inner| inner.split_once('}')) {
            Some(parts) => parts,
            None => after.split_at(after.find(is_not_name).unwrap_or(after.len())),
        };
        if reference.is_empty() {
            result.push('$');
            rest = after.strip_prefix('$').unwrap_or(after);
            continue;
        }
        let (name, rule) = reference.split_at(reference.find(is_not_name).unwrap_or(reference.len()));
        let value = variables
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty() || !rule.starts_with(':'));
        let rule = rule.trim_start_matches(':');
        match value.or(rule.strip_prefix('-')).filter(|_| !rule.starts_with('+')) {
            Some(value) => result += value,
            None => result += &format!("${{{reference}}}"),
        }
        rest = next;
    }
    result + rest
}

/// Parses lines of the form `NAME=VALUE`, with optional `export` and quotes.
fn env_file(text: &str) -> Variables {
    let parse = |line: &str| {
        let (name, value) = line.trim().trim_start_matches("export ").split_once('=')?;
        let (name, value) = (name.trim(), value.trim());
        let unquoted =
            ['"', '\''].into_iter().find_map(|quote| Some(value.strip_prefix(quote)?.rsplit_once(quote)?.0));
        let value = match unquoted {
            Some(inner) if value.starts_with('"') => inner.replace("\\\"", "\""),
            Some(inner) => inner.to_owned(),
            None => value.split(" #").next().unwrap_or_default().trim_end().to_owned(),
        };
        (!name.starts_with('#')).then(|| (name.to_owned(), value))
    };
    text.replace("\r\n", "\n").replace("\\\n", "").lines().filter_map(parse).collect()
}

/// Returns the property that a variable sets in the images of Apache Kafka, Confluent and Bitnami.
pub(in crate::server) fn property_of_variable(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("KAFKA_CFG_").or(variable.strip_prefix("KAFKA_"))?.to_ascii_lowercase();
    Some(name.replace('_', ".").replace("...", "-").replace("..", "_"))
}

fn container_properties(variables: &Variables, read: ReadFile<'_>) -> Variables {
    let property =
        |(name, value): (&String, &String)| Some((property_of_variable(name)?, value.trim().to_owned()));
    let mut properties: Variables = variables.iter().filter_map(property).collect();
    // The images take a store's name and the names of files with its passwords.
    for (variable, config) in [
        ("ssl.keystore.filename", "ssl.keystore.location"),
        ("ssl.truststore.filename", "ssl.truststore.location"),
        ("ssl.keystore.credentials", "ssl.keystore.password"),
        ("ssl.key.credentials", "ssl.key.password"),
        ("ssl.truststore.credentials", "ssl.truststore.password"),
    ] {
        let Some(path) = properties.get(variable).map(|name| Path::new(SECRETS_DIRECTORY).join(name)) else {
            continue;
        };
        let value =
            if config.ends_with("password") { read(&path).ok() } else { Some(path.display().to_string()) };
        if let Some(value) = value {
            properties.remove(variable);
            properties.insert(config.to_owned(), value.trim().to_owned());
        }
    }
    properties
}
