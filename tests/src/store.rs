//! Object stores for tests: the S3 server versitygw, a proxy that makes it fail, and helpers for tiered topics.
//! Everything listens on loopback, and uses fixed test keys.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use chronik_net::codec::ApiKey;
use chronik_wal::tiered::ObjectKey;
use chronik_wal_remote::{Credentials, StoreSettings, StoreUrl};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse, TopicName};

use crate::process::{Process, eventually, free_port};
use crate::topics::str_bytes;
use crate::wire::Connection;
use crate::{paths, toolchain};

/// The access key of the S3 server.
pub const ACCESS_KEY: &str = "test-access-key";
/// The secret key of the S3 server. It must never appear in any output of chronik.
pub const SECRET_KEY: &str = "test-secret-key";

/// The configs of a topic whose records leave the disks as soon as they are uploaded.
pub const TIERED_TOPIC_CONFIGS: [(&str, &str); 3] =
    [("remote.storage.enable", "true"), ("local.retention.ms", "1"), ("file.delete.delay.ms", "0")];

/// Time within which uploads and deletions must happen.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the flags of a node that uploads to `url` and deletes segments without delay.
#[must_use]
pub fn fast_upload_flags(url: &str) -> [String; 3] {
    [
        format!("--store-url={url}"),
        "--store-upload-interval-ms=300".into(),
        "--kafka-config=log.retention.check.interval.ms=200".into(),
    ]
}

/// Returns the error code and the offset that ListOffsets gives for a timestamp.
pub fn list_offset(connection: &mut Connection, topic: &str, partition: i32, timestamp: i64) -> (i16, i64) {
    let partition = ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(timestamp);
    let topic =
        ListOffsetsTopic::default().with_name(TopicName(str_bytes(topic))).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    let response: ListOffsetsResponse =
        connection.request(ApiKey::ListOffsets, 10, &request).expect("a response");
    (response.topics[0].partitions[0].error_code, response.topics[0].partitions[0].offset)
}

/// Waits until the leader that `connection` leads to has none of a partition's records on its disk.
pub fn wait_until_remote(connection: &mut Connection, topic: &str, partition: i32) {
    eventually(&format!("{topic}-{partition} is only in the store"), TIMEOUT, || {
        let [local_start, end] =
            [-4, -1].map(|timestamp| list_offset(connection, topic, partition, timestamp));
        local_start == end && end.0 == 0
    });
}

/// Returns all files below a directory, sorted by path.
#[must_use]
pub fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<_> =
        entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect();
    files.sort();
    files
}

/// Returns the objects with records below a directory, sorted by path.
#[must_use]
pub fn objects_below(directory: &Path) -> Vec<(PathBuf, ObjectKey)> {
    let with_key = |path: PathBuf| ObjectKey::parse(path.file_name()?.to_str()?).map(|key| (path, key));
    files_below(directory).into_iter().filter_map(with_key).collect()
}

/// A running S3 server with the bucket `test`. It stores each object as a file.
#[derive(Debug)]
pub struct S3Server {
    process: Process,
    port: u16,
    directory: tempfile::TempDir,
}

impl S3Server {
    /// Starts the server. Needs the Go toolchain.
    #[must_use]
    pub fn start() -> Self {
        let (directory, port) = (paths::scratch("s3"), free_port());
        let root = directory.path().join("buckets");
        std::fs::create_dir_all(root.join("test")).expect("the bucket can be created");
        let keys = format!("AWS_ACCESS_KEY_ID={ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY={SECRET_KEY}\n");
        std::fs::write(directory.path().join("keys"), keys).expect("the key file can be written");
        let mut command = Command::new(toolchain::s3_server());
        command.args([
            "--port",
            &format!("127.0.0.1:{port}"),
            "--access",
            ACCESS_KEY,
            "--secret",
            SECRET_KEY,
        ]);
        command.args(["--keep-alive", "--quiet", "posix"]).arg(root);
        let process = Process::start("versitygw", &mut command, &directory.path().join("s3.log"))
            .expect("versitygw starts");
        eventually("the S3 server listens", TIMEOUT, || TcpStream::connect(("127.0.0.1", port)).is_ok());
        Self { process, port, directory }
    }

    /// Returns the server's port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the server's process id.
    #[must_use]
    pub fn process_id(&self) -> u32 {
        self.process.id()
    }

    /// Returns the file with the server's keys.
    #[must_use]
    pub fn key_file(&self) -> PathBuf {
        self.directory.path().join("keys")
    }

    /// Returns the directory of a bucket.
    #[must_use]
    pub fn bucket(&self, name: &str) -> PathBuf {
        self.directory.path().join("buckets").join(name)
    }

    /// Returns the settings for `url`, through the server or proxy at `port`.
    #[must_use]
    pub fn settings(&self, url: &str, port: u16) -> StoreSettings {
        StoreSettings {
            url: StoreUrl::parse(url).expect("a valid URL"),
            endpoint: Some(format!("http://127.0.0.1:{port}")),
            region: None,
            credentials: Some(Credentials::File(self.key_file())),
            ca_file: None,
        }
    }

    /// Returns the flags with which a node reaches the server or proxy at `port`.
    #[must_use]
    pub fn flags(&self, port: u16) -> [String; 2] {
        [
            format!("--store-endpoint=http://127.0.0.1:{port}"),
            format!("--store-credentials={}", self.key_file().display()),
        ]
    }
}

/// How a [`StoreProxy`] treats its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFault {
    /// All bytes pass.
    None,
    /// Each response starts 50 ms late, and each connection carries at most 90 MB/s, as with Amazon S3.
    HighLatency,
    /// No bytes pass, and the connections stay open.
    Stall,
    /// Connections are closed.
    Reset,
    /// Requests get 503 Slow Down.
    Unavailable,
    /// Requests get a response whose body never ends. Reads get this status, and writes get 500.
    EndlessBody(u16),
}

const HIGH_LATENCY_DELAY: Duration = Duration::from_millis(50);
const HIGH_LATENCY_BYTES_PER_S: f64 = 90e6;

/// A proxy in front of an S3 server. Dropping it closes its connections.
#[derive(Debug)]
pub struct StoreProxy {
    port: u16,
    fault: Arc<Mutex<Option<StoreFault>>>,
}

/// One connection through the proxy.
#[derive(Clone)]
struct ProxyConnection {
    /// `None` once the proxy is dropped.
    fault: Arc<Mutex<Option<StoreFault>>>,
    /// Whether a request has passed since the last bytes of a response.
    is_awaiting_response: Arc<AtomicBool>,
}

impl StoreProxy {
    /// Starts a proxy to the server at `upstream`, without a fault.
    #[must_use]
    pub fn start(upstream: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let (port, fault) =
            (listener.local_addr().expect("an address").port(), Arc::new(Mutex::new(Some(StoreFault::None))));
        let shared = fault.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let proxy_connection =
                    ProxyConnection { fault: shared.clone(), is_awaiting_response: Arc::default() };
                if proxy_connection.fault().is_none() {
                    return;
                }
                std::thread::spawn(move || proxy_connection.serve(&client, upstream));
            }
        });
        Self { port, fault }
    }

    /// Returns the proxy's port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Changes the fault, also for open connections.
    pub fn set_fault(&self, fault: StoreFault) {
        *self.fault.lock().unwrap_or_else(PoisonError::into_inner) = Some(fault);
    }
}

impl Drop for StoreProxy {
    fn drop(&mut self) {
        *self.fault.lock().unwrap_or_else(PoisonError::into_inner) = None;
        // Wake the thread that accepts connections.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

impl ProxyConnection {
    fn fault(&self) -> Option<StoreFault> {
        *self.fault.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, client: &TcpStream, upstream: u16) {
        let Ok(server) = TcpStream::connect(("127.0.0.1", upstream)) else { return };
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        std::thread::scope(|scope| {
            for (from, to, is_request) in [(client, &server, true), (&server, client, false)] {
                scope.spawn(move || {
                    let _ = self.forward(from, to, is_request);
                    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                });
            }
        });
    }

    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream, is_request: bool) -> std::io::Result<()> {
        let (mut buffer, mut next_send_at) = (vec![0; 256 << 10], Instant::now());
        loop {
            let count = from.read(&mut buffer)?;
            while self.fault() == Some(StoreFault::Stall) {
                std::thread::sleep(Duration::from_millis(10));
            }
            let is_first = self.is_awaiting_response.swap(is_request, Ordering::Relaxed) != is_request;
            match self.fault().filter(|_| count > 0) {
                Some(StoreFault::HighLatency) => {
                    if is_first {
                        next_send_at =
                            Instant::now() + if is_request { Duration::ZERO } else { HIGH_LATENCY_DELAY };
                    }
                    next_send_at += Duration::from_secs_f64(count as f64 / HIGH_LATENCY_BYTES_PER_S);
                    std::thread::sleep(next_send_at.saturating_duration_since(Instant::now()));
                }
                Some(StoreFault::Unavailable) if is_request => {
                    let body = "<Error><Code>SlowDown</Code></Error>";
                    let head = format!(
                        "HTTP/1.1 503 Slow Down\r\nConnection: close\r\nContent-Length: {}",
                        body.len()
                    );
                    return from.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
                }
                Some(StoreFault::EndlessBody(status)) if is_request => {
                    let is_read = buffer.starts_with(b"GET ") || buffer.starts_with(b"HEAD ");
                    let status = if is_read { status } else { 500 };
                    let head = "Content-Length: 1000000000000\r\nContent-Range: bytes 0-9/10\r\nETag: \"1\"";
                    from.write_all(format!("HTTP/1.1 {status} Endless\r\n{head}\r\n\r\n").as_bytes())?;
                    while self.fault().is_some() {
                        from.write_all(&[b' '; 1 << 16])?;
                    }
                    return Ok(());
                }
                None | Some(StoreFault::Reset) => return Ok(()),
                Some(_) => {}
            }
            to.write_all(&buffer[..count])?;
        }
    }
}
