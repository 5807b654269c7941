//! All quotas of the cluster, and which of them applies to a client.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::{Entity, Filter, Name, QuotaKey};

/// The quotas of all entities. Clones share their data until one is modified.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QuotaSet {
    /// The quotas of each entity. They are keyed by the quota key's name, so that keys from a newer version
    /// are preserved. Every entity here has at least one quota.
    quotas: Arc<BTreeMap<Entity, BTreeMap<String, f64>>>,
}

impl QuotaSet {
    /// Returns whether this exact entity has a quota.
    #[must_use]
    pub fn contains(&self, entity: &Entity) -> bool {
        self.quotas.contains_key(entity)
    }

    /// Sets an entity's quotas, and removes those whose value is `None`. The changes must have passed
    /// [`QuotaSet::check`].
    pub fn alter(&mut self, entity: &Entity, changes: &[(String, Option<f64>)]) {
        let quotas = Arc::make_mut(&mut self.quotas);
        let mut values = quotas.remove(entity).unwrap_or_default();
        for (key, value) in changes {
            match value {
                Some(value) => values.insert(key.clone(), *value),
                None => values.remove(key),
            };
        }
        if !values.is_empty() {
            quotas.insert(entity.clone(), values);
        }
    }

    /// Returns whether no quotas are defined.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.quotas.is_empty()
    }

    /// Validates an AlterClientQuotas entry. As in Kafka, a quota that is being removed may have any name.
    ///
    /// # Errors
    /// The message for INVALID_REQUEST.
    pub fn check(entity: &Entity, changes: &[(String, Option<f64>)]) -> Result<(), String> {
        match entity {
            Entity { user: None, client_id: None, ip: None } => {
                return Err("Invalid empty client quota entity".to_owned());
            }
            Entity { user: None, client_id: None, ip: Some(Name::Of(ip)) }
                if ip.parse::<IpAddr>().is_err() =>
            {
                return Err(format!("{ip} is not a valid IP address; host names are not looked up"));
            }
            Entity { user: None, client_id: None, .. } | Entity { ip: None, .. } => {}
            _ => {
                return Err(
                    "Invalid quota entity combination: an IP cannot be combined with a user or client id"
                        .to_owned(),
                );
            }
        }
        for (index, (key, value)) in changes.iter().enumerate() {
            if changes[..index].iter().any(|(earlier, _)| earlier == key) {
                return Err(format!("Duplicate quota key {key}"));
            }
            if let Some(value) = value {
                check_value(entity, key, *value)?;
            }
        }
        Ok(())
    }

    /// Returns the quotas that match a DescribeClientQuotas filter. The default filter matches all.
    #[must_use]
    pub fn describe(&self, filter: &Filter) -> Vec<(Entity, BTreeMap<String, f64>)> {
        let found = self.quotas.iter().filter(|(entity, _)| filter.matches(entity));
        found.map(|(entity, values)| (entity.clone(), values.clone())).collect()
    }

    /// Returns the quota that applies to a client, and the entity under which its usage is counted.
    ///
    /// ```text
    /// quota defined for                   usage counted per
    /// 1 user           client id          this user with this client id
    /// 2 user           any client id      this user with this client id
    /// 3 user                              this user
    /// 4 any user       client id          this user with this client id
    /// 5 any user       any client id      this user with this client id
    /// 6 any user                          this user
    /// 7                client id          this client id
    /// 8                any client id      this client id
    /// ```
    ///
    /// A client without an id falls under "any client id". Kafka exempts such clients, which lets a client
    /// escape its quota by omitting its id.
    #[must_use]
    pub fn limit(&self, key: QuotaKey, user: &str, client_id: &str) -> Option<(Entity, f64)> {
        if self.quotas.is_empty() {
            return None;
        }
        let entity = |user: &Option<Name>, client_id: &Option<Name>| Entity {
            user: user.clone(),
            client_id: client_id.clone(),
            ip: None,
        };
        let [user, client_id] = [user, client_id].map(|name| Some(Name::Of(name.to_owned())));
        let default_name = Some(Name::Default);
        let levels = [
            (&user, &client_id),
            (&user, &default_name),
            (&user, &None),
            (&default_name, &client_id),
            (&default_name, &default_name),
            (&default_name, &None),
            (&None, &client_id),
            (&None, &default_name),
        ];
        let (configured_entity, limit) = levels.into_iter().find_map(|(user, client_id)| {
            let configured_entity = entity(user, client_id);
            self.value(&configured_entity, key).map(|limit| (configured_entity, limit))
        })?;
        let metered_entity = entity(
            if configured_entity.user.is_some() { &user } else { &None },
            if configured_entity.client_id.is_some() { &client_id } else { &None },
        );
        Some((metered_entity, limit))
    }

    /// Returns the number of connections per second that an address may open. Each address is counted
    /// separately.
    #[must_use]
    pub fn connection_rate(&self, ip: IpAddr) -> Option<(Entity, f64)> {
        if self.quotas.is_empty() {
            return None;
        }
        let address = Entity::from_ip(ip);
        let default_entity = Entity { ip: Some(Name::Default), ..Entity::default() };
        let key = QuotaKey::ConnectionCreationRate;
        let limit = self.value(&address, key).or_else(|| self.value(&default_entity, key))?;
        Some((address, limit))
    }

    fn value(&self, entity: &Entity, key: QuotaKey) -> Option<f64> {
        self.quotas.get(entity)?.get(key.name()).copied()
    }
}

/// Validates a value against Kafka's type for the key. Some keys require integers.
fn check_value(entity: &Entity, key: &str, value: f64) -> Result<(), String> {
    let quota_key = QuotaKey::from_name(key);
    let quota_key =
        quota_key.filter(|quota_key| entity.ip.is_some() == (*quota_key == QuotaKey::ConnectionCreationRate));
    let value_max = match quota_key {
        None => return Err(format!("Invalid configuration key {key}")),
        Some(QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate) => Some(i64::MAX as f64),
        Some(QuotaKey::ConnectionCreationRate) => Some(f64::from(i32::MAX)),
        Some(QuotaKey::RequestPercentage | QuotaKey::ControllerMutationRate) => None,
    };
    if !value.is_finite() || value <= 0.0 {
        return Err(format!("Quota {key} must be greater than 0"));
    }
    match value_max {
        Some(value_max) if value > value_max => Err(format!("Proposed value for {key} is too large")),
        // Values may have been converted to text and back. Kafka allows the same rounding error.
        Some(_) if value.fract() > 1e-6 => Err(format!("{key} cannot be a fractional value")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: QuotaKey = QuotaKey::ProducerByteRate;

    fn entity(user: Option<&str>, client_id: Option<&str>) -> Entity {
        let name = |name: &str| if name == "*" { Name::Default } else { Name::Of(name.to_owned()) };
        Entity { user: user.map(name), client_id: client_id.map(name), ip: None }
    }

    fn address(ip: Option<&str>) -> Entity {
        Entity::from_parts([("ip", ip)]).unwrap_or_default()
    }

    fn set(set: &mut QuotaSet, entity: &Entity, key: QuotaKey, value: impl Into<Option<f64>>) {
        set.alter(entity, &[(key.name().to_owned(), value.into())]);
    }

    #[test]
    fn eight_levels_of_precedence() {
        let (both, user, client) =
            (entity(Some("u"), Some("c")), entity(Some("u"), None), entity(None, Some("c")));
        let levels = [
            (entity(Some("u"), Some("c")), &both),
            (entity(Some("u"), Some("*")), &both),
            (entity(Some("u"), None), &user),
            (entity(Some("*"), Some("c")), &both),
            (entity(Some("*"), Some("*")), &both),
            (entity(Some("*"), None), &user),
            (entity(None, Some("c")), &client),
            (entity(None, Some("*")), &client),
        ];
        let mut quotas = QuotaSet::default();
        // Set the levels from last to first, so that each one overrides the previous one.
        for (level, (configured_entity, metered_entity)) in levels.iter().enumerate().rev() {
            set(&mut quotas, configured_entity, KEY, level as f64 + 1.0);
            assert_eq!(quotas.limit(KEY, "u", "c"), Some(((*metered_entity).clone(), level as f64 + 1.0)));
            // Another key of the same entity does not hide the quota.
            set(&mut quotas, configured_entity, QuotaKey::RequestPercentage, 50.0);
        }
        for (level, (configured_entity, _)) in levels.iter().enumerate() {
            assert_eq!(quotas.limit(KEY, "u", "c").map(|(_, limit)| limit), Some(level as f64 + 1.0));
            set(&mut quotas, configured_entity, KEY, None);
        }
        assert_eq!(quotas.limit(KEY, "u", "c"), None);
        assert_eq!(quotas.limit(QuotaKey::RequestPercentage, "u", "c"), Some((both, 50.0)));
    }

    #[test]
    fn default_quotas_are_counted_per_user_or_client_id() {
        let mut quotas = QuotaSet::default();
        let metered_entity =
            |quotas: &QuotaSet, user, client| quotas.limit(KEY, user, client).map(|(entity, _)| entity);
        set(&mut quotas, &entity(Some("*"), None), KEY, 1.0);
        assert_eq!(metered_entity(&quotas, "u", "a"), metered_entity(&quotas, "u", "b"));
        assert_ne!(metered_entity(&quotas, "u", "a"), metered_entity(&quotas, "v", "a"));
        set(&mut quotas, &entity(Some("u"), Some("*")), KEY, 1.0);
        assert_ne!(metered_entity(&quotas, "u", "a"), metered_entity(&quotas, "u", "b"));
        let mut quotas = QuotaSet::default();
        set(&mut quotas, &entity(None, Some("*")), KEY, 1.0);
        assert_eq!(metered_entity(&quotas, "u", "a"), metered_entity(&quotas, "v", "a"));
        assert!(metered_entity(&quotas, "u", "").is_some());
    }

    #[test]
    fn address_quotas_match_normalized_addresses() {
        let mut quotas = QuotaSet::default();
        let key = QuotaKey::ConnectionCreationRate;
        set(&mut quotas, &address(None), key, 5.0);
        set(&mut quotas, &address(Some("2001:DB8:0::1")), key, 7.0);
        let rate = |ip: &str| ip.parse().ok().and_then(|ip| quotas.connection_rate(ip));
        assert_eq!(rate("10.0.0.1"), Some((address(Some("10.0.0.1")), 5.0)));
        assert_eq!(rate("::ffff:10.0.0.1"), rate("10.0.0.1"));
        assert_eq!(rate("2001:db8::1"), Some((address(Some("2001:db8::1")), 7.0)));
        assert_eq!(quotas.limit(key, "u", "c"), None);
    }

    #[test]
    fn check_rejects_invalid_changes() {
        let user = entity(Some("u"), None);
        let mixed = Entity { ip: Some(Name::Default), ..user.clone() };
        let ip = address(Some("10.0.0.1"));
        for (entity, key, value, text) in [
            (&Entity::default(), "producer_byte_rate", 1.0, "empty"),
            (&mixed, "producer_byte_rate", 1.0, "combination"),
            (&address(Some("localhost")), "connection_creation_rate", 1.0, "localhost is not"),
            (&user, "connection_creation_rate", 1.0, "Invalid configuration key"),
            (&ip, "producer_byte_rate", 1.0, "Invalid configuration key"),
            (&user, "bytes", 1.0, "Invalid configuration key bytes"),
            (&user, "producer_byte_rate", 0.0, "greater than 0"),
            (&user, "request_percentage", f64::NAN, "greater than 0"),
            (&user, "consumer_byte_rate", 1.5, "fractional"),
            (&user, "consumer_byte_rate", 1e19, "too large"),
            (&ip, "connection_creation_rate", 3e9, "too large"),
        ] {
            let rejection = QuotaSet::check(entity, &[(key.to_owned(), Some(value))]);
            assert!(
                rejection.as_ref().is_err_and(|error| error.contains(text)),
                "{entity:?} {key}: {rejection:?}"
            );
        }
        let change = |key: QuotaKey, value| (key.name().to_owned(), value);
        assert!(QuotaSet::check(&user, &[change(KEY, Some(1.0)), change(KEY, None)]).is_err());
        assert_eq!(QuotaSet::check(&user, &[change(QuotaKey::RequestPercentage, Some(0.5))]), Ok(()));
        assert_eq!(QuotaSet::check(&user, &[("gone".to_owned(), None)]), Ok(()));
        assert_eq!(QuotaSet::check(&ip, &[change(QuotaKey::ConnectionCreationRate, Some(1.0))]), Ok(()));
    }

    #[test]
    fn clone_is_unaffected_by_later_changes() {
        let mut quotas = QuotaSet::default();
        set(&mut quotas, &entity(Some("u"), None), KEY, 1.0);
        let before = quotas.clone();
        set(&mut quotas, &entity(Some("u"), None), KEY, None);
        assert_eq!(quotas, QuotaSet::default());
        assert_eq!(before.describe(&Filter::default()).len(), 1);
    }
}
