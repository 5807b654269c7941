//! One connection to one node, with one request in flight. The TLS and SASL settings come from [`ConnectionSettings`].

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use chronik_net_codec::{
    ApiKey, FRAME_BYTES_MAX_DEFAULT, FetchRequest, FetchResponse, FrameReader, RequestHeader, check_response,
};
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, Message, StrBytes};

use crate::access::ConnectionSettings;
use crate::transport::{Transport, Tunnel, host_of, is_closed};
use crate::{probe, sasl};

/// Timeout for establishing a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a response. Longer than the timeouts that the requests themselves carry.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(35);

/// Highest version to use for each API whose later versions identify topics by id, because the commands know
/// topics by name. Fetch is the exception: its entry is the first version with topic ids.
const VERSION_CAPS: [(ApiKey, i16); 4] =
    [(ApiKey::Produce, 12), (ApiKey::Fetch, 13), (ApiKey::OffsetCommit, 9), (ApiKey::OffsetFetch, 9)];
/// Maximum response size: the maximum request size plus a margin for the surrounding fields.
const RESPONSE_BYTES_MAX: usize = FRAME_BYTES_MAX_DEFAULT + (16 << 20);

/// The client id of requests through a [`Tunnel`], to which quotas may refer.
pub const TUNNEL_CLIENT_ID: &str = "chronik-console";
/// The client id of all other connections.
pub const CLIENT_ID: &str = "chronik-server";
/// In a tunnel, the address of a node is this text followed by the node id.
pub(crate) const TUNNEL_ADDRESS_PREFIX: &str = "node ";

/// The way to a node.
enum Channel {
    Socket(Transport),
    Tunnel(Arc<dyn Tunnel>, Option<i32>),
}

/// One connection to one node.
pub struct Connection {
    channel: Channel,
    correlation_id: i32,
    /// Highest version of each API that the node supports.
    max_versions: BTreeMap<i16, i16>,
    address: String,
    access: ConnectionSettings,
    /// Time of the next re-authentication, or `None` if the session does not expire or SASL is not used.
    reauthenticate_at: Option<Instant>,
    /// Whether the node has responded to any request after the connection setup.
    has_served_request: bool,
}

impl Connection {
    /// Connects, fetches the supported API versions, and authenticates.
    pub fn open(address: &str, access: &ConnectionSettings) -> io::Result<Self> {
        if access.tunnel.is_some() {
            return Ok(Self { has_served_request: true, ..Self::connect_and_negotiate(address, access)? });
        }
        let mut connection = Self::connect_and_negotiate(address, access)
            .map_err(|error| probe::explain_closed(address, access, error))?;
        connection.authenticate()?;
        Ok(connection)
    }

    /// Connects and fetches the supported API versions.
    pub(crate) fn connect_and_negotiate(address: &str, access: &ConnectionSettings) -> io::Result<Self> {
        if let Some(setup) = access.for_setup() {
            let connection = Self::connect_and_negotiate(address, &setup)?;
            if let Channel::Socket(transport) = &connection.channel {
                set_timeouts(socket(transport), RESPONSE_TIMEOUT)?;
            }
            return Ok(Self { access: access.clone(), ..connection });
        }
        let channel = match &access.tunnel {
            Some(tunnel) => Channel::Tunnel(
                tunnel.clone(),
                address.strip_prefix(TUNNEL_ADDRESS_PREFIX).and_then(|id| id.parse().ok()),
            ),
            None => {
                access.time_to_cutoff()?;
                let stream = connect(address)?;
                shorten_timeouts(&stream, access)?;
                Channel::Socket(Transport::open(stream, host_of(address), access.tls.as_ref())?)
            }
        };
        let mut connection = Self {
            channel,
            correlation_id: 0,
            max_versions: BTreeMap::new(),
            address: address.to_owned(),
            access: access.clone(),
            reauthenticate_at: None,
            has_served_request: false,
        };
        let request = ApiVersionsRequest::default();
        let response: ApiVersionsResponse = connection.call(ApiKey::ApiVersions, 0, &request)?;
        connection.max_versions =
            response.api_keys.iter().map(|range| (range.api_key, range.max_version)).collect();
        Ok(connection)
    }

    fn authenticate(&mut self) -> io::Result<()> {
        let Some(credentials) = self.access.current_credentials().map_err(io::Error::other)? else {
            return Ok(());
        };
        let lifetime = sasl::authenticate(self, &credentials).inspect_err(|_| self.access.discard_token())?;
        self.reauthenticate_at =
            lifetime.and_then(|lifetime| Instant::now().checked_add(sasl::reauthentication_delay(lifetime)));
        Ok(())
    }

    /// Sends a request and waits for the response. Returns `None` if the node does not support the API.
    pub fn send<A: Encodable + Message, B: Decodable>(
        &mut self,
        api: ApiKey,
        request: &A,
    ) -> io::Result<Option<B>> {
        let version_cap = VERSION_CAPS.iter().find(|(other, _)| *other == api).map(|(_, version)| *version);
        let client_max = version_cap.unwrap_or(api.versions().max);
        // For some APIs, the general-purpose codec supports fewer versions than the nodes do.
        let Some(version) = self.version(api, client_max.min(A::VERSIONS.max)) else { return Ok(None) };
        self.reauthenticate_if_due()?;
        match self.call(api, version, request) {
            // A listener that requires SASL closes the connection if an unauthenticated client sends an
            // ordinary request.
            Err(error) if is_closed(&error) && !self.has_served_request => {
                Err(probe::explain_rejection(&self.address, &self.access, error))
            }
            response => {
                self.has_served_request = true;
                response.map(Some)
            }
        }
    }

    /// Sends a Fetch request with this version. The records share the response's memory.
    pub fn fetch(&mut self, version: i16, request: &FetchRequest) -> io::Result<FetchResponse> {
        self.reauthenticate_if_due()?;
        let header = self.next_header(ApiKey::Fetch, version);
        let body =
            self.exchange(&header, &request.encode(&header).map_err(invalid_data_error)?.to_contiguous())?;
        FetchResponse::decode(&mut FrameReader::new(body.into(), ApiKey::Fetch.flexible(version)), version)
            .map_err(invalid_data_error)
    }

    /// Authenticates again if the session is about to expire.
    pub fn reauthenticate_if_due(&mut self) -> io::Result<()> {
        if self.reauthenticate_at.is_some_and(|renew_at| Instant::now() >= renew_at) {
            self.authenticate()
        } else {
            Ok(())
        }
    }

    /// Returns the highest version up to `client_max` that the node supports, or `None` if it does not support the
    /// API.
    pub fn version(&self, api: ApiKey, client_max: i16) -> Option<i16> {
        self.max_versions.get(&api.key()).map(|broker_max| client_max.min(*broker_max))
    }

    /// Sends a request with exactly this version.
    pub fn call<A: Encodable, B: Decodable>(
        &mut self,
        api: ApiKey,
        version: i16,
        request: &A,
    ) -> io::Result<B> {
        let header = self.next_header(api, version);
        let mut body = self.exchange(
            &header,
            &header.encode_request(request).map_err(invalid_data_error)?.to_contiguous(),
        )?;
        check_response(api, version, &body)
            .map_err(|error| invalid_data_error(format!("the response is invalid: {error}")))?;
        B::decode(&mut body, version).map_err(invalid_data_error)
    }

    fn next_header(&mut self, api: ApiKey, api_version: i16) -> RequestHeader {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let client_id = if self.access.tunnel.is_some() { TUNNEL_CLIENT_ID } else { CLIENT_ID };
        let client_id = Some(StrBytes::from_static_str(client_id));
        RequestHeader { api, api_version, correlation_id: self.correlation_id, client_id }
    }

    /// Sends a frame, and returns the body of the response.
    fn exchange(&mut self, request: &RequestHeader, frame: &[u8]) -> io::Result<Bytes> {
        let response = match &mut self.channel {
            Channel::Socket(transport) => Self::exchange_on(transport, frame, &self.access),
            Channel::Tunnel(tunnel, node) => tunnel.exchange(*node, frame),
        };
        let mut response = response.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                io::Error::new(error.kind(), "the node closed the connection without a response")
            }
            _ => error,
        })?;
        let header =
            ResponseHeader::decode(&mut response, request.api.response_header_version(request.api_version))
                .map_err(invalid_data_error)?;
        if header.correlation_id != self.correlation_id {
            return Err(invalid_data_error("the response has the wrong correlation id"));
        }
        Ok(response)
    }

    fn exchange_on(
        transport: &mut Transport,
        request: &[u8],
        access: &ConnectionSettings,
    ) -> io::Result<Bytes> {
        shorten_timeouts(socket(transport), access)?;
        transport.write_all(request)?;
        transport.flush()?;
        let mut length = [0; 4];
        transport.read_exact(&mut length)?;
        if let Transport::Plain(_) = transport
            && length[..2] == TLS_ALERT
        {
            return Err(probe::tls_required_error(access));
        }
        let length = (&length[..]).get_i32();
        let length = usize::try_from(length).ok().filter(|length| *length <= RESPONSE_BYTES_MAX);
        let mut frame =
            BytesMut::zeroed(length.ok_or_else(|| invalid_data_error("the response has an invalid length"))?);
        transport.read_exact(&mut frame)?;
        Ok(frame.freeze())
    }
}

/// The first bytes of a TLS alert. Read as a response length, they would mean 352 MB.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// Connects to a host, trying each of its addresses in order.
pub fn connect(address: &str) -> io::Result<TcpStream> {
    let mut last_error = io::Error::from(io::ErrorKind::NotFound);
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                set_timeouts(&stream, RESPONSE_TIMEOUT)?;
                return Ok(stream);
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Makes the next reads and writes end by the cutoff of the settings, if they have one.
fn shorten_timeouts(stream: &TcpStream, access: &ConnectionSettings) -> io::Result<()> {
    if let Some(time_left) = access.time_to_cutoff()?.filter(|time_left| *time_left < RESPONSE_TIMEOUT) {
        // The kernel counts in ticks, and a timeout before the cutoff would look like a failure of the node.
        set_timeouts(stream, time_left + Duration::from_millis(20))?;
    }
    Ok(())
}

fn set_timeouts(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))
}

fn socket(transport: &Transport) -> &TcpStream {
    match transport {
        Transport::Plain(stream) => stream,
        Transport::Tls(stream) => &stream.sock,
    }
}

fn invalid_data_error(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

#[doc(hidden)]
pub use crate::former::connection::*;
