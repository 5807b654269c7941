//! The fuzz bodies of what a peer may send before anybody knows who it is, and good inputs for them.

use std::sync::LazyLock;

use chronik_security::client::ClientSecurity;
use chronik_security::sasl::{ClientExchange, Credential, Exchange, Mechanism, Step, Verifiers, bearer};
use chronik_security::tls::{Authority, MappingRules, expires_at_s, is_for_host, subject_name};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

/// Tokens of one exchange are cut at this byte.
const CUT: u8 = 0xff;
/// The only user that the bodies know.
const USER: &str = "alice";

struct OneUser;

impl Verifiers for OneUser {
    fn credential(&self, mechanism: Mechanism, user: &str) -> Option<Credential> {
        static STORED: LazyLock<Credential> =
            LazyLock::new(|| Credential::of_password(Mechanism::ScramSha512, "secret", 4_096));
        (user == USER && mechanism == Mechanism::ScramSha512).then(|| STORED.clone())
    }

    fn bearer(&self) -> Option<&bearer::Keys> {
        static KEYS: LazyLock<(bearer::Keys, tempfile::NamedTempFile)> = LazyLock::new(|| {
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
            (bearer::Keys::start(settings, None).expect("a good key set"), file)
        });
        Some(&KEYS.0)
    }
}

/// The tokens of a login: the mechanism, then tokens with a cut between them. Nobody gets in by chance.
pub fn login(data: &[u8]) {
    let Some((first, rest)) = data.split_first() else { return };
    let mechanism = Mechanism::ALL[usize::from(*first) % Mechanism::ALL.len()];
    let mut exchange = Exchange::new(mechanism);
    for token in rest.split(|byte| *byte == CUT) {
        match exchange.step(token, &OneUser, 0) {
            Step::Continue(_) => {}
            Step::Done { .. } => panic!("{mechanism} let somebody in who never saw the server's nonce"),
            Step::CheckPassword(_) | Step::Refused(_) => return,
        }
    }
}

/// A client's certificate.
pub fn certificate(data: &[u8]) {
    let certificate = CertificateDer::from(data);
    let _ = (expires_at_s(&certificate), is_for_host(&certificate, "a.example"));
    if let Ok(name) = subject_name(&certificate) {
        let rules = MappingRules::parse("RULE:^CN=([^,]*).*$/$1/L,DEFAULT").expect("good rules");
        let _ = rules.apply(&name);
    }
}

/// The file by which a tool gets into a cluster.
pub fn client_properties(data: &[u8]) {
    if let Ok(text) = std::str::from_utf8(data) {
        let _ = ClientSecurity::from_properties(text);
    }
}

/// Good inputs for the body of this name.
pub fn inputs(target: &str) -> Option<Vec<Vec<u8>>> {
    Some(match target {
        "login" => (0u8..).zip(Mechanism::ALL).map(|(number, mechanism)| {
            let first = match mechanism {
                Mechanism::OauthBearer => ClientExchange::bearer("eyJhbGciOiJSUzI1NiIsImtpZCI6ImsifQ.eyJzdWIiOiJhIn0.AAAA").first(),
                _ => ClientExchange::new(mechanism, USER, "secret").first(),
            };
            let last: &[u8] = b"c=biws,r=abcdefghijklmnopqrstuvwxyz,p=AAAAAAAAAAAAAAAAAAAAAAAAAAA=";
            [&[number], &first[..], &[CUT], last].concat()
        }).collect(),
        "certificate" => {
            let authority = Authority::new("CA, of \"tests\"", 30).expect("an authority");
            let issued = authority.node(&["a.example".to_owned(), "10.0.0.1".to_owned()], 30);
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
