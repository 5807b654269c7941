//! Converts the users in JAAS configurations to the file of a cluster's initial users.
//!
//! Invariant: the file holds only salted passwords.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chronik_security::client::login_module;
use chronik_security::sasl::credential::ITERATIONS;
use chronik_security::sasl::{Mechanism, random_text, salted_password};

use super::{Broker, items};

const LOCATION: &str = "the file of [users] first";

/// Pairs of variables in Bitnami's image, with names and passwords.
const BITNAMI_USER_CONFIGS: [[&str; 2]; 2] =
    [["client.users", "client.passwords"], ["inter.broker.user", "inter.broker.password"]];

/// The password of each user.
#[derive(Default)]
pub(super) struct Users(BTreeMap<String, String>);

impl Users {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes the users of a broker's client listeners.
    pub(super) fn take_from(&mut self, broker: &mut Broker, has_jaas_file: bool) {
        let prefixes: Vec<String> =
            broker.listeners.iter().map(|listener| listener.config_prefix()).collect();
        let is_client_config = |name: &&String| {
            name.ends_with(".sasl.jaas.config") && prefixes.iter().any(|prefix| name.starts_with(prefix))
        };
        for name in broker.unhandled_properties.keys().filter(is_client_config).cloned().collect::<Vec<_>>() {
            match self.add_module(&broker.unhandled_properties[&name]) {
                Ok(0) => broker.ignore(&name, "it names no user"),
                Ok(_) => drop(broker.take(&[&name], LOCATION)),
                Err(reason) => broker.reject(&name, &reason),
            }
        }
        broker.ignore(
            "sasl.jaas.config",
            "Kafka's brokers ignore it without the prefix of a listener and a mechanism",
        );
        if !broker.is_container {
            return;
        }
        for names in BITNAMI_USER_CONFIGS
            .iter()
            .filter(|names| names.iter().all(|name| broker.unhandled_properties.contains_key(*name)))
            .collect::<Vec<_>>()
        {
            let [users, passwords] = names.map(|name| broker.take(&[name], LOCATION).unwrap_or_default());
            if let Err(reason) =
                items(&users).zip(items(&passwords)).try_for_each(|(user, password)| self.add(user, password))
            {
                broker.reject(names[0], &reason);
            }
        }
        if !has_jaas_file
            && broker
                .unhandled_properties
                .get("opts")
                .is_some_and(|options| options.contains("java.security.auth.login.config"))
        {
            broker.reject("opts", "KAFKA_OPTS names a JAAS file: pass that file to this command too");
        }
    }

    /// Adds the users in the `KafkaServer` sections of a JAAS file.
    pub(super) fn add_file(&mut self, text: &str) -> Result<(), String> {
        let mut is_server = false;
        for (piece, end) in split_jaas(text) {
            match end {
                '{' => {
                    is_server =
                        piece.trim().ends_with("KafkaServer") && !piece.trim().starts_with("controller.")
                }
                ';' if is_server => drop(self.add_module(&format!("{piece};"))?),
                '}' => is_server = false,
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the number of users in a login module.
    fn add_module(&mut self, text: &str) -> Result<usize, String> {
        let (class, options) =
            login_module(text).map_err(|reason| format!("a login module cannot be parsed: {reason}"))?;
        let option = |option_name: &str| {
            options.iter().rfind(|(name, _)| name == option_name).map(|(_, value)| value.as_str())
        };
        let users: Vec<(&str, &str)> = match class.as_str() {
            // Its `username` is only for the broker's own connections.
            "PlainLoginModule" => options
                .iter()
                .filter_map(|(name, value)| Some((name.strip_prefix("user_")?, &**value)))
                .collect(),
            "ScramLoginModule" => option("username").zip(option("password")).into_iter().collect(),
            "OAuthBearerLoginModule" => Vec::new(),
            _ => {
                return Err("only the login modules of PLAIN, SCRAM and OAUTHBEARER are supported".to_owned());
            }
        };
        users.iter().try_for_each(|(user, password)| self.add(user, password)).map(|()| users.len())
    }

    fn add(&mut self, user: &str, password: &str) -> Result<(), String> {
        if user.is_empty() || user.contains(|c: char| c == ',' || c.is_control()) || password.is_empty() {
            return Err(format!("user {user:?} cannot be an initial user: create it with `user add`"));
        }
        match self.0.entry(user.to_owned()).or_insert_with(|| password.to_owned()) == password {
            true => Ok(()),
            false => Err(format!(
                "user {user:?} has two passwords, but can have only one: rename one of the users"
            )),
        }
    }

    pub(super) fn warnings(&self) -> Option<String> {
        let names: Vec<&str> = self.0.keys().map(String::as_str).collect();
        (!names.is_empty()).then(|| {
            format!(
                "users belong to the cluster, so these can use every listener with PLAIN or SCRAM: {}",
                names.join(", ")
            )
        })
    }

    pub(super) fn to_file(&self) -> String {
        let line = |user: &str, password: &str, mechanism: Mechanism| {
            let (salt, iterations) = (random_text(), *ITERATIONS.start());
            let salted =
                STANDARD.encode(salted_password(mechanism, password.as_bytes(), salt.as_bytes(), iterations));
            let (name, salt) = (mechanism.name(), STANDARD.encode(salt));
            format!(
                "{name}=[name=\"{user}\",salt=\"{salt}\",saltedpassword=\"{salted}\",iterations={iterations}]\n"
            )
        };
        let mechanisms = [Mechanism::ScramSha256, Mechanism::ScramSha512];
        self.0
            .iter()
            .flat_map(|(user, password)| mechanisms.map(|mechanism| line(user, password, mechanism)))
            .collect()
    }
}

/// Splits a JAAS file after each `{`, `}` and `;` outside quotes, and drops the comments.
fn split_jaas(text: &str) -> Vec<(String, char)> {
    let (mut pieces, mut piece, mut quote, mut chars) = (Vec::new(), String::new(), None, text.chars());
    while let Some(c) = chars.next() {
        let rest = chars.as_str();
        match (c, quote) {
            ('\\', Some(_)) => piece.extend([c].into_iter().chain(chars.next())),
            ('/', None) if rest.starts_with(['/', '*']) => {
                let end = if rest.starts_with('/') { "\n" } else { "*/" };
                chars = rest[1..].split_once(end).map_or("", |(_, after)| after).chars();
                piece.push(' ');
            }
            ('{' | '}' | ';', None) => pieces.push((std::mem::take(&mut piece), c)),
            _ => {
                quote = if quote == Some(c) { None } else { quote.or(matches!(c, '"' | '\'').then_some(c)) };
                piece.push(c);
            }
        }
    }
    pieces
}
