//! Serves the Kafka requests of a console, which arrive without a socket (`runtime/peers/relay.rs`).
//!
//! Runs on any shard. Each request gets a connection state of its own, and passes through [`dispatch`] like a
//! client's request. ACLs, quotas and the audit log therefore apply without a second copy of their rules.
//! The schema registry's own requests go straight to the shard of `_schemas`.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use chronik_core_registry::relayed;
use chronik_core_web::relay::{RelayRequest, RelayResponse, RelayResult};
use chronik_net::connection::ConnectionInfo;
use chronik_net::rt::event::oneshot;
use chronik_net::rt::executor::spawn;
use chronik_security::principal::Principal;

use super::context::{Connection, HandlerContext};
use super::dispatch::{CompletionCallback, DispatchResult, Outcome, dispatch};
use crate::runtime::peers::relay::RelayHandler;
use crate::security::identity::Identity;

/// Maximum number of console requests that a shard serves at once.
const IN_FLIGHT_MAX: usize = 64;
/// The same for the schema registry, for which every node keeps a read waiting.
const REGISTRY_IN_FLIGHT_MAX: usize = 4_096;

/// The name of the connection's listener for the metrics and security settings, which no real listener can have.
pub(super) const NO_LISTENER: &str = "";

/// Returns the handler of relayed requests for a shard.
pub(crate) fn request_handler(context: &Rc<HandlerContext>) -> RelayHandler {
    let (context, in_flight) = (Rc::downgrade(context), [(); 2].map(|()| Rc::new(Cell::new(0))));
    Box::new(move |request, done| {
        let in_flight = in_flight[usize::from(request.is_internal)].clone();
        let in_flight_max = if request.is_internal { REGISTRY_IN_FLIGHT_MAX } else { IN_FLIGHT_MAX };
        let Some(context) = context.upgrade().filter(|_| in_flight.get() < in_flight_max) else {
            return done(Err("the node is serving too many relayed requests".to_owned()));
        };
        in_flight.set(in_flight.get() + 1);
        spawn(async move {
            done(serve(&context, request).await);
            in_flight.set(in_flight.get() - 1);
        });
    })
}

async fn serve(context: &Rc<HandlerContext>, request: RelayRequest) -> RelayResult {
    if request.is_internal && request.frame == chronik_core_balancer::REPORT_REQUEST {
        return Ok(RelayResponse { slices: super::data::balancer::load_report(context).await?, mute_ms: 0 });
    }
    if request.is_internal {
        let (router, unknown) = (&context.router, "it does not know the topic yet");
        let (group, request) = relayed::to_shard_request(request.frame, &router.snapshot()).ok_or(unknown)?;
        return Ok(relayed::to_response(router.request(router.owner(group), request).1.await));
    }
    let peer = SocketAddr::new(request.from, 0);
    let info = ConnectionInfo { id: 0, peer, local: peer, listener: NO_LISTENER.into() };
    let mut connection = Connection::new(&info, &context.security);
    connection.listener = request.listener.into();
    connection.client.set_tls_identity(Identity::of_certificate(Principal::user(&request.user), None));
    let (sender, deferred) = oneshot();
    let done = move || -> CompletionCallback { Box::new(move |outcome| sender.send(outcome)) };
    let outcome = match dispatch(context, &mut connection, BytesMut::from(request.frame), done) {
        DispatchResult::Ended(outcome) => outcome,
        DispatchResult::Later(future) => future.await,
        DispatchResult::Deferred => deferred.await.unwrap_or(Outcome::Close),
    };
    let (frame, mute_ms) = match outcome {
        Outcome::Reply(frame) | Outcome::ReplyThenClose(frame, _) => (frame, 0),
        Outcome::ReplyThenMute(frame, mute_ms) => (frame, mute_ms),
        Outcome::Reject(reason) => return Err(reason.to_owned()),
        Outcome::NoReply | Outcome::Close => return Err("the node rejected the request".to_owned()),
    };
    let mute_ms = u32::try_from(mute_ms.max(connection.mute_ms)).unwrap_or(u32::MAX);
    Ok(RelayResponse { slices: truncate(frame.into_slices(), request.bytes_max as usize), mute_ms })
}

/// Returns the first `bytes_max` bytes of the slices, without copying.
fn truncate(mut slices: Vec<Bytes>, mut bytes_max: usize) -> Vec<Bytes> {
    slices.retain_mut(|slice| {
        slice.truncate(bytes_max);
        bytes_max -= slice.len();
        !slice.is_empty()
    });
    slices
}
