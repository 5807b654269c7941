//! Rejects unknown `CHRONIK_*` variables. An unknown variable is probably a typo, and the node would
//! otherwise start without the intended setting.

use std::collections::BTreeMap;

use super::{Origin, ServerConfigError};
use crate::cli::{
    COMMAND_CONFIG_VARIABLE, CONFIG_VARIABLE, KAFKA_CONFIG_VARIABLE, LISTENERS_VARIABLE, PEERS_VARIABLE,
    SETTINGS,
};
use crate::suggest::nearest;

/// Prefix of all variables.
const PREFIX: &str = "CHRONIK_";
/// Variables that the project's tests and tools use. They are accepted because a server started by a test or
/// tool inherits them.
const TEST_VARIABLES: &[&str] = &[
    "CHRONIK_CHAOS_SECONDS",
    "CHRONIK_CHAOS_SEED",
    "CHRONIK_CLIENTS_DIR",
    "CHRONIK_CLIENT_DEBUG",
    "CHRONIK_FIRST",
    "CHRONIK_FUZZ_MS",
    "CHRONIK_KEEP_FAILED",
    "CHRONIK_LEADER_KILLS",
    "CHRONIK_NODE_MODULES",
    "CHRONIK_SEED",
    "CHRONIK_SEEDS",
    "CHRONIK_SERVER",
    "CHRONIK_SKIP_CLIENTS",
    "CHRONIK_SOAK_SECONDS",
    "CHRONIK_SOAK_STRICT",
    "CHRONIK_STRESS",
    "CHRONIK_STRESS_TOPICS",
    "CHRONIK_STRIDE",
];
/// Prefix of further test variables.
const TEST_VARIABLE_PREFIX: &str = "CHRONIK_TEST_";

/// Returns an error for each unknown variable, which suggests the most similar known one.
pub(super) fn check(variables: &BTreeMap<String, String>) -> Vec<ServerConfigError> {
    let mut errors = Vec::new();
    let other_variables =
        [CONFIG_VARIABLE, COMMAND_CONFIG_VARIABLE, LISTENERS_VARIABLE, PEERS_VARIABLE, KAFKA_CONFIG_VARIABLE];
    let known = || SETTINGS.iter().map(|setting| setting.variable).chain(other_variables);
    for (name, value) in variables.range(PREFIX.to_owned()..) {
        let Some(rest) = name.strip_prefix(PREFIX) else { break };
        let is_test_variable =
            TEST_VARIABLES.contains(&name.as_str()) || name.starts_with(TEST_VARIABLE_PREFIX);
        if is_test_variable || is_service_link(rest, value) || known().any(|variable| variable == name) {
            continue;
        }
        // Compare without the common prefix, which would make all names look similar.
        let candidates = || known().filter_map(|variable| variable.strip_prefix(PREFIX));
        let longest_known_prefix =
            || candidates().filter(|known| rest.starts_with(known)).max_by_key(|known| known.len());
        let hint = match nearest(rest, candidates()).or_else(longest_known_prefix) {
            Some(suggestion) => format!("did you mean {PREFIX}{suggestion}?"),
            None => "chronik-server start --help lists the settings".to_owned(),
        };
        let problem = format!("there is no such variable; {hint}");
        errors.push(ServerConfigError { origin: Origin::Unknown(name.clone()), problem });
    }
    errors
}

/// Returns a warning if there are variables that configure a broker in Kafka's images.
pub(super) fn ignored_warning(variables: &BTreeMap<String, String>) -> Option<String> {
    let is_broker_config = |name: &&str| {
        super::import::property_of_variable(name).is_some_and(|config| {
            config == "zookeeper.connect" || crate::tables::broker_config(&config).is_ok()
        })
    };
    let names: Vec<&str> = variables.keys().map(String::as_str).filter(is_broker_config).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the variables {} are ignored; convert their env file or Compose file with `chronik-server config import`",
            names.join(", ")
        )
    })
}

/// Whether this is a service discovery variable. Kubernetes and Docker set these in every container for
/// neighbouring services, including one named `chronik` or `chronik-…`: `CHRONIK_SERVICE_HOST`,
/// `CHRONIK_PORT=tcp://…`, `CHRONIK_PORT_9092_TCP_ADDR`.
fn is_service_link(rest: &str, value: &str) -> bool {
    let has = |part: &str| rest.starts_with(part) || rest.contains(&format!("_{part}"));
    let is_port = |part: &str| {
        let after =
            rest.split_once(part).map(|(_, after)| after.trim_start_matches(|c: char| c.is_ascii_digit()));
        after
            .is_some_and(|after| ["_TCP", "_UDP", "_SCTP"].iter().any(|protocol| after.starts_with(protocol)))
    };
    has("SERVICE_HOST")
        || has("SERVICE_PORT")
        || is_port("PORT_")
        || (rest.ends_with("PORT") && value.contains("://"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    fn check_variable(name: &str, value: &str) -> Result<(), String> {
        let variables = BTreeMap::from([
            ("CHRONIK_LOG".to_owned(), "info".to_owned()),
            (name.to_owned(), value.to_owned()),
            ("PATH".to_owned(), "/bin".to_owned()),
        ]);
        check(&variables).first().map_or(Ok(()), |error| Err(error.to_string()))
    }

    #[test]
    fn misspelled_variable_gets_a_suggestion() {
        for (wrong, suggestion) in [
            ("CHRONIK_DATADIR", "did you mean CHRONIK_DATA_DIR?"),
            ("CHRONIK_KAFKA_ADDR", "did you mean CHRONIK_KAFKA?"),
            ("CHRONIK_PEER", "did you mean CHRONIK_PEERS?"),
            ("CHRONIK_BANANAS", "start --help"),
            ("CHRONIK_", "start --help"),
        ] {
            let error = check_variable(wrong, "x").unwrap_err();
            assert!(error.starts_with(&format!("{wrong}: there is no such variable; ")), "{error}");
            assert!(error.contains(suggestion), "{error}");
        }
        assert!(check_variable("CHRONIK_PORT", "9092").is_err());
    }

    #[test]
    fn service_discovery_variables_are_ignored() {
        for (name, value) in [
            ("CHRONIK_SERVICE_HOST", "10.0.0.1"),
            ("CHRONIK_SERVICE_PORT_KAFKA", "9092"),
            ("CHRONIK_PORT", "tcp://10.0.0.1:9092"),
            ("CHRONIK_PORT_9092_TCP", "tcp://10.0.0.1:9092"),
            ("CHRONIK_PORT_9092_TCP_ADDR", "10.0.0.1"),
            ("CHRONIK_0_SERVICE_HOST", "10.0.0.1"),
            ("CHRONIK_ADMIN_PORT_9644_TCP_PORT", "9644"),
        ] {
            assert_eq!(check_variable(name, value), Ok(()), "{name}");
        }
    }

    /// Every variable mentioned in the project's sources, scripts and deployments must be known, so that a
    /// test that sets one can still start a server.
    #[test]
    fn every_variable_that_the_project_names_is_known() {
        let mut variable_names = BTreeSet::new();
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
        for part in [
            "core/deploy",
            "core/tests",
            "bench",
            "net",
            "raft",
            "wal",
            "tests/src",
            "tests/tests",
            "tests/clients",
        ] {
            collect_variable_names(&root.join(part), &mut variable_names);
        }
        assert!(variable_names.len() > 30, "{variable_names:?}");
        for name in variable_names {
            assert_eq!(check_variable(&name, "x"), Ok(()), "{name}");
        }
    }

    fn collect_variable_names(path: &Path, variable_names: &mut BTreeSet<String>) {
        if path.is_dir() {
            for entry in std::fs::read_dir(path).unwrap() {
                let entry = entry.unwrap();
                let skipped = ["target", "node_modules"].iter().any(|name| entry.file_name() == *name);
                if !skipped {
                    collect_variable_names(&entry.path(), variable_names);
                }
            }
            return;
        }
        let Ok(text) = std::fs::read_to_string(path) else { return };
        for rest in text.split(PREFIX).skip(1) {
            let end = rest.find(|c: char| !(c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_'));
            let name = rest[..end.unwrap_or(rest.len())].trim_end_matches('_');
            // Skip names that are incomplete: `CHRONIK_*` in a comment, and the test prefix, to which code
            // appends a suffix.
            let is_test_prefix = TEST_VARIABLE_PREFIX.strip_prefix(PREFIX) == Some(&format!("{name}_"));
            if !name.is_empty() && !is_test_prefix {
                variable_names.insert(format!("{PREFIX}{name}"));
            }
        }
    }
}
