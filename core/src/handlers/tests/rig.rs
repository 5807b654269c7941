//! A test rig for the handlers of a one-shard broker. Whole request frames pass through the handlers. No real
//! shard runs: the rig itself replies to the requests that the handlers send to the shard.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::{Bytes, BytesMut};
use chronik_net::codec::{ApiKey, EncodeError, ErrorCode, FrameReader, RequestHeader, ResponseFrame};
use chronik_net::connection::ConnectionInfo;
use chronik_net::rt::mailbox::mailbox;
use chronik_security::acl::{
    AuthorizerConfig, Binding, CLUSTER_NAME, Operation, PatternType, Permission, ResourceType, WILDCARD,
};
use chronik_wal::types::{KafkaOffset, NodeId, ShardId};
use futures_lite::future::{block_on, poll_once};

use super::{LISTENER, MetadataFixture};
use crate::config::server::security::AuthorizationConfig;
use crate::handlers::context::{Connection, HandlerContext};
use crate::handlers::data::fetch_session::SessionCache;
use crate::handlers::dispatch::{CompletionCallback, DispatchResult, Outcome, dispatch};
use crate::metadata::command::Command;
use crate::metadata::snapshot::Snapshot;
use crate::runtime::peers::NodeProbe;
use crate::runtime::pump::MailboxItem;
use crate::runtime::router::{Inbound, Router};
use crate::security::NodeSecurity;
use crate::security::access::Access;
use crate::shard::Event;
use crate::shard::controller::{ControllerReply, ControllerRequest};
use crate::shard::message::{FetchItem, FetchOutcome, ProduceOutcome, Reply, Request};

/// A probe that reports every node as reachable.
struct AlwaysReachable;

impl NodeProbe for AlwaysReachable {
    fn is_alive(&self, _: NodeId) -> Pin<Box<dyn Future<Output = bool>>> {
        Box::pin(std::future::ready(true))
    }
}

/// A broker of one shard, and a connection to it.
pub(super) struct Harness {
    pub(super) fixture: MetadataFixture,
    published_snapshot: Arc<ArcSwap<Snapshot>>,
    pub(super) context: Rc<HandlerContext>,
    pub(super) connection: Connection,
    /// The requests that the handlers have sent to the shard.
    pub(super) shard_requests: Vec<String>,
}

impl Harness {
    /// Creates a broker with ACLs enabled. `enforce` selects whether unauthorized operations are denied or
    /// only logged. The client is `User:ANONYMOUS`.
    pub(super) fn new(fixture: MetadataFixture, enforce: bool) -> Self {
        let authorization = AuthorizationConfig { rules: AuthorizerConfig::default(), enforce };
        Self::with_security(fixture, NodeSecurity::new(BTreeMap::new(), Some(authorization), None))
    }

    /// Creates a broker with these security settings.
    pub(super) fn with_security(fixture: MetadataFixture, security: NodeSecurity) -> Self {
        let security = Arc::new(security);
        let published = Arc::new(ArcSwap::new(fixture.snapshot()));
        let (sender, _) = mailbox::<MailboxItem>(1).unwrap();
        let metrics = Arc::default();
        let context = HandlerContext {
            router: Rc::new(Router::new(ShardId(0), &[sender], published.clone())),
            own_shard: Weak::new(),
            node_probe: Box::new(AlwaysReachable),
            metrics: Arc::clone(&metrics),
            of_all: vec![metrics],
            share_sessions: Arc::default(),
            last_large_metadata: RefCell::default(),
            wide_requests: crate::handlers::wide_requests::WideRequestBudget { limit_bytes: usize::MAX },
            responses: Rc::new(chronik_net::connection::ResponseBudget::new(usize::MAX)),
            watches: RefCell::default(),
            sessions: RefCell::new(SessionCache::new(10, 0, 1, 1)),
            security,
            password_thread: None,
            store: None,
            mirrors: Arc::default(),
            registry: Arc::default(),
            balancer: Arc::default(),
            history: Arc::default(),
            telemetry: Default::default(),
            data_dir: "".into(),
            directories: Default::default(),
        };
        let address = "127.0.0.1:1".parse().unwrap();
        let info = ConnectionInfo { id: 1, peer: address, local: address, listener: LISTENER.into() };
        let connection = Connection::new(&info, &context.security);
        Self {
            fixture,
            published_snapshot: published,
            context: Rc::new(context),
            connection,
            shard_requests: Vec::new(),
        }
    }

    /// Grants a permission to all users.
    pub(super) fn allow(&mut self, operation: Operation, resource: ResourceType, name: &str) {
        let added = vec![binding(operation, resource, name)];
        self.apply_and_publish(&Command::ChangeAcls { removed: Vec::new(), added });
    }

    /// Revokes a permission granted by `allow`.
    pub(super) fn revoke(&mut self, operation: Operation, resource: ResourceType, name: &str) {
        let removed = vec![binding(operation, resource, name)];
        self.apply_and_publish(&Command::ChangeAcls { removed, added: Vec::new() });
    }

    /// Returns the client's current permissions.
    pub(super) fn access(&self) -> Access {
        self.connection.access(&self.context, "Test")
    }

    /// Applies a metadata change and publishes the new snapshot.
    pub(super) fn apply_and_publish(&mut self, command: &Command) {
        self.fixture.apply(command);
        self.published_snapshot.store(self.fixture.snapshot());
    }

    /// Makes the node stop listing itself to clients, as it does if its disk hangs.
    pub(super) fn set_fenced(&mut self, is_fenced: bool) {
        self.fixture.builder.set_broker_reachable(NodeId(1), !is_fenced);
        self.published_snapshot.store(self.fixture.snapshot());
    }

    /// Sends a request and returns the response with its length prefix, or `None` if the connection is
    /// closed.
    pub(super) fn send(&mut self, request: Result<ResponseFrame, EncodeError>) -> Option<Bytes> {
        self.send_with_hook(request, |_| {})
    }

    /// Like [`Self::send`], but runs `before_shard_reply` before the shard processes the handlers' requests.
    pub(super) fn send_with_hook(
        &mut self,
        request: Result<ResponseFrame, EncodeError>,
        before_shard_reply: impl FnOnce(&mut Self),
    ) -> Option<Bytes> {
        let frame = BytesMut::from(&request.unwrap().to_contiguous()[4..]);
        let deferred_outcome = Rc::new(RefCell::new(None));
        let done = || -> CompletionCallback {
            let deferred_outcome = deferred_outcome.clone();
            Box::new(move |outcome| *deferred_outcome.borrow_mut() = Some(outcome))
        };
        let mut future = match dispatch(&self.context, &mut self.connection, frame, done) {
            DispatchResult::Ended(outcome) => return response_bytes(outcome),
            DispatchResult::Later(future) => Some(future),
            DispatchResult::Deferred => None,
        };
        before_shard_reply(self);
        loop {
            if let Some(outcome) = future.as_mut().and_then(|future| block_on(poll_once(future))) {
                return response_bytes(outcome);
            }
            if let Some(outcome) = deferred_outcome.take() {
                return response_bytes(outcome);
            }
            self.serve_shard_requests();
        }
    }

    /// Replies to the pending requests to the shard.
    fn serve_shard_requests(&mut self) {
        while let Some(inbound) = self.context.router.pop_inbound() {
            let Inbound::Event(Event::Request { call, request }) = inbound else { panic!("{inbound:?}") };
            self.shard_requests.push(format!("{request:?}"));
            let response = match request {
                Request::Produce(slice) => Reply::Produce(
                    slice.items.iter().map(|_| ProduceOutcome::rejected(ErrorCode::None)).collect(),
                ),
                Request::Fetch(slice) | Request::FetchFrom { slice, .. } => {
                    Reply::Fetch(slice.items.iter().map(fetch_outcome).collect())
                }
                Request::Controller { request, .. } => match *request {
                    ControllerRequest::AutoCreate(_) => {
                        Reply::Controller(Box::new(ControllerReply::AutoCreate(Vec::new())))
                    }
                    other => panic!("{other:?}"),
                },
                Request::FetchNow { .. } => continue,
                other => panic!("{other:?}"),
            };
            self.context.router.deliver_reply(call.id, response);
        }
    }
}

/// Returns the fetch result of a partition that ends at offset 9.
fn fetch_outcome(item: &FetchItem) -> FetchOutcome {
    let mut outcome = FetchOutcome::rejected(ErrorCode::None);
    (outcome.log_start_offset, outcome.high_watermark) = (KafkaOffset(0), KafkaOffset(9));
    outcome.records.extend((item.offset < outcome.high_watermark).then(|| Bytes::from_static(b"secret")));
    outcome
}

fn binding(operation: Operation, resource: ResourceType, name: &str) -> Binding {
    Binding {
        resource,
        pattern: PatternType::Literal,
        name: if resource == ResourceType::Cluster { CLUSTER_NAME } else { name }.to_owned(),
        principal: "User:*".to_owned(),
        host: WILDCARD.to_owned(),
        operation,
        permission: Permission::Allow,
    }
}

fn response_bytes(outcome: Outcome) -> Option<Bytes> {
    match outcome {
        Outcome::Reply(frame) | Outcome::ReplyThenMute(frame, _) => Some(frame.to_contiguous()),
        Outcome::NoReply => Some(Bytes::new()),
        Outcome::Close => None,
        other => panic!("{other:?}"),
    }
}

pub(super) fn header(api: ApiKey, version: i16) -> RequestHeader {
    RequestHeader { api, api_version: version, correlation_id: 7, client_id: None }
}

/// Returns the versions of an API that the broker serves.
pub(super) fn versions(api: ApiKey) -> impl Iterator<Item = i16> {
    (0..=api.versions().max).filter(move |version| api.supports_version(*version))
}

/// Returns the body of a response, ready to be decoded.
pub(super) fn body(header: &RequestHeader, response: Option<Bytes>) -> FrameReader {
    let response = response.expect("the connection stays open");
    let mut reader = FrameReader::new(BytesMut::from(&response[4..]), false);
    assert_eq!(header.decode_response_header(&mut reader), Ok(header.correlation_id));
    reader
}
