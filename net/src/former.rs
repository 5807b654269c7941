//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

#![allow(missing_docs, reason = "the current names have the documentation")]

pub(crate) mod acceptor {
    pub use crate::acceptor::ConnectionRateLimiter as Arrivals;
}

pub(crate) mod connection {
    pub use crate::connection::{MovedConnection as Moved, ShardChannels as Ways};
}

pub(crate) mod frame_reader {
    pub use crate::frame_reader::INITIAL_CAPACITY_BYTES as FIRST_STEP_BYTES;
}

pub(crate) mod peer {
    pub use crate::peer::{
        HostnameVerifier as IsForHost, KnownChecksum as KnownSum, Rejection as Refusal,
        RejectionCode as RefusalCode,
    };
}

pub(crate) mod peer_frame {
    pub use crate::peer::frame::{
        FRAGMENTS_FROM as PIECES_FROM, INITIAL_CAPACITY_BYTES as FIRST_STEP_BYTES,
        INLINE_DATA_BYTES as SMALL_BYTES, KnownChecksum as KnownSum,
        UNFRAGMENTED_BODY_BYTES_MAX as PIECE_BODY_BYTES_MAX,
    };
}

pub(crate) mod peer_handshake {
    pub use crate::peer::handshake::{
        HandshakeMessage as Greeting, REJECTION_TEXT_BYTES_MAX as REFUSAL_TEXT_BYTES_MAX,
        Rejection as Refusal, RejectionCode as RefusalCode, validate_handshake as judge,
    };
}

pub(crate) mod peer_liveness {
    pub use crate::peer::liveness::LivenessAction as Due;
}

pub(crate) mod peer_registry {
    pub use crate::peer::registry::ClaimOutcome as Admission;
}

pub(crate) mod peer_security {
    pub use crate::peer::security::HostnameVerifier as IsForHost;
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
    pub use crate::rt::wakeup_timer::{
        IDLE_INTERVAL_MS as QUIET_INTERVAL_MS, WakeupTimerStats as SafetyStats,
    };
}

pub(crate) mod rt_writev {
    pub use crate::rt::writev::{SendfileSourceLookup as FindOrigin, enable_sendfile as send_from_files};
}

mod methods {
    use crate::acceptor::Accepted;
    use crate::acceptor::Acceptor;
    use crate::acceptor::AcceptorStats;
    use crate::acceptor::BoundListener;
    use crate::acceptor::ConnectionLimits;
    use crate::acceptor::ConnectionRateLimiter;
    use crate::connection::ConnectionConfig;
    use crate::connection::Connections;
    use crate::connection::ResponseBudget;
    use crate::connection::Service;
    use crate::connection::ShardChannels;
    use crate::frame_reader::FrameReader;
    use crate::peer::Frame;
    use crate::peer::Members;
    use crate::peer::backoff::Backoff;
    use crate::peer::frame::Decoder;
    use crate::peer::handshake::HandshakeMessage;
    use crate::peer::link::Link;
    use crate::peer::listener::FrameSink;
    use crate::peer::listener::IncomingLinks;
    use crate::peer::listener::MovedLink;
    use crate::peer::liveness::Liveness;
    use crate::peer::queue::SendQueue;
    use crate::peer::registry::Claim;
    use crate::peer::registry::Identity;
    use crate::peer::registry::Registry;
    use crate::peer::security::LinkSecurity;
    use crate::rt::disk::NotDurable;
    use crate::rt::disk::PendingIo;
    use crate::rt::event::OneShotSender;
    use crate::rt::helper::HelperPool;
    use crate::rt::mailbox::Sender;
    use crate::rt::mailbox::WakeStats;
    use crate::rt::transport::Tls;
    use std::io;
    use std::rc::Rc;
    use std::sync::Arc;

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

    #[doc(hidden)]
    impl Acceptor {
        pub fn start_limited(
            listeners: Vec<BoundListener>,
            shards: Vec<Sender<Accepted>>,
            limits: ConnectionLimits,
            rate_limiter: Box<dyn ConnectionRateLimiter>,
            stats: Arc<AcceptorStats>,
        ) -> io::Result<Self> {
            Self::start_with_rate_limiter(listeners, shards, limits, rate_limiter, stats)
        }
    }

    #[doc(hidden)]
    impl Backoff {
        pub fn fail(&mut self, random: u64) -> u64 {
            self.next_delay_ms(random)
        }
    }

    #[doc(hidden)]
    impl Decoder {
        pub fn held_bytes(&self) -> usize {
            self.allocated_bytes()
        }
    }

    #[doc(hidden)]
    impl FrameReader {
        pub fn held_bytes(&self) -> usize {
            self.allocated_bytes()
        }
    }

    #[doc(hidden)]
    impl Link {
        pub fn waiting(&self) -> (usize, usize) {
            self.queued_frames_and_bytes()
        }

        pub fn set_alternative(&self, address: &str) {
            self.set_fallback_address(address);
        }
    }

    #[doc(hidden)]
    impl LinkSecurity {
        pub fn with_joining(self, hosts: &[String]) -> Self {
            self.with_allowed_join_hosts(hosts)
        }
    }

    #[doc(hidden)]
    impl Liveness {
        pub fn sent(&mut self, now_ms: u64) {
            self.on_send(now_ms);
        }

        pub fn pause_ms(&mut self, now_ms: u64) -> u64 {
            self.schedule_next_tick_ms(now_ms)
        }
    }

    #[doc(hidden)]
    impl PendingIo {
        pub async fn end(self) -> Result<(), NotDurable> {
            self.wait().await
        }
    }

    #[doc(hidden)]
    impl Registry {
        pub fn secured(identity: &Identity, members: Members, security: LinkSecurity) -> Arc<Self> {
            Self::with_security(identity, members, security)
        }
    }

    #[doc(hidden)]
    impl ResponseBudget {
        pub fn allowance(&self) -> usize {
            self.next_response_bytes_max()
        }
    }

    #[doc(hidden)]
    impl Tls {
        pub fn forget_unsent(&mut self) {
            self.discard_unsent();
        }
    }

    #[doc(hidden)]
    impl WakeStats {
        pub fn worst_wake_ns(&self) -> u64 {
            self.max_wakeup_latency_ns()
        }
    }

    #[doc(hidden)]
    impl<R: Send + 'static> HelperPool<R> {
        pub fn waiting(&self) -> usize {
            self.queued_job_count()
        }
    }

    #[doc(hidden)]
    impl<T> OneShotSender<T> {
        pub fn is_abandoned(&self) -> bool {
            self.is_closed()
        }
    }
}
