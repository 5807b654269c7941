//! Parses the repeatable flags and list variables: listeners, peers and Kafka broker configs.

use super::settings::{Settings, reject};
use super::{Origin, ServerConfigError};

/// A function that adds one item to the settings.
pub(super) type AddItem = fn(&mut Settings, &str, Origin) -> Result<(), ServerConfigError>;

/// The only listener key whose value may contain commas.
const MAPPING_RULES_KEY: &str = "ssl_principal_mapping_rules";
/// The listener key whose value is a list.
const MECHANISMS_KEY: &str = "sasl_mechanisms";

impl Settings {
    /// `NAME=BIND[,ADVERTISE][,KEY=VALUE…]`.
    pub(super) fn add_listener(&mut self, item: &str, origin: Origin) -> Result<(), ServerConfigError> {
        let Some((name, rest)) = item.split_once('=') else {
            let problem = format!("'{item}' is not of the form NAME=BIND[,ADVERTISE][,KEY=VALUE...]");
            return reject(origin, problem);
        };
        let (bind, mut rest) = rest.split_once(',').unwrap_or((rest, ""));
        self.put(format!("listeners.{name}.bind"), bind.trim(), origin.clone());
        let mut may_be_advertise_address = true;
        while !rest.is_empty() {
            let (part, more) = rest.split_once(',').unwrap_or((rest, ""));
            let (key, value) = match part.trim().split_once('=') {
                Some((MAPPING_RULES_KEY, _)) => {
                    let value = rest
                        .trim_start()
                        .strip_prefix(MAPPING_RULES_KEY)
                        .and_then(|rest| rest.strip_prefix('='));
                    self.put(
                        format!("listeners.{name}.{MAPPING_RULES_KEY}"),
                        value.unwrap_or_default(),
                        origin,
                    );
                    return Ok(());
                }
                Some((MECHANISMS_KEY, list)) => (MECHANISMS_KEY, list.replace('+', ",")),
                Some((key, value)) => (key, value.to_owned()),
                None if may_be_advertise_address => ("advertise", part.trim().to_owned()),
                None => {
                    let problem = format!(
                        "'{part}' has no key: write KEY=VALUE, and join the elements of a list with \
                             '+', as in {MECHANISMS_KEY}=ONE+TWO"
                    );
                    return reject(origin, problem);
                }
            };
            if key != "advertise" || !value.is_empty() {
                self.put(format!("listeners.{name}.{key}"), value, origin.clone());
            }
            (rest, may_be_advertise_address) = (more, false);
        }
        Ok(())
    }

    /// `ID=KAFKA,RAFT`.
    pub(super) fn add_peer(&mut self, item: &str, origin: Origin) -> Result<(), ServerConfigError> {
        let parts = item.split_once('=').and_then(|(id, rest)| Some((id, rest.split_once(',')?)));
        let Some((id, (kafka, raft))) = parts else {
            return reject(origin, format!("'{item}' is not of the form ID=KAFKA,RAFT"));
        };
        self.put(format!("peers.{id}.kafka"), kafka, origin.clone());
        self.put(format!("peers.{id}.raft"), raft, origin);
        Ok(())
    }

    /// `NAME=VALUE`.
    pub(super) fn add_kafka_config(&mut self, item: &str, origin: Origin) -> Result<(), ServerConfigError> {
        let Some((name, value)) = item.split_once('=') else {
            return reject(origin, format!("'{item}' is not of the form NAME=VALUE"));
        };
        self.put(format!("kafka.{}", name.trim()), value, origin);
        Ok(())
    }
}
