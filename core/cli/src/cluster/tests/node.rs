//! A fake node on loopback, with one thread per connection. It uses the TLS library and the authentication
//! state machine of real nodes; the test supplies all other responses.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use chronik_core_metadata::security::{SecurityState, UserKey};
use chronik_core_security::ListenerSecurityContext;
use chronik_core_security::authentication::{Client, FrameAction, SaslProgress};
use chronik_net_codec::{ApiKey, ApiVersionRange, SUPPORTED};
use chronik_security::client::Protocol;
use chronik_security::sasl::{Credential, CredentialProvider, Mechanism, bearer};
use chronik_security::tls::{CertificateAuthority, ClientAuth, Files, TlsSettings, server};
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{
    ApiVersionsResponse, RequestHeader, ResponseHeader, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// The name that the node's certificate is for.
pub(crate) const HOST: &str = "localhost";
/// Name and password of the only user.
pub(crate) const USER: (&str, &str) = ("admin", "hunter2");

/// Produces the response to a request of this API and version.
pub(crate) type Responder = fn(ApiKey, i16, &mut Bytes) -> BytesMut;

/// The node's security requirements for clients.
pub(crate) struct SecurityRequirements {
    pub(crate) protocol: Protocol,
    pub(crate) mechanism: Mechanism,
    pub(crate) client_auth: ClientAuth,
    pub(crate) reauthenticate_ms: u64,
}

impl SecurityRequirements {
    pub(crate) fn new(protocol: Protocol) -> Self {
        let mechanism = Mechanism::ScramSha512;
        Self { protocol, mechanism, client_auth: ClientAuth::None, reauthenticate_ms: 0 }
    }
}

/// A running node. Its threads end with the process.
pub(crate) struct Node {
    /// `HOST:PORT`.
    pub(crate) address: String,
    /// The CA that signed the node's certificate.
    pub(crate) authority: CertificateAuthority,
    /// Number of connections accepted.
    pub(crate) connections: Arc<AtomicUsize>,
}

struct MockServer {
    tls: Option<Arc<ServerConfig>>,
    security_context: Arc<ListenerSecurityContext>,
    users: SecurityState,
    responder: Responder,
}

impl Node {
    pub(crate) fn start(requirements: SecurityRequirements, responder: Responder) -> Self {
        let authority = CertificateAuthority::new("Test CA", 10).unwrap();
        let tls = requirements.protocol.has_tls().then(|| tls_config(&authority, requirements.client_auth));
        let mut users = SecurityState::default();
        let key = UserKey { user: USER.0.to_owned(), mechanism: requirements.mechanism };
        users.set_credential(&key, Some(&Credential::from_password(requirements.mechanism, USER.1, 4096)));
        let security_context = Arc::new(ListenerSecurityContext {
            protocol: requirements.protocol,
            mechanisms: vec![requirements.mechanism],
            reauthenticate_ms: requirements.reauthenticate_ms,
            ..ListenerSecurityContext::default()
        });
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("{HOST}:{}", listener.local_addr().unwrap().port());
        let connections = Arc::new(AtomicUsize::new(0));
        let (count, mock_server) =
            (connections.clone(), Arc::new(MockServer { tls, security_context, users, responder }));
        thread::spawn(move || {
            for stream in listener.incoming() {
                count.fetch_add(1, Ordering::Relaxed);
                let (mock_server, stream) = (mock_server.clone(), stream.unwrap());
                thread::spawn(move || mock_server.accept(stream));
            }
        });
        Self { address, authority, connections }
    }

    /// The certificate to trust, as a line of a properties file.
    pub(crate) fn truststore_property(&self) -> String {
        format!("ssl.truststore.certificates={}\n", self.authority.certificate_pem().replace('\n', "\\n"))
    }
}

fn tls_config(authority: &CertificateAuthority, client_auth: ClientAuth) -> Arc<ServerConfig> {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = tempfile::tempdir().unwrap();
    let issued = authority.issue_node_certificate(&[HOST.to_owned()], 5).unwrap();
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        path
    };
    let files = Files {
        certificate: write("node.pem", &issued.certificate_pem),
        key: write("node.key", &issued.key_pem),
        trusted: Some(write("ca.pem", &authority.certificate_pem())),
        revoked: None,
        by_name: Vec::new(),
    };
    server(&TlsSettings { files, client_auth, ..TlsSettings::default() }).unwrap().config
}

impl CredentialProvider for MockServer {
    fn credential(&self, mechanism: Mechanism, user: &str) -> Option<Credential> {
        self.users.credential(user, mechanism).cloned()
    }

    fn bearer(&self) -> Option<&bearer::TokenValidator> {
        None
    }
}

impl MockServer {
    /// Serves one connection. Like a real node, silently disconnects a plaintext client if TLS is required.
    fn accept(&self, stream: TcpStream) {
        let Some(tls) = &self.tls else { return self.serve(stream) };
        let mut first = [0];
        if stream.peek(&mut first).is_ok_and(|count| count == 1) && first[0] == 0x16 {
            self.serve(StreamOwned::new(ServerConnection::new(tls.clone()).unwrap(), stream));
        }
    }

    /// Serves requests until the client disconnects or violates the protocol.
    fn serve(&self, mut stream: impl Read + Write) {
        let mut client = Client::new(Some(self.security_context.clone()));
        if !self.security_context.protocol.has_sasl() {
            client.set_tls_identity(chronik_core_security::identity::Identity::anonymous());
        }
        loop {
            let mut length = [0; 4];
            if stream.read_exact(&mut length).is_err() {
                return;
            }
            let length = u32::from_be_bytes(length) as usize;
            let mut frame = vec![0; length.min(1 << 20)];
            if length > frame.len() || stream.read_exact(&mut frame).is_err() {
                return;
            }
            let Some(response) = self.handle_frame(&mut client, frame.into()) else { return };
            let length = u32::try_from(response.len()).unwrap().to_be_bytes();
            if stream.write_all(&[&length[..], &response].concat()).and_then(|()| stream.flush()).is_err() {
                return;
            }
        }
    }

    fn handle_frame(&self, client: &mut Client, mut frame: Bytes) -> Option<BytesMut> {
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        let key = i16::from_be_bytes(*frame.first_chunk().unwrap());
        let version = i16::from_be_bytes([frame[2], frame[3]]);
        let api = ApiKey::from_key(key).unwrap();
        let frame_action = client.classify_frame(Some(key), &self.users, now_ms);
        let header = RequestHeader::decode(&mut frame, api.request_header_version(version)).unwrap();
        let mut reply = BytesMut::new();
        ResponseHeader::default()
            .with_correlation_id(header.correlation_id)
            .encode(&mut reply, api.response_header_version(version))
            .unwrap();
        let body = match frame_action {
            FrameAction::Close(_) | FrameAction::Token => return None,
            _ if api == ApiKey::ApiVersions => {
                client.on_api_versions();
                encode_api_versions()
            }
            FrameAction::Handshake => {
                let request = SaslHandshakeRequest::decode(&mut frame, version).unwrap();
                let (error, names) = client.handle_sasl_handshake(&request.mechanism, version, now_ms);
                let names = names.into_iter().map(StrBytes::from_static_str).collect();
                let response =
                    SaslHandshakeResponse::default().with_error_code(error.code()).with_mechanisms(names);
                encoded(&response, version)
            }
            FrameAction::Authenticate => {
                let request = SaslAuthenticateRequest::decode(&mut frame, version).unwrap();
                let response = SaslAuthenticateResponse::default();
                let response = match client.handle_sasl_token(&request.auth_bytes, self, &self.users, now_ms)
                {
                    Some(SaslProgress::More(token)) => response.with_auth_bytes(token.into()),
                    Some(SaslProgress::Known(token, lifetime_ms)) => response
                        .with_auth_bytes(token.into())
                        .with_session_lifetime_ms(i64::try_from(lifetime_ms).unwrap()),
                    _ => response.with_error_code(58),
                };
                encoded(&response, version)
            }
            _ => (self.responder)(api, version, &mut frame),
        };
        reply.extend_from_slice(&body);
        Some(reply)
    }
}

fn encode_api_versions() -> BytesMut {
    let range = |range: &ApiVersionRange| {
        ApiVersion::default()
            .with_api_key(range.api.key())
            .with_min_version(range.served_min)
            .with_max_version(range.max)
    };
    encoded(&ApiVersionsResponse::default().with_api_keys(SUPPORTED.iter().map(range).collect()), 0)
}

/// A response without its header.
pub(crate) fn encoded(response: &impl Encodable, version: i16) -> BytesMut {
    let mut bytes = BytesMut::new();
    response.encode(&mut bytes, version).unwrap();
    bytes
}
