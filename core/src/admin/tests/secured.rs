//! Tests the endpoint over sockets: plain HTTP, TLS, and users with limited permissions.

use std::fs::Permissions;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chronik_net::acceptor::{ListenerConfig, bind};
use chronik_security::acl::{
    AuthorizerConfig, Binding, CLUSTER_NAME, Operation, PatternType, Permission, ResourceType,
};
use chronik_security::client::Protocol;
use chronik_security::quota::QuotaKey;
use chronik_security::sasl::{Credential, Mechanism};
use chronik_security::tls::{
    CertificateAuthority, ClientAuth, ClientSettings, Files, IssuedCertificate, ServerIdentity, TlsSettings,
    client, server,
};
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::*;
use crate::config::server::security::AuthorizationConfig;
use crate::metadata::freshness::Freshness;
use crate::metadata::security::UserKey;
use crate::security::{ListenerSecurityContext, NodeSecurity};

const PASSWORD: &str = "never-to-be-shown";

/// A CA, and a directory for the certificates that it signs.
struct Fixture {
    temp_dir: tempfile::TempDir,
    authority: CertificateAuthority,
}

impl Fixture {
    fn new() -> Self {
        let temp_dir = tempfile::tempdir().unwrap();
        let fixture = Self { temp_dir, authority: CertificateAuthority::new("Test CA", 100).unwrap() };
        fixture.write("ca.pem", &fixture.authority.certificate_pem());
        fixture
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.temp_dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        path
    }

    /// Issues a node certificate that is valid for `days`.
    fn identity(&self, days: u32) -> ServerIdentity {
        let issued = self.authority.issue_node_certificate(&["127.0.0.1".to_owned()], days).unwrap();
        let files = Files {
            certificate: self.write("node.pem", &issued.certificate_pem),
            key: self.write("node.key", &issued.key_pem),
            trusted: Some(self.temp_dir.path().join("ca.pem")),
            revoked: None,
            by_name: Vec::new(),
        };
        server(&TlsSettings { files, client_auth: ClientAuth::Requested, ..TlsSettings::default() }).unwrap()
    }

    /// Returns a client that trusts this CA, with an optional client certificate.
    fn client(&self, issued: Option<&IssuedCertificate>) -> Arc<ClientConfig> {
        let identity = issued.map(|issued| {
            (self.write("client.pem", &issued.certificate_pem), self.write("client.key", &issued.key_pem))
        });
        let trusted = Some(self.temp_dir.path().join("ca.pem"));
        client(&ClientSettings { trusted, identity, verify_host: true }).unwrap()
    }
}

fn https(identity: ServerIdentity, authorization: Option<AuthorizationConfig>) -> EndpointSecurity {
    let security = NodeSecurity::new(BTreeMap::new(), authorization, None);
    EndpointSecurity::new(Arc::new(security), Some(Arc::new(ArcSwap::from_pointee(identity))), None)
}

fn http(authorization: Option<AuthorizationConfig>) -> EndpointSecurity {
    EndpointSecurity::new(Arc::new(NodeSecurity::new(BTreeMap::new(), authorization, None)), None, None)
}

fn authorization(enforce: bool) -> Option<AuthorizationConfig> {
    let rules =
        AuthorizerConfig { super_users: vec!["User:CN=root".to_owned()], ..AuthorizerConfig::default() };
    Some(AuthorizationConfig { rules, enforce })
}

/// A serving node with two users: alice has DESCRIBE permission on the cluster, and bob does not.
struct TestEndpoint {
    test_node: TestNode,
    address: SocketAddr,
    _server: Server,
}

impl TestEndpoint {
    fn new(endpoint_security: EndpointSecurity) -> Self {
        let test_node = TestNode::with_security(vec![healthy_shard(0)], true, endpoint_security);
        let view = test_node.state.view.get().unwrap();
        let mut snapshot = (**view.snapshot.load()).clone();
        let security = Arc::make_mut(&mut snapshot.security);
        for user in ["alice", "bob"] {
            let key = UserKey { user: user.to_owned(), mechanism: Mechanism::ScramSha256 };
            let credential = Credential::from_password(Mechanism::ScramSha256, PASSWORD, 4096);
            security.set_credential(&key, Some(&credential));
        }
        security.change_acls(&[], &[describe_cluster_acl("User:alice")]);
        view.snapshot.store(Arc::new(snapshot));
        let listener =
            bind(&ListenerConfig { name: "admin".to_owned(), address: "127.0.0.1:0".parse().unwrap() })
                .unwrap();
        let address = listener.address();
        let server = Server::start(listener, test_node.state.clone()).unwrap();
        Self { test_node, address, _server: server }
    }

    fn connect(&self) -> TcpStream {
        let socket = TcpStream::connect(self.address).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        socket
    }

    /// Sends a request over plain HTTP. Returns the status and the whole response.
    fn send_http(&self, request: &[u8]) -> (u16, String) {
        let mut socket = self.connect();
        socket.write_all(request).unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        (status(&response), response)
    }

    /// Sends a GET over HTTPS. Returns the status and the whole response.
    fn get_https(
        &self,
        client: &Arc<ClientConfig>,
        path: &str,
        header: &str,
    ) -> std::io::Result<(u16, String)> {
        let name = "127.0.0.1".try_into().unwrap();
        let mut stream =
            StreamOwned::new(ClientConnection::new(client.clone(), name).unwrap(), self.connect());
        stream.write_all(get_request(path, header).as_bytes())?;
        let mut response = String::new();
        // Fails if the connection ends without a TLS close_notify.
        stream.read_to_string(&mut response)?;
        Ok((status(&response), response))
    }
}

fn status(response: &str) -> u16 {
    response
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok())
        .unwrap_or_else(|| panic!("{response:?}"))
}

fn get_request(path: &str, header: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\n{header}\r\n")
}

fn basic_auth_header(user: &str, password: &str) -> String {
    format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("{user}:{password}")))
}

fn describe_cluster_acl(principal: &str) -> Binding {
    Binding {
        resource: ResourceType::Cluster,
        pattern: PatternType::Literal,
        name: CLUSTER_NAME.to_owned(),
        principal: principal.to_owned(),
        host: "*".to_owned(),
        operation: Operation::Describe,
        permission: Permission::Allow,
    }
}

#[test]
fn plain_endpoint_without_acls_is_open_to_everyone() {
    let endpoint = TestEndpoint::new(EndpointSecurity::default());
    for path in ["/", "/metrics", "/metrics/clients", "/v1/status", "/v1/groups", "/health"] {
        assert_eq!(endpoint.send_http(get_request(path, "").as_bytes()).0, 200, "{path}");
        assert_eq!(
            endpoint.send_http(get_request(path, &basic_auth_header("alice", "wrong")).as_bytes()).0,
            200,
            "credentials are ignored: {path}"
        );
    }
    let mut long = b"GET / HTTP/1.1\r\nX: ".to_vec();
    long.resize(9_000, b'x');
    let rejected: [(&[u8], u16); 5] = [
        (b"POST /metrics HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc", 405),
        (b"GET /nothing HTTP/1.1\r\n\r\n", 404),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01", 400),
        (b"BREW / COFFEE\r\n\r\n", 400),
        (&long, 431),
    ];
    for (request, expected) in rejected {
        assert_eq!(endpoint.send_http(request).0, expected);
    }
    let (_, head) = endpoint.send_http(b"HEAD /metrics HTTP/1.1\r\n\r\n");
    assert!(head.starts_with("HTTP/1.1 200 OK\r\nContent-Type: text/plain;") && head.ends_with("\r\n\r\n"));
    let status = endpoint.test_node.json("/v1/status").1;
    assert!(status.get("certificates").is_none() && status.get("warnings").is_none());
}

#[test]
fn https_authenticates_clients_by_certificate() {
    let fixture = Fixture::new();
    let endpoint = TestEndpoint::new(https(fixture.identity(50), None));
    let anonymous = fixture.client(None);
    assert_eq!(
        endpoint.get_https(&anonymous, "/health/live", "").unwrap().0,
        200,
        "health probes must not need a certificate"
    );
    assert_eq!(endpoint.get_https(&anonymous, "/nothing", "").unwrap().0, 404);
    for path in
        ["/", "/metrics", "/v1/status", "/v1/cluster", "/v1/partitions", "/v1/groups", "/v1/transactions"]
    {
        let (status, response) = endpoint.get_https(&anonymous, path, "").unwrap();
        assert_eq!(status, 401, "{path}");
        assert!(response.to_lowercase().contains("\r\nwww-authenticate: basic realm="), "{response}");
    }
    let certified_client =
        fixture.client(Some(&fixture.authority.issue_client_certificate("anybody", 5).unwrap()));
    assert_eq!(endpoint.get_https(&certified_client, "/metrics", "").unwrap().0, 200);
    let (_, index) = endpoint.get_https(&certified_client, "/", "").unwrap();
    assert!(index.contains("/v1/transactions"), "{index}");

    let other = Fixture::new();
    let untrusted_certificate = other.authority.issue_client_certificate("anybody", 5).unwrap();
    let (certificate, key) = (
        other.write("c.pem", &untrusted_certificate.certificate_pem),
        other.write("c.key", &untrusted_certificate.key_pem),
    );
    let trusted = Some(fixture.temp_dir.path().join("ca.pem"));
    let untrusted_client =
        client(&ClientSettings { trusted, identity: Some((certificate, key)), verify_host: true }).unwrap();
    assert!(
        endpoint.get_https(&untrusted_client, "/health/live", "").is_err(),
        "a presented certificate must be valid"
    );

    let (status, response) = endpoint.send_http(get_request("/metrics", "").as_bytes());
    assert!(status == 400 && response.contains("https://"), "{response}");
    let (_, metrics) = endpoint.get_https(&certified_client, "/metrics", "").unwrap();
    assert!(
        metrics.contains("\nchronik_tls_handshakes_total{place=\"admin\",outcome=\"failed\"} 2\n"),
        "{metrics}"
    );
}

#[test]
fn the_console_accepts_no_certificate_that_a_listener_would_rename() {
    use rustls::pki_types::pem::PemObject as _;
    let issued = Fixture::new().authority.issue_client_certificate("alice", 5).unwrap();
    let certificate =
        rustls::pki_types::CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap();
    let client = ClientInfo { certificates: Some(vec![certificate]), ..anonymous_client() };
    let principal = |rules: &str| {
        let mapping = chronik_security::tls::MappingRules::parse(rules).unwrap();
        let listener_security = Arc::new(ListenerSecurityContext {
            protocol: Protocol::Ssl,
            mapping,
            ..ListenerSecurityContext::default()
        });
        let security = NodeSecurity::new(BTreeMap::from([("TLS".to_owned(), listener_security)]), None, None);
        let identity = EndpointSecurity::new(Arc::new(security), None, None).certificate_identity(&client);
        identity.map(|identity| identity.principal.to_string())
    };
    assert_eq!(principal("DEFAULT").as_deref(), Some("User:CN=alice"));
    assert_eq!(principal("RULE:^CN=(.*)$/$1/"), None);
}

#[test]
fn reloaded_certificate_applies_to_new_connections() {
    let fixture = Fixture::new();
    let endpoint = TestEndpoint::new(https(fixture.identity(50), None));
    let current = endpoint.test_node.state.endpoint_security.identity.clone().unwrap();
    let client = fixture.client(None);
    let health = |expected: &str| {
        let (status, response) = endpoint.get_https(&client, "/health/ready", "").unwrap();
        assert!(status == 200 && response.contains(expected), "{response}");
    };
    health("\"warnings\": []");
    current.store(Arc::new(fixture.identity(9)));
    health("the certificate for admin expires in ");
}

#[test]
fn users_are_authenticated_and_authorized() {
    let fixture = Fixture::new();
    let endpoint = TestEndpoint::new(https(fixture.identity(50), authorization(true)));
    let anonymous = fixture.client(None);
    let send = |header: &str| endpoint.get_https(&anonymous, "/v1/cluster", header).unwrap();
    assert_eq!(send(&basic_auth_header("alice", PASSWORD)).0, 200);
    let (status, reply) = send(&basic_auth_header("bob", PASSWORD));
    assert!(
        status == 403 && reply.contains("User:bob does not have DESCRIBE permission on the cluster"),
        "{reply}"
    );
    let rejected = [
        basic_auth_header("alice", "wrong"),
        basic_auth_header("nobody", PASSWORD),
        "Authorization: Basic ~\r\n".to_owned(),
    ];
    let responses = rejected.map(|header| {
        let started_at = Instant::now();
        let (status, response) = send(&header);
        assert!(
            started_at.elapsed() >= Duration::from_millis(100),
            "a failed authentication must be delayed"
        );
        let without_date = response.lines().filter(|line| !line.to_lowercase().starts_with("date:"));
        (status, without_date.collect::<String>())
    });
    assert_eq!(responses[0].0, 401);
    assert!(responses.iter().all(|reply| *reply == responses[0]), "the cause is revealed: {responses:?}");
    let long = "x".repeat(100_000);
    assert_eq!(
        send(&format!("Authorization: Bearer {long}\r\n")).0,
        401,
        "a long token must fit in the request head"
    );
    assert_eq!(
        send(&format!("X: {long}{long}\r\n")).0,
        431,
        "a request head above the limit must be rejected"
    );

    let client =
        |name: &str| fixture.client(Some(&fixture.authority.issue_client_certificate(name, 5).unwrap()));
    assert_eq!(
        endpoint.get_https(&client("root"), "/metrics", "").unwrap().0,
        200,
        "a super user must be allowed"
    );
    assert_eq!(endpoint.get_https(&client("anybody"), "/metrics", "").unwrap().0, 403);
    let (_, metrics) =
        endpoint.get_https(&anonymous, "/metrics", &basic_auth_header("alice", PASSWORD)).unwrap();
    for line in [
        "logins_total{mechanism=\"HTTP\",outcome=\"succeeded\"} 3",
        "logins_total{mechanism=\"HTTP\",outcome=\"failed\"} 4",
        "acl_refusals_total{outcome=\"refused\"} 2",
        "users 2",
        "acls 1",
        "quotas 0",
    ] {
        assert!(metrics.contains(&format!("\nchronik_{line}\n")), "{line} is missing in\n{metrics}");
    }
}

#[test]
fn plain_endpoint_treats_unauthenticated_clients_as_anonymous() {
    let header = basic_auth_header("alice", PASSWORD);
    let metrics_status = |endpoint: &TestEndpoint, header: &str| {
        endpoint.send_http(get_request("/metrics", header).as_bytes()).0
    };
    let endpoint = TestEndpoint::new(http(authorization(true)));
    assert_eq!([metrics_status(&endpoint, ""), metrics_status(&endpoint, &header)], [401, 200]);
    assert_eq!(endpoint.send_http(get_request("/health/ready", "").as_bytes()).0, 200);
    let view = endpoint.test_node.state.view.get().unwrap();
    let mut snapshot = (**view.snapshot.load()).clone();
    Arc::make_mut(&mut snapshot.security).change_acls(&[], &[describe_cluster_acl("User:ANONYMOUS")]);
    view.snapshot.store(Arc::new(snapshot));
    assert_eq!(metrics_status(&endpoint, ""), 200);
    let endpoint = TestEndpoint::new(http(authorization(false)));
    assert_eq!(metrics_status(&endpoint, ""), 200, "unenforced ACLs reject no request");
    assert_eq!(endpoint.test_node.state.endpoint_security.security.audit.counts.let_through.get(), 1);
}

#[test]
fn an_idle_client_is_disconnected_at_the_deadline() {
    let fixture = Fixture::new();
    let (https_endpoint, http_endpoint) = (
        TestEndpoint::new(https(fixture.identity(50), None)),
        TestEndpoint::new(EndpointSecurity::default()),
    );
    let clients = [
        (&https_endpoint, &b""[..], ""),
        (&https_endpoint, b"\x16", ""),
        (&https_endpoint, b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc", ""),
        (&http_endpoint, b"GET /metr", "HTTP/1.1 408"),
    ];
    let clients = clients.map(|(endpoint, sent, expected)| {
        let mut client = endpoint.connect();
        client.write_all(sent).unwrap();
        (client, expected)
    });
    for (mut client, expected) in clients {
        let mut response = String::new();
        client.read_to_string(&mut response).unwrap();
        assert_eq!(response.get(..12).unwrap_or_default(), expected);
    }
}

#[test]
fn metrics_cover_listeners_and_quotas() {
    let fixture = Fixture::new();
    let listener_security = ListenerSecurityContext {
        protocol: Protocol::SaslSsl,
        identity: Some(Arc::new(ArcSwap::from_pointee(fixture.identity(3)))),
        ..ListenerSecurityContext::default()
    };
    let security =
        NodeSecurity::new(BTreeMap::from([("CLIENTS".to_owned(), Arc::new(listener_security))]), None, None);
    let counts = &security.audit.counts;
    counts.register_listeners(["CLIENTS".to_owned(), "PLAINTEXT".to_owned()].iter());
    let (mut first, second, third) = (
        counts.track_connection("CLIENTS"),
        counts.track_connection("CLIENTS"),
        counts.track_connection("PLAINTEXT"),
    );
    first.record_handshake_success();
    second.record_tls_failure();
    drop(second);
    counts.record_authentication(Some(Mechanism::ScramSha512), true);
    let endpoint_security = EndpointSecurity::new(Arc::new(security), None, None);
    let test_node =
        TestNode::with_security(vec![healthy_shard(0), healthy_shard(1)], true, endpoint_security);
    for shard in &test_node.state.view.get().unwrap().metrics {
        shard.record_throttle_time(QuotaKey::ProducerByteRate, 750);
    }
    let (_, metrics) = test_node.get("/metrics");
    for line in [
        "listener_connections{listener=\"CLIENTS\",secured=\"true\"} 1",
        "listener_connections{listener=\"CLIENTS\",secured=\"false\"} 0",
        "listener_connections{listener=\"PLAINTEXT\",secured=\"false\"} 1",
        "tls_handshakes_total{place=\"listener CLIENTS\",outcome=\"succeeded\"} 1",
        "tls_handshakes_total{place=\"listener CLIENTS\",outcome=\"failed\"} 1",
        "logins_total{mechanism=\"SCRAM-SHA-512\",outcome=\"succeeded\"} 1",
        "throttled_seconds_total{quota=\"producer_byte_rate\"} 1.5",
        "throttled_seconds_total{quota=\"request_percentage\"} 0.0",
    ] {
        assert!(metrics.contains(&format!("\nchronik_{line}\n")), "{line} is missing in\n{metrics}");
    }
    assert!(!metrics.contains("place=\"listener PLAINTEXT\""), "a plaintext listener has no TLS series");
    let left =
        metrics.split("chronik_certificate_remaining_seconds{place=\"listener CLIENTS\"} ").nth(1).unwrap();
    let left_s: i64 = left.lines().next().unwrap().parse().unwrap();
    assert!((2 * 86_400..=3 * 86_400).contains(&left_s), "{left_s}");
    let (_, status) = test_node.json("/v1/status");
    assert_eq!(status["certificates"][0]["place"], "listener CLIENTS");
    assert!((2..=3).contains(&status["certificates"][0]["days_left"].as_i64().unwrap()));
    assert!(status["warnings"][0].as_str().unwrap().contains("for listener CLIENTS expires in "));
    drop((first, third));
}

#[test]
fn no_response_contains_a_secret() {
    let endpoint = TestEndpoint::new(http(authorization(false)));
    let credentials = basic_auth_header("alice", PASSWORD);
    let view = endpoint.test_node.state.view.get().unwrap();
    let security = view.snapshot.load().security.clone();
    let stored = serde_json::to_value(security.credentials.values().next().unwrap()).unwrap();
    let secrets = [PASSWORD, credentials.trim_end().rsplit(' ').next().unwrap()]
        .into_iter()
        .chain(["salt", "stored_key", "server_key"].map(|key| stored[key].as_str().unwrap()));
    let mut output = format!("{:?}", request::parse(get_request("/", &credentials).as_bytes()).unwrap());
    for path in ["/", "/metrics", "/health", "/v1/status", "/v1/cluster", "/v1/partitions", "/v1/groups"] {
        output.push_str(&endpoint.send_http(get_request(path, &credentials).as_bytes()).1);
    }
    output.push_str(
        &endpoint.send_http(get_request("/", &basic_auth_header("alice", "also-secret")).as_bytes()).1,
    );
    for secret in secrets.chain(["also-secret"]) {
        assert!(!output.contains(secret), "{secret}");
    }
}

#[test]
fn node_with_stale_acls_is_not_ready() {
    for enforce in [true, false] {
        let (mut security, freshness) = (
            NodeSecurity::new(BTreeMap::new(), authorization(enforce), None),
            Arc::new(Freshness::new(true)),
        );
        security.recency = freshness.clone();
        let test_node = TestNode::with_security(
            vec![healthy_shard(0)],
            true,
            EndpointSecurity::new(Arc::new(security), None, None),
        );
        let (status, body) = test_node.get("/health/ready");
        assert_eq!((status == 503, body.contains("only super users")), (enforce, enforce), "{body}");
        assert_eq!(test_node.get("/health/live").0, 200);
        freshness.mark_always_fresh();
        assert_eq!(test_node.get("/health/ready").0, 200);
    }
}
