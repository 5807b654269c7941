//! The threads on which requests run, and the limits on their number and duration.
//!
//! Reads and writes have separate queues, so that a backlog of uploads cannot delay consumers. The callers
//! bound the number of waiting requests, by their memory budgets.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use chronik_wal::tiered::{History, StoreError, StoreRequest, StoreResponse};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::StoreSettings;
use crate::connect::{OpenError, connect};
use crate::operations::{Client, is_throttled};

const READS_MAX: usize = 64;
const WRITES_MAX: usize = 16;

/// Maximum number of requests that run at once, and so of open sockets or files.
pub const CONNECTIONS_MAX: usize = READS_MAX + WRITES_MAX;

/// Maximum number of threads for a directory's blocking file operations.
const BLOCKING_THREADS_MAX: usize = 16;

/// The time for any request, and the rate at which its bytes add to that time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const BYTES_PER_S_MIN: u64 = 256 << 10;

/// The time for a request that lists a directory. A sweep that times out keeps its progress.
const LIST_TIMEOUT: Duration = Duration::from_secs(300);

/// Time for which a failed request keeps its permit. This limits the request rate while a store rejects them.
const FAILURE_BACKOFF: Duration = Duration::from_millis(200);
/// While the store is overloaded, the pause grows with the time for which it has been, up to this limit.
const THROTTLED_BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Interval at which a result is offered again to a caller whose mailbox is full.
const DELIVERY_RETRY_INTERVAL: Duration = Duration::from_millis(1);

struct Shared {
    client: Client,
    read_permits: Semaphore,
    write_permits: Semaphore,
    /// The start of the current run of throttled requests.
    throttled_since: Mutex<Option<Instant>>,
}

/// An open store. Dropping it abandons the requests in flight.
pub struct Store {
    shared: Arc<Shared>,
    url: String,
    runtime: Option<Runtime>,
}

impl Store {
    /// Starts `threads` threads for a store. Sends no request, so it succeeds while the store is down.
    ///
    /// # Errors
    /// If the settings or the credentials are invalid.
    pub fn open(settings: &StoreSettings, threads: usize) -> Result<Self, OpenError> {
        let url = settings.url.to_string();
        let fail = |reason: String| OpenError { url: url.clone(), reason };
        let client = connect(settings).map_err(fail)?;
        let mut builder = Builder::new_multi_thread();
        builder
            .worker_threads(threads)
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_name("store")
            .enable_all();
        let runtime = builder.build().map_err(|error| fail(error.to_string()))?;
        let shared = Shared {
            client,
            read_permits: Semaphore::new(READS_MAX),
            write_permits: Semaphore::new(WRITES_MAX),
            throttled_since: Mutex::new(None),
        };
        Ok(Self { shared: Arc::new(shared), url, runtime: Some(runtime) })
    }

    /// Returns the store's URL.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Makes every later deletion fail once a restored cluster has taken this cluster over, and every upload while the
    /// store is a directory without this cluster's identity object.
    pub fn set_cluster(&self, id: &str) {
        self.shared.client.cluster_id.get_or_init(|| id.to_owned());
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("only `drop` takes the runtime")
    }

    /// Starts a request, and returns at once. A store thread passes the result through `wrap`, and calls
    /// `deliver` until that no longer gives it back.
    pub fn submit<T: Send + 'static>(
        &self,
        request: StoreRequest,
        wrap: impl FnOnce(Result<StoreResponse, StoreError>) -> T + Send + 'static,
        deliver: impl Fn(T) -> Option<T> + Send + 'static,
    ) {
        let shared = self.shared.clone();
        self.runtime().spawn(async move {
            let mut result = wrap(shared.run(request).await);
            while let Some(undelivered) = deliver(result) {
                result = undelivered;
                sleep(DELIVERY_RETRY_INTERVAL).await;
            }
        });
    }

    /// Executes a request, and blocks until it has ended.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub fn execute(&self, request: StoreRequest) -> Result<StoreResponse, StoreError> {
        self.runtime().block_on(self.shared.run(request))
    }

    /// Returns the name, relative to `directory`, and the size of every object below it. Blocks.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.runtime().block_on(self.shared.with_backoff(LIST_TIMEOUT, self.shared.client.list(directory)))
    }

    /// Returns the names of the directories in `directory`. Blocks.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub fn directories(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        self.runtime()
            .block_on(self.shared.with_backoff(REQUEST_TIMEOUT, self.shared.client.directories(directory)))
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // A thread may be stuck in a file system that does not respond.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Shared {
    async fn run(&self, request: StoreRequest) -> Result<StoreResponse, StoreError> {
        let timeout_for_bytes = |bytes: u64| REQUEST_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_S_MIN);
        let (semaphore, time_limit) = match &request {
            StoreRequest::Get(path, _) if History::requested_directory(path).is_some() => {
                (&self.write_permits, LIST_TIMEOUT)
            }
            StoreRequest::Get(_, range) => {
                (&self.read_permits, timeout_for_bytes(range.end.saturating_sub(range.start)))
            }
            StoreRequest::Head(_) => (&self.read_permits, REQUEST_TIMEOUT),
            StoreRequest::Put(_, body) => {
                (&self.write_permits, timeout_for_bytes(body.iter().map(|part| part.len() as u64).sum()))
            }
            StoreRequest::Delete(_) => (&self.write_permits, REQUEST_TIMEOUT),
            StoreRequest::Sweep(..) => (&self.write_permits, LIST_TIMEOUT),
        };
        // Clients wait for reads, so those must fail in time even while all permits are taken.
        let permit_timeout =
            if std::ptr::eq(semaphore, &self.read_permits) { REQUEST_TIMEOUT } else { LIST_TIMEOUT };
        let _permit = with_timeout(permit_timeout, async { Ok(semaphore.acquire().await) }).await?;
        self.with_backoff(time_limit, Box::pin(self.client.execute(request))).await
    }

    /// Runs a request, and delays its result if it has failed.
    async fn with_backoff<T>(
        &self,
        time_limit: Duration,
        work: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let result = with_timeout(time_limit, work).await;
        let throttled_for = {
            let mut since = self.throttled_since.lock().unwrap_or_else(PoisonError::into_inner);
            *since = result.as_ref().is_err_and(is_throttled).then(|| since.unwrap_or_else(Instant::now));
            since.map_or(Duration::ZERO, |since| since.elapsed())
        };
        if matches!(result, Err(StoreError::Failed(_))) {
            // Jitter keeps the nodes from retrying in step.
            let percent = 50 + (RandomState::new().hash_one(()) % 51) as u32;
            sleep(FAILURE_BACKOFF + throttled_for.min(THROTTLED_BACKOFF_MAX) * percent / 100).await;
        }
        result
    }
}

async fn with_timeout<T>(
    time_limit: Duration,
    work: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    let timeout_error =
        |_| StoreError::Failed(format!("no complete response within {} s", time_limit.as_secs()));
    timeout(time_limit, work).await.map_err(timeout_error)?
}
