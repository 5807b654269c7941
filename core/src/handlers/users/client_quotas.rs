//! DescribeClientQuotas and AlterClientQuotas, versions 0 and 1.
//!
//! Runs on the connection's shard. DescribeClientQuotas reads the metadata snapshot; changes go to the active
//! controller.

use std::rc::Rc;

use chronik_net::codec::messages::alter_client_quotas_response::{
    EntityData as AlteredEntity, EntryData as AlteredEntry,
};
use chronik_net::codec::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use chronik_net::codec::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
};
use chronik_net::codec::{Request, Response, StrBytes};
use chronik_security::quota::{Filter, FilterError, QuotaSet};
use kafka_protocol::ResponseError;

use super::acls::NO_CONTROLLER_MESSAGE;
use crate::handlers::cluster::metadata_changes::{ALTER_TIMEOUT_MS, send_to_controller};
use crate::handlers::context::HandlerContext;
use crate::shard::controller::{ControllerReply, ControllerRequest};

/// Handles the two quota APIs. Returns `None` for any other request.
pub(crate) async fn handle(context: &Rc<HandlerContext>, request: Request) -> Option<Response> {
    Some(match request {
        Request::DescribeClientQuotas(request) => {
            Response::DescribeClientQuotas(describe(&context.router.snapshot().security.quotas, &request))
        }
        Request::AlterClientQuotas(request) => Response::AlterClientQuotas(
            match send_to_controller(
                context,
                ControllerRequest::AlterQuotas(request.clone()),
                ALTER_TIMEOUT_MS,
            )
            .await
            {
                ControllerReply::AlterQuotas(response) => response,
                ControllerReply::Refused(code, reason) => alter_error(&request, code, &reason),
                _ => alter_error(&request, ResponseError::NotController, NO_CONTROLLER_MESSAGE),
            },
        ),
        _ => return None,
    })
}

fn describe(quotas: &QuotaSet, request: &DescribeClientQuotasRequest) -> DescribeClientQuotasResponse {
    let components = request.components.iter();
    let components = components
        .map(|component| (&*component.entity_type, component.match_type, component._match.as_deref()));
    let filter = match Filter::new(components, request.strict) {
        Ok(filter) => filter,
        Err(error @ FilterError::Invalid(_)) => {
            return describe_error(ResponseError::InvalidRequest, &error.to_string());
        }
        Err(error @ FilterError::UnknownType(_)) => {
            return describe_error(ResponseError::UnsupportedVersion, &error.to_string());
        }
    };
    let entries = quotas.describe(&filter).into_iter().map(|(entity, values)| {
        let parts = entity.parts().map(|(kind, name)| {
            EntityData::default()
                .with_entity_type(StrBytes::from_static_str(kind))
                .with_entity_name(name.map(text))
        });
        let values = values.into_iter();
        let values = values
            .map(|(key, value)| ValueData::default().with_key(StrBytes::from_string(key)).with_value(value));
        EntryData::default().with_entity(parts.collect()).with_values(values.collect())
    });
    DescribeClientQuotasResponse::default().with_error_message(None).with_entries(Some(entries.collect()))
}

/// Builds a DescribeClientQuotas error response.
pub(crate) fn describe_error(code: ResponseError, reason: &str) -> DescribeClientQuotasResponse {
    DescribeClientQuotasResponse::default()
        .with_error_code(code.code())
        .with_error_message(Some(text(reason)))
        .with_entries(None)
}

/// Builds an AlterClientQuotas response in which every entity has the given error.
pub(crate) fn alter_error(
    request: &AlterClientQuotasRequest,
    code: ResponseError,
    reason: &str,
) -> AlterClientQuotasResponse {
    let entries = request.entries.iter().map(|entry| {
        let parts = entry.entity.iter().map(|part| {
            AlteredEntity::default()
                .with_entity_type(part.entity_type.clone())
                .with_entity_name(part.entity_name.clone())
        });
        AlteredEntry::default()
            .with_error_code(code.code())
            .with_error_message(Some(text(reason)))
            .with_entity(parts.collect())
    });
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

#[cfg(test)]
mod tests {
    use chronik_net::codec::messages::alter_client_quotas_request::{
        EntityData as RequestEntity, EntryData as RequestEntry,
    };
    use chronik_net::codec::messages::describe_client_quotas_request::ComponentData;
    use chronik_security::quota::Entity;

    use super::*;

    fn component(kind: &str, match_type: i8, name: Option<&str>) -> ComponentData {
        let mut component = ComponentData::default().with_entity_type(text(kind)).with_match_type(match_type);
        component._match = name.map(text);
        component
    }

    /// Returns each entity with its rate as text, or the error code.
    fn describe_rows(components: Vec<ComponentData>, strict: bool) -> Result<Vec<String>, i16> {
        let mut quotas = QuotaSet::default();
        for (parts, rate) in [
            (vec![("user", Some("a"))], 1.0),
            (vec![("user", Some("a")), ("client-id", None)], 2.0),
            (vec![("ip", Some("10.0.0.1"))], 3.0),
        ] {
            quotas.alter(&Entity::from_parts(parts).unwrap(), &[("rate".to_owned(), Some(rate))]);
        }
        let request = DescribeClientQuotasRequest::default().with_components(components).with_strict(strict);
        let response = describe(&quotas, &request);
        let Some(entries) = response.entries else { return Err(response.error_code) };
        let row = |entry: &EntryData| {
            let parts = entry.entity.iter();
            let parts: Vec<String> = parts
                .map(|part| {
                    format!("{}={}", part.entity_type, part.entity_name.as_deref().unwrap_or("<default>"))
                })
                .collect();
            format!("{} {}={}", parts.join(","), entry.values[0].key, entry.values[0].value)
        };
        let mut rows: Vec<String> = entries.iter().map(row).collect();
        rows.sort();
        Ok(rows)
    }

    #[test]
    fn quotas_are_found_by_the_parts_of_their_entity() {
        let both = "user=a,client-id=<default> rate=2".to_owned();
        let (user, ip) = ("user=a rate=1".to_owned(), "ip=10.0.0.1 rate=3".to_owned());
        assert_eq!(describe_rows(vec![], false), Ok(vec![ip, user.clone(), both.clone()]));
        assert_eq!(
            describe_rows(vec![component("user", 0, Some("a"))], false),
            Ok(vec![user.clone(), both.clone()])
        );
        assert_eq!(describe_rows(vec![component("user", 0, Some("a"))], true), Ok(vec![user]));
        assert_eq!(describe_rows(vec![component("client-id", 1, None)], false), Ok(vec![both]));
        assert_eq!(describe_rows(vec![component("user", 0, None)], false), Err(42));
        assert_eq!(describe_rows(vec![component("group", 0, Some("a"))], false), Err(35));
    }

    #[test]
    fn rejected_change_has_an_error_for_each_entity() {
        let entity = RequestEntity::default().with_entity_type(text("user")).with_entity_name(None);
        let request = AlterClientQuotasRequest::default()
            .with_entries(vec![RequestEntry::default().with_entity(vec![entity])]);
        let response = alter_error(&request, ResponseError::NotController, NO_CONTROLLER_MESSAGE);
        let [entry] = &response.entries[..] else { panic!("{response:?}") };
        assert_eq!((entry.error_code, &*entry.entity[0].entity_type), (41, "user"));
        assert_eq!(entry.entity[0].entity_name, None);
    }
}
