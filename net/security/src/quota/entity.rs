//! Quota entities. They are stored in the metadata log, so their JSON format must not change.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// One part of an entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Name {
    /// The default, which applies to every name without a quota of its own. Each such name gets the full
    /// quota.
    Default,
    /// A specific name.
    Of(String),
}

/// The subject of a quota. Also identifies the clients whose usage is counted together.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)] // Ignoring an unknown field would yield a different entity.
pub struct Entity {
    /// The principal's name, without `User:`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<Name>,
    /// The client id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_id: Option<Name>,
    /// The client's IP address. Never combined with the other parts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<Name>,
}

impl Entity {
    /// Kafka's names of the three parts.
    const TYPES: [&str; 3] = ["user", "client-id", "ip"];

    /// Builds an entity from the (type, name) pairs in AlterClientQuotas, where a missing name means the
    /// default.
    ///
    /// # Errors
    /// A message for the client if a type is unknown or repeated, or a name is empty.
    pub fn from_parts<'a>(
        parts: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<Self, String> {
        let mut entity = Self::default();
        for (entity_type, name) in parts {
            let part = match entity_type {
                "user" => &mut entity.user,
                "client-id" => &mut entity.client_id,
                "ip" => &mut entity.ip,
                _ => return Err(format!("Unhandled client quota entity type: {entity_type}")),
            };
            if part.is_some() {
                return Err(format!("Invalid client quota entity, duplicate entity entry {entity_type}"));
            }
            *part = Some(match name {
                None => Name::Default,
                Some("") => return Err(format!("Empty {entity_type} not supported")),
                Some(name) if entity_type == "ip" => Name::Of(canonical_ip(name)),
                Some(name) => Name::Of(name.to_owned()),
            });
        }
        Ok(entity)
    }

    /// Returns the (type, name) pairs for a DescribeClientQuotas response.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, Option<&str>)> {
        let names = [&self.user, &self.client_id, &self.ip];
        Self::TYPES.into_iter().zip(names).filter_map(|(entity_type, name)| {
            name.as_ref().map(|name| match name {
                Name::Default => (entity_type, None),
                Name::Of(name) => (entity_type, Some(name.as_str())),
            })
        })
    }

    /// Returns the entity for an IP address.
    pub(super) fn from_ip(ip: IpAddr) -> Self {
        Self { ip: Some(Name::Of(ip.to_canonical().to_string())), ..Self::default() }
    }
}

/// Normalizes an IP address. Addresses are compared as text, and an IPv6 address has many spellings. Text
/// that is not an address is returned unchanged.
pub(super) fn canonical_ip(ip: &str) -> String {
    ip.parse::<IpAddr>().map_or_else(|_| ip.to_owned(), |ip| ip.to_canonical().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_format_in_the_metadata_log_is_stable() {
        let entity_name = |name: &str| Some(Name::Of(name.to_owned()));
        for (entity, json) in [
            (
                Entity { user: entity_name("a"), client_id: Some(Name::Default), ip: None },
                r#"{"user":{"of":"a"},"client_id":"default"}"#,
            ),
            (Entity { ip: entity_name("10.0.0.1"), ..Entity::default() }, r#"{"ip":{"of":"10.0.0.1"}}"#),
            (Entity { user: Some(Name::Default), ..Entity::default() }, r#"{"user":"default"}"#),
        ] {
            assert_eq!(serde_json::to_string(&entity).ok().as_deref(), Some(json));
            assert_eq!(serde_json::from_str::<Entity>(json).ok(), Some(entity));
        }
        assert!(serde_json::from_str::<Entity>(r#"{"user":"default","group":"default"}"#).is_err());
    }

    #[test]
    fn parts_round_trip() {
        let parts = [("user", Some("a")), ("client-id", None)];
        let Ok(entity) = Entity::from_parts(parts) else { panic!("refused") };
        assert_eq!(entity.parts().collect::<Vec<_>>(), parts);
        let Ok(entity) = Entity::from_parts([("ip", Some("::FFFF:10.0.0.1"))]) else { panic!("refused") };
        assert_eq!(entity.parts().collect::<Vec<_>>(), [("ip", Some("10.0.0.1"))]);
    }

    #[test]
    fn wrong_parts_are_rejected() {
        for (parts, text) in [
            (vec![("group", Some("a"))], "Unhandled"),
            (vec![("user", Some("a")), ("user", None)], "duplicate"),
            (vec![("client-id", Some(""))], "Empty client-id"),
        ] {
            assert!(Entity::from_parts(parts).is_err_and(|error| error.contains(text)));
        }
    }
}
