//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod acceptor {
    pub use crate::acceptor::ConnectionRateLimiter as Arrivals;
}

pub(crate) mod connection {
    pub use crate::connection::ShardChannels as Ways;
}

pub(crate) mod peer {
    pub use crate::peer::{KnownChecksum as KnownSum, Rejection as Refusal, RejectionCode as RefusalCode};
}

pub(crate) mod peer_frame {
    pub use crate::peer::frame::{
        FRAGMENTS_FROM as PIECES_FROM, KnownChecksum as KnownSum,
        UNFRAGMENTED_BODY_BYTES_MAX as PIECE_BODY_BYTES_MAX,
    };
}

pub(crate) mod peer_handshake {
    pub use crate::peer::handshake::{
        HandshakeMessage as Greeting, REJECTION_TEXT_BYTES_MAX as REFUSAL_TEXT_BYTES_MAX,
        Rejection as Refusal, RejectionCode as RefusalCode, validate_handshake as judge,
    };
}

pub(crate) mod peer_registry {
    pub use crate::peer::registry::ClaimOutcome as Admission;
}

pub(crate) mod rt {
    pub use crate::rt::wakeup_timer as safety;
}

pub(crate) mod rt_disk {
    pub use crate::rt::disk::PendingIo as Begun;
}

pub(crate) mod rt_executor {
    pub use crate::rt::executor::yield_now as breathe;
}

pub(crate) mod rt_panics {
    pub use crate::rt::panics::abort_on_panic as end_the_process;
}

pub(crate) mod rt_wakeup_timer {
    pub use crate::rt::wakeup_timer::WakeupTimerStats as SafetyStats;
}

mod methods {
    use crate::connection::ConnectionConfig;
    use crate::connection::Connections;
    use crate::connection::ResponseBudget;
    use crate::connection::Service;
    use crate::connection::ShardChannels;
    use crate::peer::Frame;
    use crate::peer::frame::Decoder;
    use crate::peer::handshake::HandshakeMessage;
    use crate::peer::link::Link;
    use crate::peer::listener::FrameSink;
    use crate::peer::listener::IncomingLinks;
    use crate::peer::listener::MovedLink;
    use crate::peer::liveness::Liveness;
    use crate::peer::queue::SendQueue;
    use crate::peer::registry::Claim;
    use crate::peer::registry::Registry;
    use std::rc::Rc;

    #[doc(hidden)]
    impl Claim {
        pub fn heard(&self, now_ms: u64) {
            self.on_receive(now_ms);
        }
    }

    #[doc(hidden)]
    impl Decoder {
        pub fn agree(&mut self, version: u16) {
            self.set_version(version);
        }
    }

    #[doc(hidden)]
    impl Link {
        pub fn hurry(&self) {
            self.skip_backoff();
        }
    }

    #[doc(hidden)]
    impl Liveness {
        pub fn heard(&mut self, now_ms: u64) {
            self.on_receive(now_ms);
        }
    }

    #[doc(hidden)]
    impl Registry {
        pub fn refuse_below(&self, version: u16) {
            self.raise_min_version(version);
        }

        pub fn greeting(&self) -> HandshakeMessage {
            self.local_handshake()
        }
    }

    #[doc(hidden)]
    impl SendQueue {
        pub fn pop_beside(&mut self, group: u64) -> Option<Frame> {
            self.pop_interleavable(group)
        }
    }

    #[doc(hidden)]
    impl<S: FrameSink> IncomingLinks<S> {
        pub fn take_in(self: &Rc<Self>, link: MovedLink) {
            self.adopt_moved(link);
        }
    }

    #[doc(hidden)]
    impl<S: Service> Connections<S> {
        pub fn linked(
            service: Rc<S>,
            config: ConnectionConfig,
            channels: ShardChannels<S::Connection>,
        ) -> Rc<Self> {
            Self::with_channels(service, config, channels)
        }

        pub fn budgeted(
            service: Rc<S>,
            config: ConnectionConfig,
            channels: ShardChannels<S::Connection>,
            responses: Rc<ResponseBudget>,
        ) -> Rc<Self> {
            Self::with_response_budget(service, config, channels, responses)
        }
    }
}
