//! Clients of the web console: one that speaks HTTP as a browser without scripts does, and a real Chromium.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use crate::process::eventually;
use crate::toolchain::{self, Toolchain};
use crate::{paths, wire};

/// Time within which the console must start, and respond to a request.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The flag that turns the console on, on a port that the system chooses.
pub const CONSOLE_FLAG: &str = "--console=127.0.0.1:0";

/// Returns the console's address from the server log, as a user would.
pub fn console_url_from_log(log: impl Fn() -> String) -> String {
    const LINE: &str = "open the console at ";
    eventually("the server log has the console's address", TIMEOUT, || log().contains(LINE));
    log().rsplit(LINE).next().and_then(|rest| rest.split_whitespace().next()).expect("an address").to_owned()
}

/// A response of the console.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The HTTP status.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// The body.
    pub html: String,
}

impl HttpResponse {
    /// Returns the value of a header, whose name must be in title case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// Returns each text that follows `before`, up to `after`, with its entities decoded.
    #[must_use]
    pub fn texts_between(&self, before: &str, after: &str) -> Vec<String> {
        self.html
            .split(before)
            .skip(1)
            .filter_map(|rest| rest.split(after).next())
            .map(decode_entities)
            .collect()
    }

    /// Returns the text of the page, with one space in place of its tags.
    #[must_use]
    pub fn text(&self) -> String {
        let pieces = self.html.split('<').filter_map(|piece| Some(piece.split_once('>')?.1.trim()));
        decode_entities(&pieces.filter(|piece| !piece.is_empty()).collect::<Vec<_>>().join(" "))
    }

    /// Asserts that the response has this status, and that its text contains `text`.
    #[track_caller]
    pub fn expect(&self, status: u16, text: &str) -> &Self {
        let page_text = self.text();
        assert!(
            self.status == status && page_text.contains(text),
            "expected {status} with '{text}', got {}: {page_text:.3000}",
            self.status
        );
        self
    }

    /// Returns the offsets of the records in a list.
    #[must_use]
    pub fn offsets(&self) -> Vec<i64> {
        self.texts_between("<span class=\"offset\">", "<")
            .iter()
            .map(|offset| offset.parse().expect("an offset"))
            .collect()
    }

    /// Returns the query of the link to the next page.
    #[must_use]
    pub fn next_page_query(&self) -> Option<String> {
        self.html.split_once("\" rel=\"next\"")?.0.rsplit('"').next().map(decode_entities)
    }
}

fn decode_entities(html: &str) -> String {
    html.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
}

/// Percent-encodes a value for a query or a form.
#[must_use]
pub fn percent_encode(value: &str) -> String {
    value
        .bytes()
        .map(
            |byte| {
                if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") }
            },
        )
        .collect()
}

/// A client of a console without TLS.
#[derive(Clone, Debug)]
pub struct Browser {
    /// The console's `HOST:PORT`.
    pub address: String,
    /// The session cookie, as `NAME=VALUE`.
    pub cookie: String,
}

impl Browser {
    /// Creates a client for the console whose address is in this server log.
    pub fn from_log(log: impl Fn() -> String) -> Self {
        Self {
            address: console_url_from_log(log).strip_prefix("http://").expect("plain HTTP").to_owned(),
            cookie: String::new(),
        }
    }

    /// Sends these bytes, and reads until the console closes the connection.
    #[must_use]
    pub fn send_raw(&self, request: &[u8]) -> HttpResponse {
        let mut stream = TcpStream::connect(&self.address).expect("the console accepts connections");
        stream.set_read_timeout(Some(TIMEOUT)).expect("the timeout can be set");
        stream.write_all(request).expect("the request can be sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("the response is UTF-8");
        let (head, html) =
            response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no response: {response}"));
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
        HttpResponse { status, head: head.to_owned(), html: html.to_owned() }
    }

    /// Sends a request with these further header lines and this body.
    #[must_use]
    pub fn send(&self, method: &str, target: &str, headers: &str, body: &str) -> HttpResponse {
        let Self { address, cookie } = self;
        let head = format!(
            "{method} {target} HTTP/1.1\r\nHost: {address}\r\nCookie: {cookie}\r\nConnection: close\r\n"
        );
        self.send_raw(format!("{head}{headers}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes())
    }

    /// Requests a page.
    #[must_use]
    pub fn get(&self, target: &str) -> HttpResponse {
        self.send("GET", target, "", "")
    }

    /// Waits until the text of a page contains `text`, and returns that page.
    #[track_caller]
    pub fn wait_for(&self, target: &str, text: &str) -> HttpResponse {
        let mut page = None;
        crate::process::poll_until(TIMEOUT, || page.insert(self.get(target)).text().contains(text));
        page.expect("the page was requested").expect(200, text).clone()
    }

    /// Posts a form with a valid token and origin.
    #[must_use]
    pub fn post(&self, target: &str, fields: &[(&str, &str)]) -> HttpResponse {
        let page = self.get(if target == "/login" { target } else { "/new-topic" });
        let token = page.texts_between("name=\"token\" value=\"", "\"").pop().unwrap_or_default();
        let body: String =
            fields.iter().map(|(name, value)| format!("&{name}={}", percent_encode(value))).collect();
        self.send(
            "POST",
            target,
            &format!("Origin: http://{}\r\n", self.address),
            &format!("token={token}{body}"),
        )
    }

    /// Posts a form, asserts that it succeeds, and returns the page that it leads to.
    #[track_caller]
    pub fn submit(&self, target: &str, fields: &[(&str, &str)]) -> HttpResponse {
        self.get(self.post(target, fields).expect(303, "").header("Location").expect("a redirect"))
    }

    /// Returns a client that has logged in, which is retried until this node knows the user.
    #[must_use]
    pub fn log_in(&self, user: &str, password: &str) -> Self {
        self.log_in_with(&[("user", user), ("password", password)])
    }

    /// Like [`Self::log_in`], with these fields of the login form.
    #[must_use]
    pub fn log_in_with(&self, fields: &[(&str, &str)]) -> Self {
        let mut cookie = None;
        eventually("the user can log in", TIMEOUT, || {
            let response = self.post("/login", fields);
            cookie =
                response.header("Set-Cookie").and_then(|cookie| cookie.split(';').next()).map(str::to_owned);
            cookie.is_some()
        });
        Self { cookie: cookie.expect("a session"), ..self.clone() }
    }
}

/// Returns a command that runs a scenario of `tests/clients/browser/console.mjs` in Chromium, or `None` if the
/// browser's toolchains are skipped.
#[must_use]
pub fn chromium(scenario: &str) -> Option<Command> {
    (Toolchain::Chromium.ensure_installed() && Toolchain::Node.ensure_installed()).then(|| {
        let mut command = Command::new("node");
        command.arg(paths::client_source("browser").join("console.mjs")).arg(scenario);
        command.env("CHRONIK_NODE_MODULES", toolchain::browser_modules());
        command
    })
}

/// Commits an offset of partition 0 for a group without members, at the group's coordinator. Returns whether it
/// succeeded.
pub fn commit_offset(connection: &mut wire::Connection, group: &str, topic: &str, offset: i64) -> bool {
    use kafka_protocol::messages::offset_commit_request::{
        OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    };
    use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};

    use crate::topics::str_bytes;
    let partitions = vec![OffsetCommitRequestPartition::default().with_committed_offset(offset)];
    let topics = vec![
        OffsetCommitRequestTopic::default().with_name(str_bytes(topic).into()).with_partitions(partitions),
    ];
    let request = OffsetCommitRequest::default().with_group_id(str_bytes(group).into()).with_topics(topics);
    let response: OffsetCommitResponse =
        connection.request(chronik_net::codec::ApiKey::OffsetCommit, 8, &request).expect("a response");
    response.topics[0].partitions[0].error_code == 0
}
