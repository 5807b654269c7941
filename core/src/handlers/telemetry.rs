//! GetTelemetrySubscriptions and PushTelemetry, version 0 (KIP-714). As in Kafka, they need no permission.
//!
//! The connection's shard only checks a push. The shard's telemetry thread decodes it, and is started by the
//! first push, so a cluster without subscriptions has no such thread.

use std::cell::OnceCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use chronik_net::codec::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, PushTelemetryRequest,
    PushTelemetryResponse,
};
use chronik_net::codec::{ApiKey, ApiVersionsResponse, RequestHeader, Response, StrBytes};
use chronik_net::rt::clock;
use chronik_security::principal::Principal;
use chronik_wal::compress::Compression;
use uuid::Uuid;

use super::context::{Connection, HandlerContext};
use crate::client_metrics::instance::{Instance, Source};
use crate::client_metrics::{ClientMetrics, Rejection};
use crate::metadata::controller::uuid_base64;
use crate::metadata::snapshot::Snapshot;
use crate::metrics::limits::Limit;
use crate::runtime::job_thread::JobThread;

/// Maximum number of pushes that wait for a shard's telemetry thread. Each holds up to `telemetry.max.bytes`.
const QUEUED_PUSHES_MAX: usize = 32;
/// Maximum number of waiting pushes from one address, so that one host cannot fill the queue.
const QUEUED_PUSHES_PER_ADDRESS_MAX: usize = 16;

/// The accepted codecs, in Kafka's order of preference.
const CODECS: [Compression; 4] =
    [Compression::Zstd, Compression::Lz4, Compression::Gzip, Compression::Snappy];

/// The instance ids that Kafka reserves.
const RESERVED_IDS: [Uuid; 2] = [Uuid::nil(), Uuid::from_u128(1)];

/// A shard's access to the node's client metrics.
#[derive(Default)]
pub struct Telemetry {
    metrics: Arc<ClientMetrics>,
    thread: OnceCell<Rc<JobThread>>,
}

impl Telemetry {
    /// Creates the state of one shard.
    #[must_use]
    pub fn new(metrics: Arc<ClientMetrics>) -> Self {
        Self { metrics, thread: OnceCell::new() }
    }
}

/// Removes the two APIs from an ApiVersions response unless a subscription exists. Clients then send no
/// telemetry requests at all. Clients that already know the APIs are still served.
pub(crate) fn hide_unless_subscribed(snapshot: &Snapshot, response: &mut ApiVersionsResponse) {
    if snapshot.subscriptions.configs.is_empty() {
        let hidden = [ApiKey::GetTelemetrySubscriptions.key(), ApiKey::PushTelemetry.key()];
        response.apis.retain(|range| !hidden.contains(&range.api_key));
    }
}

/// Handles a GetTelemetrySubscriptions request.
pub(crate) fn subscribe(
    snapshot: &Snapshot,
    connection: &mut Connection,
    header: &RequestHeader,
    request: &GetTelemetrySubscriptionsRequest,
) -> Response {
    let id = Some(request.client_instance_id).filter(|id| !id.is_nil()).unwrap_or_else(Uuid::new_v4);
    let now_ms = clock::monotonic_ms();
    let instance = instance(snapshot, connection, header, id, now_ms);
    let response = GetTelemetrySubscriptionsResponse::default();
    Response::GetTelemetrySubscriptions(match instance.subscribe(now_ms) {
        Err(rejection) => response.with_error_code(rejection.code().code()),
        Ok(()) => {
            let selection = &instance.source.selection;
            let requested = selection.requested().map(|prefix| StrBytes::from_string(prefix.to_owned()));
            response
                .with_client_instance_id(id)
                .with_subscription_id(instance.subscription_id)
                .with_accepted_compression_types(CODECS.map(|codec| codec as i8).to_vec())
                .with_push_interval_ms(selection.interval_ms.cast_signed())
                .with_telemetry_max_bytes(snapshot.config.telemetry_max_bytes)
                // Prometheus counters are cumulative, and a lost push then loses no counts.
                .with_delta_temporality(false)
                .with_requested_metrics(requested.collect())
        }
    })
}

/// Checks a PushTelemetry request, and returns the future that stores its metrics.
pub(crate) fn push(
    context: Rc<HandlerContext>,
    connection: &mut Connection,
    header: &RequestHeader,
    request: &PushTelemetryRequest,
) -> impl Future<Output = Response> + use<> {
    let (snapshot, client_ip, now_ms) =
        (context.router.snapshot(), connection.peer.ip(), clock::monotonic_ms());
    let bytes_max = snapshot.config.telemetry_max_bytes.unsigned_abs() as usize;
    let checked = match request.client_instance_id {
        id if RESERVED_IDS.contains(&id) => Err(Rejection::InvalidRequest),
        id => {
            let instance = instance(&snapshot, connection, header, id, now_ms);
            let codec = instance.push(request, bytes_max, now_ms);
            // The copy frees the request's frame, which may be much larger than the payload.
            codec.map(|codec| (instance.source.clone(), codec, Bytes::copy_from_slice(&request.metrics)))
        }
    };
    async move {
        let outcome = match checked {
            Ok((source, _, payload)) if payload.is_empty() || source.selection.is_empty() => Ok(()),
            Ok((source, codec, payload)) => {
                store(&context, client_ip, source, (codec, payload), bytes_max).await
            }
            Err(rejection) => Err(rejection),
        };
        let counts = &context.telemetry.metrics.counts;
        outcome.map_or_else(|rejection| &counts.rejected[rejection as usize], |()| &counts.accepted).add(1);
        let code = outcome.err().map_or(0, |rejection| rejection.code().code());
        Response::PushTelemetry(PushTelemetryResponse::default().with_error_code(code))
    }
}

async fn store(
    context: &HandlerContext,
    client_ip: IpAddr,
    source: Arc<Source>,
    (codec, payload): (Compression, Bytes),
    bytes_max: usize,
) -> Result<(), Rejection> {
    let Telemetry { metrics, thread } = &context.telemetry;
    if thread.get().is_none() {
        let name = format!("telemetry-{}", context.router.shard());
        match JobThread::start(&name, QUEUED_PUSHES_MAX, QUEUED_PUSHES_PER_ADDRESS_MAX) {
            Ok(started) => _ = thread.set(started),
            Err(error) => tracing::debug!(%error, "cannot start the telemetry thread"),
        }
    }
    let metrics = metrics.clone();
    let job = move || metrics.receive(&source, (codec, &payload), bytes_max, clock::monotonic_ms());
    let dropped = thread.get().ok_or(Rejection::Busy)?.run(client_ip, job).await.ok_or(Rejection::Busy)??;
    context.metrics.limits.hit(Limit::ClientMetrics, dropped, clock::monotonic_ms());
    Ok(())
}

fn instance<'a>(
    snapshot: &Snapshot,
    connection: &'a mut Connection,
    header: &RequestHeader,
    id: Uuid,
    now_ms: u64,
) -> &'a mut Instance {
    let Connection { telemetry, client, software, peer, .. } = connection;
    let describe = || {
        let principal = client.identity().map_or_else(Principal::anonymous, |known| known.principal.clone());
        let known = software.split_once(' ').filter(|(name, _)| !name.is_empty());
        let (name, version) = known.unwrap_or(("unknown", "unknown"));
        let properties = [
            uuid_base64(&id),
            header.client_id.as_deref().unwrap_or_default().to_owned(),
            name.to_owned(),
            version.to_owned(),
            peer.ip().to_canonical().to_string(),
            peer.port().to_string(),
        ];
        (principal.to_string(), properties)
    };
    Instance::get_or_create(telemetry, (id, &snapshot.subscriptions), describe, now_ms)
}
