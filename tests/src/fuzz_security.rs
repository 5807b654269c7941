//! Fuzz bodies and valid inputs for the data that a peer can send before it has authenticated.

use std::sync::LazyLock;

use chronik_net::rt::transport::Tls;
use chronik_security::client::ClientSecurity;
use chronik_security::sasl::{
    ClientExchange, Credential, CredentialProvider, Exchange, Mechanism, Step, bearer,
};
use chronik_security::tls::{
    self, CertificateAuthority, ClientAuth, ClientSettings, Files, MappingRules, TlsSettings, TlsVersion,
    expires_at_s, is_for_host, subject_name,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

/// The byte that separates the client's messages in the input for one SASL exchange.
const MESSAGE_SEPARATOR: u8 = 0xff;
/// The only user that the bodies know.
const USER: &str = "alice";

struct OneUser;

impl CredentialProvider for OneUser {
    fn credential(&self, mechanism: Mechanism, user: &str) -> Option<Credential> {
        static STORED: LazyLock<Credential> =
            LazyLock::new(|| Credential::from_password(Mechanism::ScramSha512, "secret", 4_096));
        (user == USER && mechanism == Mechanism::ScramSha512).then(|| STORED.clone())
    }

    fn bearer(&self) -> Option<&bearer::TokenValidator> {
        static KEYS: LazyLock<(bearer::TokenValidator, tempfile::NamedTempFile)> = LazyLock::new(|| {
            let file = tempfile::NamedTempFile::new().expect("a file");
            let set =
                format!(r#"{{"keys":[{{"kty":"RSA","kid":"k","e":"AQAB","n":"{}w"}}]}}"#, "z".repeat(341));
            std::fs::write(&file, set).expect("the key set can be written");
            let settings = bearer::Settings {
                jwks: file.path().display().to_string(),
                audience: vec!["kafka".into()],
                issuer: "ours".into(),
                subject_claim: "sub".into(),
                clock_skew_s: 30,
            };
            (bearer::TokenValidator::start(settings, None).expect("a valid key set"), file)
        });
        Some(&KEYS.0)
    }
}

/// Fuzzes a SASL exchange, which must never succeed on fuzzed input. Input: the mechanism, then the client's
/// SASL messages separated by `MESSAGE_SEPARATOR`.
pub fn login(data: &[u8]) {
    let Some((first, rest)) = data.split_first() else { return };
    let mechanism = Mechanism::ALL[usize::from(*first) % Mechanism::ALL.len()];
    let mut exchange = Exchange::new(mechanism);
    for token in rest.split(|byte| *byte == MESSAGE_SEPARATOR) {
        match exchange.step(token, &OneUser, 0) {
            Step::Continue(_) => {}
            Step::Done { .. } => {
                panic!("{mechanism} authenticated a client that never saw the server's nonce")
            }
            Step::CheckPassword(_) | Step::Refused(_) => return,
        }
    }
}

/// Returns a TLS client and a server that requests a client certificate. They use TLS 1.3 if `is_tls13`,
/// otherwise TLS 1.2.
fn tls_endpoints(is_tls13: bool) -> (Tls, Tls) {
    type Make = Box<dyn Fn(bool) -> (Tls, Tls) + Send + Sync>;
    static MAKE: LazyLock<Make> = LazyLock::new(|| {
        let authority = CertificateAuthority::new("tests", 30).expect("a CA");
        let node = authority.issue_node_certificate(&["a.example".to_owned()], 30).expect("a certificate");
        let pem_files = [node.certificate_pem, node.key_pem, authority.certificate_pem()].map(|pem| {
            let file = tempfile::NamedTempFile::new().expect("a file");
            std::fs::write(&file, pem).expect("the file can be written");
            file
        });
        let [certificate, key, trusted] = pem_files.each_ref().map(|file| file.path().to_owned());
        let files = Files { certificate, key, trusted: Some(trusted), revoked: None, by_name: Vec::new() };
        let client = ClientSettings { trusted: files.trusted.clone(), identity: None, verify_host: true };
        let client = tls::client(&client).expect("valid PEM files");
        let servers = [TlsVersion::Tls12, TlsVersion::Tls13].map(|version| {
            let (versions, client_auth) = (vec![version], ClientAuth::Requested);
            tls::server(&TlsSettings {
                versions,
                client_auth,
                files: files.clone(),
                ..TlsSettings::default()
            })
            .expect("valid PEM files")
            .config
        });
        Box::new(move |is_tls13| {
            let client = Tls::client(client.clone(), "a.example".try_into().expect("a name"));
            (
                client.expect("a client"),
                Tls::server(servers[usize::from(is_tls13)].clone()).expect("a server"),
            )
        })
    });
    MAKE(is_tls13)
}

/// Feeds bytes to one TLS endpoint in chunks, as a socket would. Asserts that the endpoint decrypts no
/// application data, since none was sent.
fn tls_receive(endpoint: &mut Tls, bytes: &[u8], chunk_bytes: usize) {
    for chunk in bytes.chunks(chunk_bytes) {
        if endpoint.is_ended {
            return;
        }
        let mut input = [&endpoint.tail, chunk].concat();
        let mut plain = vec![0; input.len()];
        match endpoint.receive(&mut input, &mut plain) {
            Ok(count) => assert_eq!(count, 0),
            Err(_) => assert!(endpoint.is_ended && !endpoint.is_open() && endpoint.tail.is_empty()),
        }
    }
}

/// Returns both endpoints after some valid handshake round trips. The lowest bit of `stage` selects the TLS
/// version, and the other bits the number of round trips.
fn tls_endpoints_at_stage(stage: u8) -> (Tls, Tls) {
    let (mut client, mut server) = tls_endpoints(stage % 2 == 1);
    for _ in 0..stage / 2 % 3 {
        tls_receive(&mut server, client.unsent(), usize::MAX);
        client.discard_unsent();
        tls_receive(&mut client, server.unsent(), usize::MAX);
        server.discard_unsent();
    }
    assert!(server.is_open() || stage / 2 % 3 < 2, "a handshake must be complete after two round trips");
    (client, server)
}

/// Fuzzes both TLS endpoints with records that arrive before, during or after a handshake. Input: stage,
/// chunk size, bytes.
pub fn tls(data: &[u8]) {
    let [stage, size, bytes @ ..] = data else { return };
    for mut endpoint in <[Tls; 2]>::from(tls_endpoints_at_stage(*stage)) {
        tls_receive(&mut endpoint, bytes, usize::from(*size).pow(2) + 1);
    }
}

/// Fuzzes the parsing of a client certificate.
pub fn certificate(data: &[u8]) {
    let certificate = CertificateDer::from(data);
    let _ = (expires_at_s(&certificate), is_for_host(&certificate, "a.example"));
    if let Ok(name) = subject_name(&certificate) {
        let rules = MappingRules::parse("RULE:^CN=([^,]*).*$/$1/L,DEFAULT").expect("valid mapping rules");
        let _ = rules.apply(&name);
    }
}

/// Fuzzes the parser of the client properties file that the command-line tools use to connect to a cluster.
pub fn client_properties(data: &[u8]) {
    if let Ok(text) = std::str::from_utf8(data) {
        let _ = ClientSecurity::from_properties(text);
    }
}

/// Returns valid inputs for the fuzz body `target`.
pub fn inputs(target: &str) -> Option<Vec<Vec<u8>>> {
    Some(match target {
        "login" => (0u8..).zip(Mechanism::ALL).map(|(number, mechanism)| {
            let first = match mechanism {
                Mechanism::OauthBearer => ClientExchange::bearer("eyJhbGciOiJSUzI1NiIsImtpZCI6ImsifQ.eyJzdWIiOiJhIn0.AAAA").initial_response(),
                _ => ClientExchange::new(mechanism, USER, "secret").initial_response(),
            };
            let last: &[u8] = b"c=biws,r=abcdefghijklmnopqrstuvwxyz,p=AAAAAAAAAAAAAAAAAAAAAAAAAAA=";
            [&[number], &first[..], &[MESSAGE_SEPARATOR], last].concat()
        }).collect(),
        // The client's next handshake message, followed by an alert.
        "tls" => (0..6).map(|stage| [&[stage, 20], tls_endpoints_at_stage(stage).0.unsent(), &[21, 3, 3, 0, 2, 1, 0]].concat()).collect(),
        "certificate" => {
            let authority = CertificateAuthority::new("CA, of \"tests\"", 30).expect("a CA");
            let issued = authority.issue_node_certificate(&["a.example".to_owned(), "10.0.0.1".to_owned()], 30);
            let pem = issued.expect("a certificate").certificate_pem;
            vec![CertificateDer::from_pem_slice(pem.as_bytes()).expect("PEM").to_vec()]
        }
        "client_properties" => vec![
            b"security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config=a.ScramLoginModule required \\\n username=\"a\" password=\"b\";\nssl.truststore.type=PEM\nssl.truststore.location=/a\n"
                .to_vec(),
        ],
        _ => return None,
    })
}
