//! Carries a Kafka request of the console to the node that must serve it, and the response back.
//!
//! ```text
//! kind 12 request   group = the sender's request id; small[0..16] = the client's address as IPv6,
//!                   small[16..20] = maximum response size, small[20] = 1 for the registry's and the balancer's requests;
//!                   parts: user name, listener name, request frame
//! kind 13 response  group = the request id; small[0] = 1 for a failure, small[4..8] = throttle time in ms;
//!                   parts: the response frame or the reason                                (all little-endian)
//! ```
//! Whichever shard receives a request serves it (`handlers/relay.rs`). The serving node trusts the user name, as it
//! trusts everything on a peer connection. A lost frame is not sent again: the console times out.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;
use std::sync::{Mutex, PoisonError, mpsc};

use bytes::Bytes;
use chronik_core_web::relay::{RelayCall, RelayRequest, RelayResponse, RelayResult};
use chronik_net::codec::peer_protocol::{CONSOLE_FROM, REGISTRY_FROM};
use chronik_net::peer::Frame;
use chronik_wal::types::NodeId;

use super::Peers;
use super::wire::Malformed;

const KIND_REQUEST: u8 = 12;
const KIND_RESPONSE: u8 = 13;

/// Maximum number of requests whose response a node remembers to wait for. The oldest is forgotten first.
const PENDING_MAX: usize = 256;

/// Number of slices above which a response is copied into one part.
const PARTS_MAX: usize = 1_024;

/// Serves a request on the current shard, and passes the result to the callback.
pub(crate) type RelayHandler = Box<dyn Fn(RelayRequest, Box<dyn FnOnce(RelayResult)>)>;

/// A node's requests that wait for a response from another node. Any shard may receive the response.
#[derive(Debug)]
pub(super) struct PendingRelays(Mutex<(u64, BTreeMap<u64, Caller>)>);

/// The node that was sent a request, and the channel for its result.
type Caller = (NodeId, mpsc::Sender<RelayResult>);

impl Default for PendingRelays {
    /// Starts at a random id, so that a response to an earlier process of this node matches no request.
    fn default() -> Self {
        Self(Mutex::new((rand::random::<u64>() >> 1, BTreeMap::new())))
    }
}

impl PendingRelays {
    fn add(&self, caller: Caller) -> u64 {
        let (last_id, callers) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if callers.len() >= PENDING_MAX {
            callers.pop_first();
        }
        *last_id += 1;
        callers.insert(*last_id, caller);
        *last_id
    }

    fn complete(&self, id: u64, from: NodeId, result: RelayResult) {
        let caller = self.0.lock().unwrap_or_else(PoisonError::into_inner).1.remove(&id);
        if let Some((_, reply)) = caller.filter(|(node, _)| *node == from) {
            // The console may have timed out.
            let _ = reply.send(result);
        }
    }
}

/// Whether a frame belongs to this module.
pub(super) fn is_relayed(frame: &Frame) -> bool {
    matches!(frame.kind, KIND_REQUEST | KIND_RESPONSE)
}

impl Peers {
    /// Installs the handler of relayed requests.
    pub fn set_relay_handler(&self, handler: RelayHandler) {
        self.serve.get_or_init(|| handler);
    }

    /// Serves a request of this node's console, or sends it to its node.
    pub fn relay(&self, RelayCall { node, request, reply }: RelayCall) {
        let Some(network) = self.network.as_ref().filter(|network| network.node != node) else {
            return self.serve_locally(request, Box::new(move |result| drop(reply.send(result))));
        };
        let id = network.pending_relays.add((node, reply));
        if let Err(reason) = self.send_relayed(node, encode_request(id, request)) {
            network.pending_relays.complete(id, node, Err(reason.to_owned()));
        }
    }

    /// Handles a request or a response from another node.
    pub(super) fn receive_relayed(self: &Rc<Self>, from: NodeId, frame: Frame) -> Result<(), Malformed> {
        let id = frame.group;
        if frame.kind == KIND_RESPONSE {
            if let Some(network) = &self.network {
                network.pending_relays.complete(id, from, decode_response(frame));
            }
            return Ok(());
        }
        let request = decode_request(frame).ok_or(Malformed::Other("invalid request of a console"))?;
        let peers = self.clone();
        self.serve_locally(
            request,
            Box::new(move |result| _ = peers.send_relayed(from, encode_response(id, result))),
        );
        Ok(())
    }

    fn serve_locally(&self, request: RelayRequest, done: Box<dyn FnOnce(RelayResult)>) {
        match self.serve.get() {
            Some(handler) => handler(request, done),
            None => done(Err("the node is starting".to_owned())),
        }
    }

    fn send_relayed(&self, node: NodeId, frame: Frame) -> Result<(), &'static str> {
        const DOWN: &str = "the node is unreachable";
        let outgoing = self.outgoing.borrow();
        let link = &outgoing.get(&node).ok_or(DOWN)?.link;
        match link.peer().ok_or(DOWN)?.version {
            ..CONSOLE_FROM => return Err("the node runs a version of chronik without the console"),
            version if version < REGISTRY_FROM && frame.small[20] == 1 => {
                return Err("the node runs an older version");
            }
            _ => {}
        }
        link.try_send(frame).map_err(|_| "the connection to the node is congested")
    }
}

fn encode_request(id: u64, request: RelayRequest) -> Frame {
    let RelayRequest { user, from, listener, bytes_max, frame: request_frame, is_internal } = request;
    let mut frame =
        Frame { parts: vec![user.into(), listener.into(), request_frame], ..Frame::new(KIND_REQUEST, 0, id) };
    let from = match from {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    frame.small[..16].copy_from_slice(&from.octets());
    frame.small[16..20].copy_from_slice(&bytes_max.to_le_bytes());
    frame.small[20] = is_internal.into();
    frame
}

fn decode_request(frame: Frame) -> Option<RelayRequest> {
    let [user, listener, request_frame] = <[Bytes; 3]>::try_from(frame.parts).ok()?;
    let (from, rest) = frame.small.split_first_chunk::<16>()?;
    Some(RelayRequest {
        user: String::from_utf8(user.into()).ok()?,
        from: Ipv6Addr::from(*from).to_canonical(),
        listener: String::from_utf8(listener.into()).ok()?,
        bytes_max: u32::from_le_bytes(*rest.first_chunk()?),
        frame: request_frame,
        is_internal: frame.small[20] == 1,
    })
}

fn encode_response(id: u64, result: RelayResult) -> Frame {
    let mut frame = Frame::new(KIND_RESPONSE, 0, id);
    match result {
        Ok(RelayResponse { slices, mute_ms }) => {
            frame.small[4..8].copy_from_slice(&mute_ms.to_le_bytes());
            frame.parts = if slices.len() > PARTS_MAX { vec![slices.concat().into()] } else { slices };
        }
        Err(reason) => (frame.small[0], frame.parts) = (1, vec![reason.into()]),
    }
    frame
}

fn decode_response(frame: Frame) -> RelayResult {
    let [has_failed, _, _, _, a, b, c, d, ..] = frame.small;
    match has_failed {
        0 => Ok(RelayResponse { slices: frame.parts, mute_ms: u32::from_le_bytes([a, b, c, d]) }),
        _ => Err(String::from_utf8_lossy(&frame.parts.concat()).into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_responses_survive_their_frames() {
        for (from, is_internal) in [("10.1.2.3", false), ("2001:db8::1", true)] {
            let (user, listener, frame) = ("CN=é".into(), "CLIENTS".into(), Bytes::from("request"));
            let request = RelayRequest {
                user,
                from: from.parse().unwrap(),
                listener,
                bytes_max: 70_000,
                frame,
                is_internal,
            };
            assert_eq!(decode_request(encode_request(7, request.clone())), Some(request));
        }
        let response = RelayResponse { slices: vec!["a".into(), "b".into()], mute_ms: 300 };
        for result in [Ok(response), Err("busy".to_owned())] {
            assert_eq!(decode_response(encode_response(7, result.clone())), result);
        }
        for parts in [vec![], vec![Bytes::from_static(b"\xff"); 3], vec![Bytes::new(); 4]] {
            assert_eq!(decode_request(Frame { parts, ..Frame::new(KIND_REQUEST, 0, 7) }), None);
        }
    }

    #[test]
    fn only_the_addressed_node_can_respond_and_old_requests_are_forgotten() {
        let (pending, (reply, results)) = (PendingRelays::default(), mpsc::channel());
        let ids: Vec<u64> = (0..=PENDING_MAX).map(|_| pending.add((NodeId(2), reply.clone()))).collect();
        pending.complete(ids[0], NodeId(2), Err("forgotten".into()));
        pending.complete(ids[1], NodeId(3), Err("from another node".into()));
        pending.complete(ids[2], NodeId(2), Err("expected".into()));
        assert_eq!(results.try_iter().collect::<Vec<_>>(), [Err("expected".to_owned())]);
    }
}
