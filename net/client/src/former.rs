//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod root {
    pub use crate::{consumer as read, local_admin as signpost, position as place, producer as send};
}

pub(crate) mod error {
    pub use crate::error::error_text as said;
}

pub(crate) mod local_admin {
    pub use crate::local_admin::AdminAdvertisements as Signposts;
}

pub(crate) mod position {
    pub use crate::position::OffsetSpec as Place;
}

mod methods {
    use crate::Error;
    use crate::brokers::Brokers;
    use crate::client::Client;
    use crate::connection::Connection;
    use crate::coordinator::Coordinator;
    use crate::local_admin::AdminAdvertisements;
    use crate::member::Member;
    use chronik_net_codec::ApiKey;
    use kafka_protocol::protocol::Decodable;
    use kafka_protocol::protocol::Encodable;
    use kafka_protocol::protocol::Message;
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
}
