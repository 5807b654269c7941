//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod root {
    pub use crate::{consumer as read, local_admin as signpost, position as place, producer as send};
}

pub(crate) mod access {
    pub use crate::access::{ConnectionSettings as Access, ErrorHints as Hints};
}

pub(crate) mod brokers {
    pub use crate::brokers::RETRY_BACKOFF as PAUSE;
}

pub(crate) mod connection {
    pub use crate::connection::TUNNEL_CLIENT_ID as CLIENT_ID_IN_TUNNEL;
}

pub(crate) mod consumer {
    pub use crate::consumer::TopicConsumer as Reader;
}

pub(crate) mod error {
    pub use crate::error::error_text as said;
}

pub(crate) mod local_admin {
    pub use crate::local_admin::{AdminAdvertisements as Signposts, admin_address_of as admin_of};
}

pub(crate) mod offsets {
    pub use crate::offsets::{
        OffsetRange as Extent, offset_ranges as extents, offset_ranges_with_timeout as extents_within,
    };
}

pub(crate) mod position {
    pub use crate::position::OffsetSpec as Place;
}

pub(crate) mod producer {
    pub use crate::producer::{FailedRecord as Unsent, NumberedRecord as Outgoing, Producer as Sender};
}

mod methods {
    use crate::Error;
    use crate::access::ConnectionSettings;
    use crate::brokers::Brokers;
    use crate::client::Client;
    use crate::client::Deadline;
    use crate::connection::Connection;
    use crate::coordinator::Coordinator;
    use crate::coordinator::TopicPartition;
    use crate::group::Group;
    use crate::local_admin::AdminAdvertisements;
    use crate::member::Member;
    use crate::producer::FailedRecord;
    use crate::producer::NumberedRecord;
    use crate::producer::Producer;
    use chronik_net_codec::ApiKey;
    use kafka_protocol::messages::describe_groups_response::DescribedGroup;
    use kafka_protocol::messages::describe_groups_response::DescribedGroupMember;
    use kafka_protocol::protocol::Decodable;
    use kafka_protocol::protocol::Encodable;
    use kafka_protocol::protocol::Message;
    use std::collections::BTreeMap;
    use std::io;
    use std::net::SocketAddr;

    #[doc(hidden)]
    impl AdminAdvertisements {
        pub fn put_up(kafka: impl Iterator<Item = SocketAddr>, admin: SocketAddr) -> Self {
            Self::publish(kafka, admin)
        }
    }

    #[doc(hidden)]
    impl Brokers {
        pub fn ask<A: Encodable + Message, B: Decodable>(
            &mut self,
            node: i32,
            api: ApiKey,
            request: &A,
        ) -> io::Result<B> {
            self.send(node, api, request)
        }
    }

    #[doc(hidden)]
    impl Client {
        pub fn learn(&mut self, address: &str) {
            self.add_address(address);
        }

        pub fn ask<A: Encodable + Message, B: Decodable>(
            &mut self,
            api: ApiKey,
            request: &A,
        ) -> Result<B, Error> {
            self.send(api, request)
        }
    }

    #[doc(hidden)]
    impl Connection {
        pub fn ask<A: Encodable + Message, B: Decodable>(
            &mut self,
            api: ApiKey,
            request: &A,
        ) -> io::Result<Option<B>> {
            self.send(api, request)
        }
    }

    #[doc(hidden)]
    impl Coordinator {
        pub fn ask<A: Encodable + Message, B: Decodable>(
            &mut self,
            brokers: &mut Brokers,
            api: ApiKey,
            request: &A,
            code: impl Fn(&B) -> i16,
        ) -> Result<B, Error> {
            self.send(brokers, api, request, code)
        }
    }

    #[doc(hidden)]
    impl Member {
        pub fn beat(&mut self, brokers: &mut Brokers) -> Result<bool, Error> {
            self.heartbeat(brokers)
        }
    }

    #[doc(hidden)]
    impl Brokers {
        pub fn unknown(&mut self, topic: &str) -> Result<Error, Error> {
            self.unknown_topic_error(topic)
        }
    }

    #[doc(hidden)]
    impl Client {
        pub fn is_secured(&self) -> bool {
            self.uses_tls()
        }
    }

    #[doc(hidden)]
    impl Connection {
        pub fn renew_session(&mut self) -> io::Result<()> {
            self.reauthenticate_if_due()
        }
    }

    #[doc(hidden)]
    impl ConnectionSettings {
        pub fn plain(bootstrap: &str) -> Self {
            Self::plaintext(bootstrap)
        }

        pub fn with(bootstrap: &str, properties: &str) -> Result<Self, Error> {
            Self::from_properties(bootstrap, properties)
        }
    }

    #[doc(hidden)]
    impl Coordinator {
        pub fn modern_group(&mut self, brokers: &mut Brokers) -> Result<Option<DescribedGroup>, Error> {
            self.describe_modern_group(brokers)
        }

        pub fn starts(&mut self, brokers: &mut Brokers) -> Result<Vec<(TopicPartition, i64)>, Error> {
            self.share_start_offsets(brokers)
        }

        pub fn set_starts(
            &mut self,
            brokers: &mut Brokers,
            offsets: &[(TopicPartition, i64)],
        ) -> Result<(), Error> {
            self.alter_share_start_offsets(brokers, offsets)
        }
    }

    #[doc(hidden)]
    impl Deadline {
        pub fn pause(self) -> bool {
            self.wait_for_next_poll()
        }
    }

    #[doc(hidden)]
    impl Group {
        pub fn readers(&self) -> BTreeMap<TopicPartition, &DescribedGroupMember> {
            self.members_by_partition()
        }
    }

    #[doc(hidden)]
    impl<'a> Producer<'a> {
        pub fn store(&mut self, records: Vec<NumberedRecord>) -> (Vec<FailedRecord>, Option<String>) {
            self.send(records)
        }
    }
}
