//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

pub(crate) mod acceptor {
    pub use crate::acceptor::ConnectionRateLimiter as Arrivals;
}

pub(crate) mod peer_handshake {
    pub use crate::peer::handshake::HandshakeMessage as Greeting;
}

pub(crate) mod rt {
    pub use crate::rt::wakeup_timer as safety;
}

pub(crate) mod rt_executor {
    pub use crate::rt::executor::yield_now as breathe;
}

pub(crate) mod rt_panics {
    pub use crate::rt::panics::abort_on_panic as end_the_process;
}
