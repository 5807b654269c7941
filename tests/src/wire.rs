//! A minimal blocking test client built on `chronik_net::codec`. It is used by chaos tests, which cannot
//! afford the delays of a client library, and by tests that send bytes that no client library would send. It
//! uses one connection, sends one request at a time and never retries.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use chronik_net::codec::modern::{ModernRequest, ModernResponse};
use chronik_net::codec::{
    ApiKey, ErrorCode, FetchPartition, FetchPartitionResponse, FetchRequest, FetchResponse, FetchTopic,
    FrameReader, MetadataRequest, MetadataRequestTopic, MetadataResponse, ProducePartition,
    ProducePartitionResponse, ProduceRequest, ProduceResponse, ProduceTopic, RequestHeader, ResponseFrame,
    StrBytes, TopicRef, Uuid,
};
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};
use kafka_protocol::protocol::{Decodable, Encodable};

/// Maximum time to wait for a response, long enough for a machine busy with other tests.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of a Produce request.
const PRODUCE_TIMEOUT_MS: i32 = 10_000;
/// Maximum accepted response size. No test requests more.
const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// The Produce version that this client sends. In this version and the two below, topics are identified by
/// name rather than by id.
const PRODUCE_VERSION: i16 = 9;
const FETCH_VERSION: i16 = 12;
const METADATA_VERSION: i16 = 12;

/// A connection to a broker.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    next_correlation_id: i32,
    client_id: &'static str,
    /// The client's rack, or empty if it reports none.
    rack: StrBytes,
}

impl Connection {
    /// Connects to `address` (host:port). Panics on failure.
    #[must_use]
    pub fn open(address: &str) -> Self {
        Self::try_open(address).unwrap_or_else(|error| panic!("cannot connect to {address}: {error}"))
    }

    /// Connects to `address` (host:port).
    pub fn try_open(address: &str) -> Result<Self> {
        Self::try_open_with_timeout(address, RESPONSE_TIMEOUT)
    }

    /// Connects to `address` (host:port). `timeout` limits both the connection attempt and the wait for each
    /// response.
    pub fn try_open_with_timeout(address: &str, timeout: Duration) -> Result<Self> {
        let address: SocketAddr = address.parse().context("the address must be IP:PORT")?;
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self { client_id: "chronik-tests", stream, next_correlation_id: 1, rack: StrBytes::default() })
    }

    /// Sets the client's rack. Fetch requests include the rack, which allows a follower to serve them.
    #[must_use]
    pub fn with_rack(self, rack: &'static str) -> Self {
        Self { rack: StrBytes::from_static_str(rack), ..self }
    }

    /// Returns the socket, for tests that send invalid bytes.
    pub fn stream(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    /// Sets the `client.id`.
    #[must_use]
    pub fn with_client_id(self, client_id: &'static str) -> Self {
        Self { client_id, ..self }
    }

    /// Returns the header for the next request.
    pub fn next_header(&mut self, api: ApiKey, api_version: i16) -> RequestHeader {
        self.next_correlation_id += 1;
        let client_id = Some(StrBytes::from_static_str(self.client_id));
        RequestHeader { api, api_version, correlation_id: self.next_correlation_id, client_id }
    }

    /// Sends bytes as they are.
    pub fn send_raw(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.stream.write_all(bytes)?)
    }

    /// Sends a frame: its length, then `body`.
    pub fn send_frame(&mut self, body: &[u8]) -> Result<()> {
        let length = i32::try_from(body.len()).context("a frame must not exceed 2 GiB")?;
        let mut frame = length.to_be_bytes().to_vec();
        frame.extend_from_slice(body);
        self.send_raw(&frame)
    }

    /// Receives the next frame and returns it without its length prefix.
    pub fn receive(&mut self) -> Result<BytesMut> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let length =
            usize::try_from(i32::from_be_bytes(length)).context("the response has a negative length")?;
        ensure!(length <= RESPONSE_BYTES_MAX, "a response of {length} bytes is too large");
        let mut frame = BytesMut::zeroed(length);
        self.stream.read_exact(&mut frame)?;
        Ok(frame)
    }

    /// Returns whether the broker has closed the connection, or closes it within `timeout` without sending
    /// anything.
    pub fn closes_within(&mut self, timeout: Duration) -> bool {
        self.stream.set_read_timeout(Some(timeout)).expect("a timeout can be set");
        let closed = match self.stream.read(&mut [0; 1]) {
            Ok(count) => count == 0,
            Err(error) => !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
        };
        self.stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).expect("a timeout can be set");
        closed
    }

    /// Sends an encoded request and returns the response body.
    fn call(&mut self, header: &RequestHeader, frame: &ResponseFrame) -> Result<FrameReader> {
        self.send_raw(&frame.to_contiguous())?;
        self.receive_body(header)
    }

    fn receive_body(&mut self, header: &RequestHeader) -> Result<FrameReader> {
        let mut reader = FrameReader::new(self.receive()?, false);
        let correlation_id = header.decode_response_header(&mut reader)?;
        ensure!(
            correlation_id == header.correlation_id,
            "the response's correlation id does not match the request's"
        );
        Ok(reader)
    }

    /// Sends a request encoded by the general codec and returns the response.
    pub fn request<A: Encodable, B: Decodable>(
        &mut self,
        api: ApiKey,
        version: i16,
        request: &A,
    ) -> Result<B> {
        let header = self.next_header(api, version);
        let mut body = self.call(&header, &header.encode_request(request)?)?.into_rest().freeze();
        B::decode(&mut body, version)
    }

    /// Sends a consumer, share or streams group request in its newest version.
    pub fn send_group_request(&mut self, request: &ModernRequest) -> RequestHeader {
        let (api, version) = (request.api(), newest_version(request.api()));
        let (header, mut writer) =
            (self.next_header(api, version), chronik_net::codec::Writer::new(false, 256));
        header.encode(&mut writer);
        request.write(&mut writer, version);
        self.send_raw(&writer.finish().expect("the request can be encoded").to_contiguous())
            .expect("the request can be sent");
        header
    }

    /// Like `send_group_request`, but waits for the response and returns it.
    pub fn call_group_api(&mut self, request: &ModernRequest) -> ModernResponse {
        let header = self.send_group_request(request);
        let mut body = self.receive_body(&header).expect("a response");
        body.read(|reader| ModernResponse::read(header.api, reader, header.api_version))
            .expect("the response can be decoded")
    }

    /// Requests the metadata of all topics and brokers.
    pub fn metadata_all(&mut self) -> Result<MetadataResponse> {
        self.metadata_request(&MetadataRequest {
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        })
    }

    /// Requests the metadata of one topic. If `create` is true, a missing topic is created.
    pub fn metadata(&mut self, topic: &str, create: bool) -> Result<MetadataResponse> {
        let name = Some(StrBytes::from(topic.to_string()));
        let topics = Some(vec![MetadataRequestTopic { topic_id: Uuid::nil(), name }]);
        self.metadata_request(&MetadataRequest {
            topics,
            allow_auto_topic_creation: create,
            ..MetadataRequest::default()
        })
    }

    fn metadata_request(&mut self, request: &MetadataRequest) -> Result<MetadataResponse> {
        let header = self.next_header(ApiKey::Metadata, METADATA_VERSION);
        let mut reader = self.call(&header, &request.encode(&header)?)?;
        Ok(MetadataResponse::decode(&mut reader, METADATA_VERSION)?)
    }

    /// Creates `topic` if it does not exist (with one partition by default), and waits until its partitions
    /// have leaders.
    pub fn ensure_topic(&mut self, topic: &str) {
        for _ in 0..1_500 {
            let response = self.metadata(topic, true).expect("a Metadata response");
            let ready = |listing: &chronik_net::codec::PartitionListing| listing.error == ErrorCode::None;
            if response.topics[0].error == ErrorCode::None && response.topics[0].partitions.iter().all(ready)
            {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        panic!("topic {topic} was not created");
    }

    /// Produces one batch with acks=all.
    pub fn produce(
        &mut self,
        topic: &str,
        partition: i32,
        batch: BytesMut,
    ) -> Result<ProducePartitionResponse> {
        self.produce_with_timeout(topic, partition, batch, PRODUCE_TIMEOUT_MS)
    }

    /// Like `produce`, with a request timeout of `timeout_ms`.
    pub fn produce_with_timeout(
        &mut self,
        topic: &str,
        partition: i32,
        batch: BytesMut,
        timeout_ms: i32,
    ) -> Result<ProducePartitionResponse> {
        let header = self.next_header(ApiKey::Produce, PRODUCE_VERSION);
        let request = ProduceRequest { timeout_ms, ..produce_request(topic, partition, batch, -1) };
        let frame = request.encode(&header)?;
        let mut reader = self.call(&header, &frame)?;
        let response = ProduceResponse::decode(&mut reader, header.api_version)?;
        let Some(reply) =
            response.topics.into_iter().next().and_then(|topic| topic.partitions.into_iter().next())
        else {
            bail!("the response has no partition");
        };
        Ok(reply)
    }

    /// Sends one batch without waiting. [`Connection::produce_response`] reads the responses in order.
    pub fn send_produce(&mut self, topic: &str, partition: i32, batch: BytesMut) -> Result<RequestHeader> {
        let header = self.next_header(ApiKey::Produce, PRODUCE_VERSION);
        let frame = produce_request(topic, partition, batch, -1).encode(&header)?;
        self.send_raw(&frame.to_contiguous())?;
        Ok(header)
    }

    /// Reads the response to the oldest batch sent with [`Connection::send_produce`].
    pub fn produce_response(&mut self, header: &RequestHeader) -> Result<ProducePartitionResponse> {
        let mut reader = self.receive_body(header)?;
        let mut response = ProduceResponse::decode(&mut reader, header.api_version)?;
        ensure!(
            response.topics.len() == 1 && response.topics[0].partitions.len() == 1,
            "the response must have exactly one partition"
        );
        Ok(response.topics.remove(0).partitions.remove(0))
    }

    /// Sends a Produce request for any number of partitions, and returns its response.
    pub fn produce_all(&mut self, request: ProduceRequest) -> Result<ProduceResponse> {
        let header = self.next_header(ApiKey::Produce, PRODUCE_VERSION);
        let mut reader = self.call(&header, &request.encode(&header)?)?;
        Ok(ProduceResponse::decode(&mut reader, header.api_version)?)
    }

    /// Sends InitProducerId for an idempotent producer and returns the new producer id.
    pub fn init_producer_id(&mut self) -> i64 {
        let request =
            InitProducerIdRequest::default().with_transactional_id(None).with_transaction_timeout_ms(60_000);
        let response: InitProducerIdResponse =
            self.request(ApiKey::InitProducerId, 4, &request).expect("a response");
        assert_eq!(response.error_code, 0);
        response.producer_id.0
    }

    /// Fetches from `offset` on, waiting at most `max_wait_ms` for the first byte.
    pub fn fetch(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
        max_wait_ms: i32,
    ) -> Result<FetchPartitionResponse> {
        let header = self.send_fetch(topic, partition, offset, max_wait_ms)?;
        self.fetch_response(&header)
    }

    /// Sends the request of `fetch` without waiting. [`Self::fetch_response`] reads its response.
    pub fn send_fetch(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
        max_wait_ms: i32,
    ) -> Result<RequestHeader> {
        let header = self.next_header(ApiKey::Fetch, FETCH_VERSION);
        let request =
            fetch_request(topic, vec![FetchPartition::from_offset(partition, offset, 8 << 20)], max_wait_ms);
        let request = FetchRequest { rack_id: self.rack.clone(), ..request };
        self.send_raw(&request.encode(&header)?.to_contiguous())?;
        Ok(header)
    }

    /// Sends any Fetch request, and returns its whole response.
    pub fn fetch_all(&mut self, request: &FetchRequest) -> Result<FetchResponse> {
        let header = self.next_header(ApiKey::Fetch, FETCH_VERSION);
        let mut reader = self.call(&header, &request.encode(&header)?)?;
        let response = FetchResponse::decode(&mut reader, FETCH_VERSION)?;
        ensure!(response.error == ErrorCode::None, "the fetch failed: {:?}", response.error);
        Ok(response)
    }

    /// Reads the response to a request sent with [`Self::send_fetch`].
    pub fn fetch_response(&mut self, header: &RequestHeader) -> Result<FetchPartitionResponse> {
        let mut reader = self.receive_body(header)?;
        let mut response = FetchResponse::decode(&mut reader, FETCH_VERSION)?;
        ensure!(response.error == ErrorCode::None, "the fetch failed: {:?}", response.error);
        ensure!(
            response.topics.len() == 1 && response.topics[0].partitions.len() == 1,
            "the response must have exactly one partition"
        );
        Ok(response.topics.remove(0).partitions.remove(0))
    }
}

/// Builds a Fetch request for partitions of one topic, without a session.
#[must_use]
pub fn fetch_request(topic: &str, partitions: Vec<FetchPartition>, max_wait_ms: i32) -> FetchRequest {
    FetchRequest {
        cluster_id: None,
        replica_id: -1,
        replica_epoch: -1,
        max_wait_ms,
        min_bytes: 1,
        max_bytes: 8 << 20,
        isolation_level: 0,
        session_id: 0,
        session_epoch: -1,
        topics: vec![FetchTopic { topic: TopicRef::Name(StrBytes::from(topic.to_string())), partitions }],
        forgotten_topics: Vec::new(),
        rack_id: StrBytes::default(),
    }
}

/// Builds a Produce request with one batch.
#[must_use]
pub fn produce_request(topic: &str, partition: i32, batch: BytesMut, acks: i16) -> ProduceRequest {
    ProduceRequest {
        transactional_id: None,
        acks,
        timeout_ms: PRODUCE_TIMEOUT_MS,
        topics: vec![ProduceTopic {
            topic: TopicRef::Name(StrBytes::from(topic.to_string())),
            partitions: vec![ProducePartition { index: partition, records: Some(batch) }],
        }],
    }
}

/// Encodes the header and body of a request with the general codec, without the length prefix.
pub fn encode<A: Encodable>(header: &RequestHeader, request: &A) -> Result<Bytes> {
    Ok(header.encode_request(request)?.to_contiguous().slice(4..))
}

/// Returns the newest version of an API that chronik supports.
#[must_use]
pub fn newest_version(api: ApiKey) -> i16 {
    api.versions().max
}
