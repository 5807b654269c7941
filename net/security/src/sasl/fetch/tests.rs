//! Tests of key set fetching, against an identity provider on loopback with a self-signed certificate.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use rustls::{ServerConfig, ServerConnection, StreamOwned};
use rustls_pki_types::PrivateKeyDer;
use tempfile::NamedTempFile;

use super::*;

/// Starts a provider that sends these responses, one per connection, and reports the requested paths.
fn start_provider(responses: Vec<String>) -> (JwksSource, Receiver<String>, NamedTempFile) {
    let identity = rcgen::generate_simple_self_signed(vec!["127.0.0.1".into()]).unwrap();
    let mut ca_file = NamedTempFile::new().unwrap();
    ca_file.write_all(identity.cert.pem().as_bytes()).unwrap();

    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let crypto = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(crypto)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key)
        .unwrap();
    let config = Arc::new(config);

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}/keys", listener.local_addr().unwrap()).parse().unwrap();
    let (path_sender, paths) = mpsc::channel();
    thread::spawn(move || {
        for response in responses {
            let (socket, _) = listener.accept().unwrap();
            let tls = ServerConnection::new(Arc::clone(&config)).unwrap();
            let mut stream = BufReader::new(StreamOwned::new(tls, socket));
            let mut head = Vec::new();
            // A client that does not trust the certificate disconnects before sending a request.
            while !head.ends_with(b"\r\n\r\n")
                && stream.read_until(b'\n', &mut head).is_ok_and(|bytes| bytes > 0)
            {}
            let head = String::from_utf8(head).unwrap();
            let _ = path_sender.send(head.split(' ').nth(1).unwrap_or_default().to_owned());
            let _ = stream.get_mut().write_all(response.as_bytes());
            let _ = stream.get_mut().flush();
            stream.get_mut().conn.send_close_notify();
            let _ = stream.get_mut().flush();
        }
    });
    (
        JwksSource::Provider {
            url,
            trusted: Some((ca_file.path().into(), Passwords::default())),
            proxy: None,
        },
        paths,
        ca_file,
    )
}

fn ok(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn redirect(location: &str) -> String {
    format!("HTTP/1.1 302 Found\r\nConnection: close\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n")
}

#[test]
fn a_provider_is_read_over_https() {
    let (source, paths, _ca_file) = start_provider(vec![ok("{}"), redirect("/moved"), ok("[]")]);
    assert_eq!(source.read().unwrap(), b"{}");
    assert_eq!(source.read().unwrap(), b"[]");
    assert_eq!(paths.iter().take(3).collect::<Vec<_>>(), ["/keys", "/keys", "/moved"]);
}

#[test]
fn a_provider_that_fails_is_an_error() {
    let long = ok(&"x".repeat(KEY_SET_BYTES_MAX as usize + 1));
    let unavailable = "HTTP/1.1 503 No\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".to_owned();
    let cross_host_redirect = redirect("https://127.0.0.2/keys");
    let mut responses = vec![long, unavailable, cross_host_redirect];
    responses.extend(std::iter::repeat_n(redirect("/keys"), REDIRECTS_MAX + 1));
    let (source, _paths, _ca_file) = start_provider(responses);
    assert!(matches!(source.read(), Err(ReadError::TooLong)));
    assert!(matches!(source.read(), Err(ReadError::Http(ureq::Error::StatusCode(503)))));
    assert!(matches!(source.read(), Err(ReadError::Redirect)), "elsewhere");
    assert!(matches!(source.read(), Err(ReadError::Redirect)), "endless redirects");
}

#[test]
fn sends_no_request_to_a_provider_with_an_untrusted_certificate() {
    let (source, paths, _ca_file) = start_provider(vec![ok("{}")]);
    let JwksSource::Provider { url, .. } = source else { unreachable!() };
    let (_, _, other_ca_file) = start_provider(Vec::new());
    let source = JwksSource::Provider {
        url,
        trusted: Some((other_ca_file.path().into(), Passwords::default())),
        proxy: None,
    };
    assert!(matches!(source.read(), Err(ReadError::Http(_))));
    assert_eq!(paths.recv().as_deref(), Ok(""));
}

#[test]
fn does_not_follow_redirects_to_another_host() {
    let base_url = "https://id.example:8443/keys".parse().unwrap();
    let resolve = |location| redirect_target(&base_url, location).map(|url| url.to_string());
    assert_eq!(resolve("/a?b"), Some("https://id.example:8443/a?b".into()));
    assert_eq!(resolve("https://ID.example:8443/a"), Some("https://ID.example:8443/a".into()));
    for other in [
        "https://id.example/a",
        "http://id.example:8443/a",
        "https://evil.example:8443/a",
        "https://id.example:8443@evil.example/a",
        "//evil.example/a",
        "a",
        "",
    ] {
        assert_eq!(resolve(other), None, "{other}");
    }
}

#[test]
fn a_long_file_is_rejected() {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(&vec![b' '; KEY_SET_BYTES_MAX as usize]).unwrap();
    assert!(read_file(file.path()).is_ok());
    file.write_all(b" ").unwrap();
    assert!(matches!(read_file(file.path()), Err(ReadError::TooLong)));
}
