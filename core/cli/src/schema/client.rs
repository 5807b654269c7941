//! A client of Confluent's REST API, with the TLS settings and the credentials of the command's client properties.
//!
//! Invariant: the cluster's password is sent only over HTTPS or to this machine.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::transport::{self, host_of};
use chronik_security::client::SaslCredentials;
use chronik_security::tls::client_config_from_security;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use ureq::http::{Request, Uri};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};

use crate::cluster::Failure;
use crate::cluster::change::print_progress;

const DEFAULT_PORT: u16 = 8081;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A registry without a quorum responds within this time.
const TIMEOUT: Duration = Duration::from_secs(15);
const RESPONSE_BYTES_MAX: u64 = 64 << 20;

/// An error response, or the failure to get a response.
pub(crate) struct RegistryError {
    /// The `error_code`; 0 without a response.
    pub(crate) code: u64,
    pub(crate) message: String,
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        Self::Refused(error.message)
    }
}

pub(crate) struct RegistryClient {
    agent: ureq::Agent,
    /// The base URLs, each with whether it may be sent the cluster's credentials.
    urls: Vec<(String, bool)>,
    /// The position of the URL after the last one that has failed.
    first_url: std::cell::Cell<usize>,
    access: ConnectionSettings,
}

/// Escapes a subject or a version for a path.
pub(crate) fn escaped(segment: &str) -> String {
    utf8_percent_encode(segment, NON_ALPHANUMERIC).to_string()
}

impl RegistryClient {
    pub(crate) fn new(urls: Option<&str>, access: &ConnectionSettings) -> Result<Self, Failure> {
        let with_port = |address: &str| {
            format!("{}:{DEFAULT_PORT}", address.rsplit_once(':').map_or(address, |(host, _)| host))
        };
        let texts: Vec<String> =
            match urls.map(str::to_owned).or_else(|| access.property("schema.registry.url")) {
                Some(urls) => urls.split(',').map(str::to_owned).collect(),
                None => access.bootstrap.split(',').map(with_port).collect(),
            };
        let (mut urls, mut tls) = (Vec::new(), None);
        for text in texts.iter().map(|text| text.trim().trim_end_matches('/')) {
            let scheme = if access.tls.is_some() { "https" } else { "http" };
            let url = if text.contains("://") { text.to_owned() } else { format!("{scheme}://{text}") };
            let uri = url
                .parse::<Uri>()
                .ok()
                .filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")) && !url.contains('@'));
            let Some(uri) = uri else {
                return Err(Failure::Refused(
                    "the registry's URL must look like http://HOST:8081; a user and password belong into \
                     basic.auth.user.info of the --command-config file"
                        .to_owned(),
                ));
            };
            let is_https = uri.scheme_str() == Some("https");
            if is_https && tls.is_none() {
                let config = client_config_from_security(access.security());
                tls =
                    Some(config.map_err(|error| {
                        Failure::Refused(format!("HTTPS needs --command-config: {error}"))
                    })?);
            }
            let is_local = !ConnectionSettings::plaintext(&address_of(&uri)).is_remote_plaintext();
            urls.push((url, is_https || is_local));
        }
        let config =
            ureq::Agent::config_builder().http_status_as_error(false).max_redirects(0).proxy(None).build();
        Ok(Self {
            agent: ureq::Agent::with_parts(config, TlsConnector(tls), DefaultResolver::default()),
            urls,
            first_url: 0.into(),
            access: access.clone(),
        })
    }

    fn authorization(&self, is_trusted: bool) -> Result<Option<String>, String> {
        let basic = |user_info: String| Some(format!("Basic {}", STANDARD.encode(user_info)));
        if let Some(user_info) = self.access.property("basic.auth.user.info") {
            return Ok(basic(user_info));
        }
        Ok(match self.access.current_credentials()?.filter(|_| is_trusted) {
            Some(SaslCredentials::Password { user, password, .. }) => basic(format!("{user}:{password}")),
            Some(SaslCredentials::Bearer { token, .. }) => Some(format!("Bearer {token}")),
            _ => None,
        })
    }

    pub(crate) fn get(&self, path: &str) -> Result<Value, RegistryError> {
        self.send("GET", path, None)
    }

    /// Tries each URL until one responds.
    pub(crate) fn send(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, RegistryError> {
        let mut last = RegistryError { code: 0, message: String::new() };
        for (url, is_trusted) in self.urls.iter().cycle().skip(self.first_url.get()).take(self.urls.len()) {
            let (status, json) = match self.exchange(method, &format!("{url}{path}"), *is_trusted, body) {
                Ok((200, json)) => return Ok(json),
                Ok(response) => response,
                Err(reason) => {
                    last.message = format!(
                        "no schema registry responds at {url} ({reason}); pass the URL of a node that has bind.registry with --registry"
                    );
                    if self.urls.len() > 1 {
                        print_progress(&format!("{url} does not respond ({reason})"));
                    }
                    self.first_url.set((self.first_url.get() + 1) % self.urls.len());
                    continue;
                }
            };
            let code = json["error_code"].as_u64().unwrap_or(status.into());
            let hint = if status == 401 { "; pass the credentials with --command-config" } else { "" };
            let message = json["message"].as_str().unwrap_or("the response is not from a schema registry");
            last = RegistryError { code, message: format!("{message} (error {code}){hint}") };
            if status != 503 {
                break;
            }
        }
        Err(last)
    }

    fn exchange(
        &self,
        method: &str,
        url: &str,
        is_trusted: bool,
        body: Option<&Value>,
    ) -> Result<(u16, Value), Box<dyn std::error::Error>> {
        let mut request =
            Request::builder().method(method).uri(url).header("Content-Type", "application/json");
        if let Some(authorization) = self.authorization(is_trusted)? {
            request = request.header("Authorization", authorization);
        }
        let mut response = match body {
            Some(body) => self.agent.run(request.body(body.to_string())?)?,
            None => self.agent.run(request.body(())?)?,
        };
        let (status, body) = (
            response.status().as_u16(),
            response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?,
        );
        Ok((
            status,
            serde_json::from_slice(&body)
                .map_err(|_| format!("the response has the status {status}, and is not JSON"))?,
        ))
    }
}

fn address_of(uri: &Uri) -> String {
    format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or_default())
}

/// Connects as the Kafka client does. The TLS settings of `ureq` cannot express those of a properties file.
#[derive(Debug)]
struct TlsConnector(Option<Arc<rustls::ClientConfig>>);

struct Connection(transport::Transport, LazyBuffers);

impl Connector for TlsConnector {
    type Out = Connection;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Connection>, ureq::Error> {
        let mut attempts =
            details.addrs.iter().map(|address| TcpStream::connect_timeout(address, CONNECT_TIMEOUT));
        let first = attempts.next().ok_or(ureq::Error::HostNotFound)?;
        let socket = first.or_else(|error| attempts.find_map(Result::ok).ok_or(error))?;
        socket
            .set_nodelay(true)
            .and(socket.set_read_timeout(Some(TIMEOUT)))
            .and(socket.set_write_timeout(Some(TIMEOUT)))?;
        let stream = transport::Transport::open(
            socket,
            host_of(&address_of(details.uri)),
            self.0.as_ref().filter(|_| details.needs_tls()),
        )?;
        Ok(Some(Connection(
            stream,
            LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size()),
        )))
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Connection")
    }
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.1
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), ureq::Error> {
        Ok(self.0.write_all(&self.1.output()[..amount])?)
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, ureq::Error> {
        let amount = self.0.read(self.1.input_append_buf())?;
        self.1.input_appended(amount);
        Ok(amount > 0)
    }

    /// Requests are rare, so a connection is never reused.
    fn is_open(&mut self) -> bool {
        false
    }

    fn is_tls(&self) -> bool {
        matches!(self.0, transport::Transport::Tls(_))
    }
}
