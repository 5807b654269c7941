//! Works out the listeners that Kafka would open for a broker's properties, and writes their tables.

use super::configs::PLACEHOLDER_REMEDY;
use super::{Broker, items, quoted};
use crate::server::DEFAULT_LISTENER;
use crate::server::address_check::is_wildcard;

const LEGACY_ADDRESSES: [&str; 4] = ["host.name", "port", "advertised.host.name", "advertised.port"];

#[derive(Clone, Debug)]
pub(super) struct Listener {
    pub(super) name: String,
    pub(super) protocol: String,
    pub(super) bind_host: String,
    pub(super) bind_port: String,
    pub(super) host: String,
    pub(super) port: String,
}

impl Listener {
    pub(super) fn bind(&self) -> String {
        format!("{}:{}", self.bind_host, self.bind_port)
    }

    pub(super) fn advertised(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Returns whether this is the listener of `[bind] kafka`.
    pub(super) fn is_default(&self) -> bool {
        self.name == DEFAULT_LISTENER && self.protocol == DEFAULT_LISTENER
    }

    /// Returns the prefix of the listener's own configs.
    pub(super) fn config_prefix(&self) -> String {
        format!("listener.name.{}.", self.name.to_ascii_lowercase())
    }
}

/// Parses `NAME://HOST:PORT,…` into names, hosts and ports.
fn addresses(list: &str) -> Option<Vec<(String, &str, &str)>> {
    let parse = |item| {
        let (name, address) = str::split_once(item, "://")?;
        let (host, port) = address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok())?;
        Some((name.to_ascii_uppercase(), host, port))
    };
    items(list).map(parse).collect()
}

impl Broker {
    /// Takes an address property. One with a placeholder is rejected.
    fn take_address(&mut self, name: &str, location: &str) -> Option<String> {
        let value = self.take(&[name], location)?;
        if value.contains("${") {
            self.reject(name, PLACEHOLDER_REMEDY);
        }
        Some(value).filter(|value| !value.is_empty())
    }

    /// Returns `listeners` and `advertised.listeners`, with the defaults of Kafka and of its images.
    fn listener_lists(&mut self) -> (String, String) {
        let bound = self.take_address("listeners", "[bind] and [listeners.NAME]");
        let advertised = self.take_address("advertised.listeners", "[advertise] and [listeners.NAME]");
        let has_legacy_advertised = advertised.is_none()
            && LEGACY_ADDRESSES[2..].iter().any(|name| self.unhandled_properties.contains_key(*name));
        let is_used = [bound.is_none() || has_legacy_advertised, has_legacy_advertised];
        let [host, port, advertised_host, advertised_port] = [0, 1, 2, 3].map(|index| {
            let name = LEGACY_ADDRESSES[index];
            let value =
                is_used[index / 2].then(|| self.take_address(name, "[bind] and [advertise]")).flatten();
            self.ignore(name, "listeners or advertised.listeners takes precedence");
            value
        });
        let (host, port) = (host.unwrap_or_default(), port.unwrap_or("9092".to_owned()));
        let legacy = format!(
            "PLAINTEXT://{}:{}",
            advertised_host.unwrap_or(host.clone()),
            advertised_port.unwrap_or(port.clone())
        );
        let on_all_interfaces =
            advertised.as_deref().filter(|_| self.is_container).and_then(addresses).map(|all| {
                all.iter().map(|(name, _, port)| format!("{name}://:{port}")).collect::<Vec<_>>().join(",")
            });
        (
            bound.or(on_all_interfaces).unwrap_or(format!("PLAINTEXT://{host}:{port}")),
            advertised.or(has_legacy_advertised.then_some(legacy)).unwrap_or_default(),
        )
    }

    pub(super) fn read_listeners(&mut self) {
        let (bound, advertised) = self.listener_lists();
        let protocols =
            self.take_address("listener.security.protocol.map", "security_protocol of [listeners.NAME]");
        let protocols = protocols.unwrap_or_default().to_ascii_uppercase();
        let controllers = self.take_address("controller.listener.names", "[bind] raft");
        let controllers = controllers.unwrap_or_default().to_ascii_uppercase();
        // Without these, it is unknown which listener is secured or is meant for clients.
        if protocols.contains("${") || controllers.contains("${") {
            return;
        }
        let [bound, advertised] =
            [("listeners", &bound), ("advertised.listeners", &advertised)].map(|(name, list)| {
                let parsed = addresses(list);
                if parsed.is_none() && !list.contains("${") {
                    self.reject(name, "each listener must have the form NAME://HOST:PORT");
                }
                parsed.unwrap_or_default()
            });
        for (name, bind_host, bind_port) in bound {
            let found = advertised.iter().find(|(other, ..)| *other == name);
            let (host, port) = found.map_or((bind_host, bind_port), |(_, host, port)| (host, port));
            let is_wildcard_host = host.is_empty() || is_wildcard(host.trim_matches(['[', ']']));
            let is_controller = items(&controllers).any(|controller| controller == name);
            let mapped = items(&protocols).find_map(|item| {
                item.split_once(':').filter(|(listener_name, _)| listener_name.trim() == name)
            });
            let default_protocol = if is_controller { DEFAULT_LISTENER } else { &name };
            let listener = Listener {
                protocol: mapped.map_or(default_protocol, |(_, protocol)| protocol.trim()).to_owned(),
                bind_host: if bind_host.is_empty() { "0.0.0.0" } else { bind_host }.to_owned(),
                bind_port: bind_port.to_owned(),
                host: if is_wildcard_host { &self.host_name } else { host }.to_owned(),
                port: port.to_owned(),
                name,
            };
            if is_controller {
                self.controller.get_or_insert(listener);
            } else {
                self.listeners.push(listener);
            }
        }
        let named = ["inter.broker.listener.name", "security.inter.broker.protocol"]
            .map(|name| self.unhandled_properties.get(name));
        self.inter_broker_listener_name =
            named.into_iter().flatten().next().map_or(DEFAULT_LISTENER, |name| name).to_ascii_uppercase();
    }

    /// Returns the listener at which the other brokers reach this one.
    pub(super) fn inter_broker_listener(&self) -> Option<&Listener> {
        self.listeners
            .iter()
            .find(|listener| listener.name == self.inter_broker_listener_name)
            .or(self.listeners.first())
    }

    pub(super) fn write_listeners(&mut self, warnings: &mut Vec<String>) {
        for listener in self.listeners.clone().iter().filter(|listener| !listener.is_default()) {
            let Listener { name, protocol, .. } = listener;
            let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
            self.write(format_args!(
                "\n[listeners.{}]\nbind = {}\nadvertise = {}\nsecurity_protocol = {}",
                if is_bare { name.clone() } else { quoted(name) },
                quoted(&listener.bind()),
                quoted(&listener.advertised()),
                quoted(protocol)
            ));
            let config = "sasl.enabled.mechanisms";
            let mechanisms = self
                .unhandled_properties
                .get(&(listener.config_prefix() + config))
                .or(self.unhandled_properties.get(config));
            let has = |mechanism_prefix: &str| {
                mechanisms.is_some_and(|list| {
                    items(list).any(|one| one.to_ascii_uppercase().starts_with(mechanism_prefix))
                })
            };
            let (has_plain, has_scram) = (has("PLAIN"), has("SCRAM"));
            if protocol == "SASL_PLAINTEXT" && has_plain {
                self.write(format_args!("allow_plain_without_tls = true"));
                warnings.push(format!(
                    "listener {name} receives PLAIN passwords without TLS, as it does in Kafka"
                ));
            }
            if protocol.starts_with("SASL_") && has_scram {
                warnings.push(
                    "SCRAM users that are stored in Kafka or ZooKeeper cannot be exported: `mirror check` lists them, \
                     and `user add` creates them"
                        .to_owned(),
                );
            }
        }
    }
}
