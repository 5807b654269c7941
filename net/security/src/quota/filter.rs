//! The filter of a DescribeClientQuotas request.

use super::entity::canonical_ip;
use super::{Entity, Name};

/// The condition on one part of an entity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Match {
    /// This name.
    Exact(String),
    /// The default.
    Default,
    /// Any name, or the default.
    Any,
}

/// Selects quota entities. The default filter matches all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    user: Option<Match>,
    client_id: Option<Match>,
    ip: Option<Match>,
    strict: bool,
}

/// The reason why a filter is invalid. Kafka uses a different error code for each variant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// INVALID_REQUEST.
    #[error("{0}")]
    Invalid(String),
    /// UNSUPPORTED_VERSION.
    #[error("Unsupported entity type {0}")]
    UnknownType(String),
}

impl Filter {
    /// Builds a filter from the request's components: entity type, match type (0 exact, 1 default, 2 any) and
    /// name. With `strict`, an entity matches only if the filter has a component for each of its parts.
    ///
    /// # Errors
    /// In the same cases as Kafka.
    pub fn new<'a>(
        components: impl IntoIterator<Item = (&'a str, i8, Option<&'a str>)>,
        strict: bool,
    ) -> Result<Self, FilterError> {
        let invalid = |text: String| Err(FilterError::Invalid(text));
        let mut filter = Self { strict, ..Self::default() };
        for (entity_type, match_type, name) in components {
            let part = match entity_type {
                "user" => &mut filter.user,
                "client-id" => &mut filter.client_id,
                "ip" => &mut filter.ip,
                "" => return invalid("Invalid empty entity type".to_owned()),
                _ => return Err(FilterError::UnknownType(entity_type.to_owned())),
            };
            if part.is_some() {
                return invalid(format!(
                    "Entity type {entity_type} cannot appear more than once in the filter"
                ));
            }
            *part = Some(match (match_type, name) {
                (0, Some(name)) if entity_type == "ip" => Match::Exact(canonical_ip(name)),
                (0, Some(name)) => Match::Exact(name.to_owned()),
                (1, None) => Match::Default,
                (2, None) => Match::Any,
                (0, None) => return invalid("An exact match needs a name".to_owned()),
                (1 | 2, Some(_)) => return invalid("Only an exact match has a name".to_owned()),
                _ => return invalid(format!("Unknown match type {match_type}")),
            });
        }
        if filter.ip.is_some() && (filter.user.is_some() || filter.client_id.is_some()) {
            return invalid("An IP cannot be combined with a user or client id in a filter".to_owned());
        }
        Ok(filter)
    }

    pub(super) fn matches(&self, entity: &Entity) -> bool {
        let parts =
            [(&self.user, &entity.user), (&self.client_id, &entity.client_id), (&self.ip, &entity.ip)];
        parts.into_iter().all(|(wanted, name)| match (wanted, name) {
            (None, None) | (Some(Match::Any), Some(_)) | (Some(Match::Default), Some(Name::Default)) => true,
            (None, Some(_)) => !self.strict,
            (Some(Match::Exact(wanted)), Some(Name::Of(name))) => wanted == name,
            _ => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::QuotaSet;
    use super::*;

    /// Returns how many of five sample entities a filter matches.
    fn match_count(components: &[(&str, i8, Option<&str>)], strict: bool) -> Result<usize, FilterError> {
        let mut quotas = QuotaSet::default();
        for parts in [
            vec![("user", Some("a"))],
            vec![("user", None)],
            vec![("user", Some("a")), ("client-id", Some("c"))],
            vec![("client-id", None)],
            vec![("ip", Some("::1"))],
        ] {
            let Ok(entity) = Entity::from_parts(parts) else { panic!("refused") };
            quotas.alter(&entity, &[("x".to_owned(), Some(1.0))]);
        }
        Filter::new(components.iter().copied(), strict).map(|filter| quotas.describe(&filter).len())
    }

    #[test]
    fn filters_match_the_expected_entities() {
        for (components, non_strict_count, strict_count) in [
            (&[][..], 5, 0),
            (&[("user", 0, Some("a"))], 2, 1),
            (&[("user", 1, None)], 1, 1),
            (&[("user", 2, None)], 3, 2),
            (&[("user", 2, None), ("client-id", 2, None)], 1, 1),
            (&[("client-id", 1, None)], 1, 1),
            (&[("ip", 0, Some("0::1"))], 1, 1),
            (&[("user", 0, Some("b"))], 0, 0),
        ] {
            assert_eq!(match_count(components, false), Ok(non_strict_count), "{components:?}");
            assert_eq!(match_count(components, true), Ok(strict_count), "{components:?}, strict");
        }
    }

    #[test]
    fn rejects_invalid_filters() {
        assert_eq!(
            match_count(&[("group", 2, None)], false),
            Err(FilterError::UnknownType("group".to_owned()))
        );
        for components in [
            &[("", 2, None)][..],
            &[("user", 0, None)],
            &[("user", 1, Some("a"))],
            &[("user", 3, None)],
            &[("user", 2, None), ("user", 1, None)],
            &[("user", 2, None), ("ip", 2, None)],
        ] {
            assert!(matches!(match_count(components, false), Err(FilterError::Invalid(_))), "{components:?}");
        }
    }
}
