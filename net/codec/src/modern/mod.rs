//! The messages of the group protocols with broker-side assignment: consumer groups (KIP-848), share groups
//! (KIP-932) and streams groups (KIP-1071). Kafka calls these groups "modern", as opposed to "classic".
//!
//! `kafka_protocol` supports only some of these messages and versions, so all of them are declared here in
//! the same way. Pure.

mod consumer;
mod share;
mod streams;

use super::{AUTHORIZED_OPERATIONS_OMITTED, ApiError, ApiKey, Reader, Wire, WireError, Writer};
pub use consumer::*;
pub use share::*;
pub use streams::*;

/// The name of a group, member or topic.
pub type Name = std::sync::Arc<str>;

macro_rules! messages {
    ($($api:ident($request:ty, $response:ty),)*) => {
        /// A request of one of these APIs.
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs, clippy::large_enum_variant)] // The enum is passed in a `Box`.
        pub enum ModernRequest {
            $($api($request),)*
        }

        /// A response of one of these APIs.
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs)]
        pub enum ModernResponse {
            $($api($response),)*
        }

        messages!(@coded ModernRequest, request_layout, $($api)*);
        messages!(@coded ModernResponse, |_: ApiKey, version: i16| version, $($api)*);

        impl ModernRequest {
            fn empty_response(&self) -> ModernResponse {
                match self {
                    $(Self::$api(_) => ModernResponse::$api(Default::default()),)*
                }
            }
        }

        impl ModernResponse {
            pub(super) fn set_throttle_ms(&mut self, throttle_ms: i32) {
                match self {
                    $(Self::$api(response) => response.throttle_time_ms = throttle_ms,)*
                }
            }
        }

        /// A match pattern that covers these APIs.
        macro_rules! modern_api {
            () => { $(ApiKey::$api)|* };
        }
        pub(super) use modern_api;
    };
    (@coded $name:ident, $layout:expr, $($api:ident)*) => {
        impl $name {
            /// Returns the API of this message.
            #[must_use]
            pub fn api(&self) -> ApiKey {
                match self {
                    $(Self::$api(_) => ApiKey::$api,)*
                }
            }

            /// Reads the body of a message of `api`.
            ///
            /// # Panics
            /// If `api` is not one of the modern group APIs.
            pub fn read(api: ApiKey, reader: &mut Reader<'_>, version: i16) -> Result<Self, WireError> {
                match api {
                    $(ApiKey::$api => Wire::read(reader, $layout(api, version)).map(Self::$api),)*
                    _ => panic!("{} is not a modern group API", api.name()),
                }
            }

            /// Writes the body.
            pub fn write(&self, writer: &mut Writer, version: i16) {
                match self {
                    $(Self::$api(body) => body.write(writer, $layout(ApiKey::$api, version)),)*
                }
            }
        }
    };
}

messages! {
    ConsumerGroupHeartbeat(ConsumerHeartbeat, GroupHeartbeatResponse),
    ConsumerGroupDescribe(DescribeGroups, Described<DescribedGroup<ConsumerMember>>),
    ShareGroupHeartbeat(ShareHeartbeat, GroupHeartbeatResponse),
    ShareGroupDescribe(DescribeGroups, Described<DescribedGroup<ShareMember>>),
    ShareFetch(ShareFetch, ShareFetchResponse),
    ShareAcknowledge(ShareAcknowledge, ShareAcknowledgeResponse),
    StreamsGroupHeartbeat(StreamsHeartbeat, StreamsHeartbeatResponse),
    StreamsGroupDescribe(DescribeGroups, Described<DescribedStreamsGroup>),
    StreamsGroupTopologyDescriptionUpdate(DescriptionUpdate, DescriptionUpdated),
    DescribeShareGroupOffsets(DescribeShareOffsets, Described<GroupStarts>),
    AlterShareGroupOffsets(AlterShareOffsets, ChangedOffsets<TopicRows<AlteredStart>>),
    DeleteShareGroupOffsets(DeleteShareOffsets, ChangedOffsets<DeletedStarts>),
}

/// Returns the version in which a request's struct is coded. Three APIs share [`DescribeGroups`], which has
/// changed only for streams groups.
fn request_layout(api: ApiKey, version: i16) -> i16 {
    if matches!(api, ApiKey::ConsumerGroupDescribe | ApiKey::ShareGroupDescribe) { 0 } else { version }
}

impl ModernRequest {
    /// Returns the ids of the groups that the request refers to.
    #[must_use]
    pub fn groups(&self) -> Vec<Name> {
        match self {
            Self::ConsumerGroupHeartbeat(ConsumerHeartbeat { group_id, .. })
            | Self::ShareGroupHeartbeat(ShareHeartbeat { group_id, .. })
            | Self::StreamsGroupHeartbeat(StreamsHeartbeat { group_id, .. })
            | Self::StreamsGroupTopologyDescriptionUpdate(DescriptionUpdate { group_id, .. })
            | Self::AlterShareGroupOffsets(AlterShareOffsets { group_id, .. })
            | Self::DeleteShareGroupOffsets(DeleteShareOffsets { group_id, .. }) => vec![group_id.clone()],
            Self::ShareFetch(ShareFetch { group_id, .. })
            | Self::ShareAcknowledge(ShareAcknowledge { group_id, .. }) => group_id.iter().cloned().collect(),
            Self::ConsumerGroupDescribe(request)
            | Self::ShareGroupDescribe(request)
            | Self::StreamsGroupDescribe(request) => request.group_ids.clone(),
            Self::DescribeShareGroupOffsets(request) => {
                request.groups.iter().map(|group| group.group_id.clone()).collect()
            }
        }
    }

    /// Creates a response that fails the whole request with `error`.
    #[must_use]
    pub fn rejected(&self, error: impl Into<ApiError>) -> ModernResponse {
        self.empty_response().to_error_response(self.groups(), &error.into())
    }
}

impl ModernResponse {
    /// Creates an error response for the same API and groups, discarding all other content.
    #[must_use]
    pub fn failed(&self, error: impl Into<ApiError>) -> Self {
        let groups = match self {
            Self::ConsumerGroupDescribe(response) => {
                response.groups.iter().map(|group| group.group_id.clone()).collect()
            }
            Self::ShareGroupDescribe(response) => {
                response.groups.iter().map(|group| group.group_id.clone()).collect()
            }
            Self::StreamsGroupDescribe(response) => {
                response.groups.iter().map(|group| group.group_id.clone()).collect()
            }
            Self::DescribeShareGroupOffsets(response) => {
                response.groups.iter().map(|group| group.group_id.clone()).collect()
            }
            _ => Vec::new(),
        };
        self.to_error_response(groups, &error.into())
    }

    /// Appends the groups of another response of the same API.
    pub fn extend(&mut self, other: Self) {
        match (self, other) {
            (Self::ConsumerGroupDescribe(response), Self::ConsumerGroupDescribe(other)) => {
                response.groups.extend(other.groups)
            }
            (Self::ShareGroupDescribe(response), Self::ShareGroupDescribe(other)) => {
                response.groups.extend(other.groups)
            }
            (Self::StreamsGroupDescribe(response), Self::StreamsGroupDescribe(other)) => {
                response.groups.extend(other.groups)
            }
            (Self::DescribeShareGroupOffsets(response), Self::DescribeShareGroupOffsets(other)) => {
                response.groups.extend(other.groups)
            }
            _ => {}
        }
    }

    fn to_error_response(&self, groups: Vec<Name>, error: &ApiError) -> Self {
        macro_rules! error_response {
            ($response:ident $(, $field:ident)*) => {
                $response { fault: error.clone(), $($field,)* ..Default::default() }
            };
        }
        macro_rules! per_group_error_response {
            ($row:ident $(, $field:ident)*) => {
                Described::from_iter(groups.into_iter().map(|group_id| error_response!($row, group_id $(, $field)*)))
            };
        }
        let authorized_operations = AUTHORIZED_OPERATIONS_OMITTED;
        match self {
            Self::ConsumerGroupHeartbeat(_) => {
                Self::ConsumerGroupHeartbeat(error_response!(GroupHeartbeatResponse))
            }
            Self::ShareGroupHeartbeat(_) => {
                Self::ShareGroupHeartbeat(error_response!(GroupHeartbeatResponse))
            }
            Self::StreamsGroupHeartbeat(_) => {
                Self::StreamsGroupHeartbeat(error_response!(StreamsHeartbeatResponse))
            }
            Self::StreamsGroupTopologyDescriptionUpdate(_) => {
                Self::StreamsGroupTopologyDescriptionUpdate(error_response!(DescriptionUpdated))
            }
            Self::ShareFetch(_) => Self::ShareFetch(error_response!(ShareFetchResponse)),
            Self::ShareAcknowledge(_) => Self::ShareAcknowledge(error_response!(ShareAcknowledgeResponse)),
            Self::AlterShareGroupOffsets(_) => Self::AlterShareGroupOffsets(error_response!(ChangedOffsets)),
            Self::DeleteShareGroupOffsets(_) => {
                Self::DeleteShareGroupOffsets(error_response!(ChangedOffsets))
            }
            Self::ConsumerGroupDescribe(_) => {
                Self::ConsumerGroupDescribe(per_group_error_response!(DescribedGroup, authorized_operations))
            }
            Self::ShareGroupDescribe(_) => {
                Self::ShareGroupDescribe(per_group_error_response!(DescribedGroup, authorized_operations))
            }
            Self::StreamsGroupDescribe(_) => Self::StreamsGroupDescribe(per_group_error_response!(
                DescribedStreamsGroup,
                authorized_operations
            )),
            Self::DescribeShareGroupOffsets(_) => {
                Self::DescribeShareGroupOffsets(per_group_error_response!(GroupStarts))
            }
        }
    }
}

impl<G> FromIterator<G> for Described<G> {
    fn from_iter<I: IntoIterator<Item = G>>(groups: I) -> Self {
        Self { throttle_time_ms: 0, groups: groups.into_iter().collect() }
    }
}

#[doc(hidden)]
pub use crate::former::modern::*;
