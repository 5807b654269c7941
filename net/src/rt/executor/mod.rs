//! Starts the shards. Each shard has one thread, named `shard-N`, which runs either the [`event_loop`] or a
//! glommio executor.
//!
//! A shard runs entirely on one of these runtimes. Its code spawns tasks, sleeps and yields through the
//! functions here, which dispatch to the current thread's runtime.
//!
//! The process's main thread starts the shards once. Each shard is pinned to its own core or unpinned, as
//! [`ShardsConfig::cpus`] describes. A panic on a shard aborts the process in every build
//! profile, because a broken invariant must stop the node rather than leave a shard partly running.

use std::future::Future;
use std::sync::{OnceLock, mpsc};
use std::time::Duration;
use std::{io, thread};

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};

use super::panics::AbortOnPanic;
use super::{event_loop, registered, wakeup_timer};

/// Number of operations that one ring accepts per submission. Many more operations can be in flight, enough
/// for thousands of sockets.
pub const RING_DEPTH: usize = 1_024;
/// Maximum number of shards. More would not be useful. The shard count is stored in the data directory.
pub const SHARDS_MAX: usize = 256;

/// Environment variable that selects the runtime for this crate's tests.
const TEST_RUNTIME: &str = "TEST_RUNTIME";

/// The runtime that runs a shard's tasks and waits for its sockets, timers and disk I/O.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Runtime {
    /// chronik's own loop on one io_uring.
    #[default]
    Ring,
    /// The same loop on epoll, with a thread for disk I/O. Used where io_uring is forbidden.
    Epoll,
    /// glommio's executor.
    Glommio,
}

impl Runtime {
    /// All runtimes.
    pub const ALL: [Runtime; 3] = [Runtime::Ring, Runtime::Epoll, Runtime::Glommio];

    /// Returns the runtime's name in the configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Runtime::Ring => "ring",
            Runtime::Epoll => "epoll",
            Runtime::Glommio => "glommio",
        }
    }

    /// The default runtime of shards. The tests of this crate run on every runtime.
    fn default_for_shards() -> Self {
        let requested_name = if cfg!(test) { std::env::var(TEST_RUNTIME).ok() } else { None };
        let has_requested_name = |runtime: &Runtime| requested_name.as_deref() == Some(runtime.name());
        Self::ALL.into_iter().find(has_requested_name).unwrap_or_default()
    }

    /// The runtime of the calling shard.
    #[must_use]
    pub fn current() -> Self {
        match event_loop::is_on_epoll() {
            Some(false) => Runtime::Ring,
            Some(true) => Runtime::Epoll,
            None => Runtime::Glommio,
        }
    }
}

/// Configuration of the shard threads.
#[derive(Clone, Debug)]
pub struct ShardsConfig {
    /// The runtime of the shards.
    pub runtime: Runtime,
    /// Number of shards, at least one and at most [`SHARDS_MAX`].
    pub count: usize,
    /// Cores to use. Shards are pinned if there are at least as many cores as shards. If empty, shards are
    /// pinned only if there is exactly one for each core that the process may run on.
    pub cpus: Vec<usize>,
    /// Depth of each ring.
    pub ring_depth: usize,
    /// Size of the buffers that glommio registers.
    pub io_memory_bytes: usize,
    /// Time that glommio spins before it sleeps. Gives faster wake-ups on a core that no other thread needs.
    pub spin_before_park: Option<Duration>,
}

impl ShardsConfig {
    /// `count` shards with every other setting at its default.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self {
            runtime: Runtime::default_for_shards(),
            count,
            cpus: Vec::new(),
            ring_depth: RING_DEPTH,
            io_memory_bytes: registered::memory_bytes(count),
            spin_before_park: None,
        }
    }
}

/// A shard's index and CPU assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardContext {
    /// Zero-based index of this shard.
    pub shard: usize,
    /// Number of shards.
    pub shard_count: usize,
    /// The core that the shard is pinned to, if any.
    pub cpu: Option<usize>,
}

/// An error starting the shards.
#[derive(Debug, thiserror::Error)]
pub enum ShardsError {
    /// The shard count is out of range.
    #[error("invalid shard count {count}: must be between 1 and {SHARDS_MAX}")]
    Count {
        /// The requested count.
        count: usize,
    },
    /// The number of seeds (initial shard states) differs from the number of shards.
    #[error("{seeds} shard states given for {count} shards")]
    Seeds {
        /// Seeds given.
        seeds: usize,
        /// Shards to start.
        count: usize,
    },
    /// The thread of a shard cannot be started.
    #[error("cannot start the thread of shard {shard}: {source}")]
    Thread {
        /// The shard.
        shard: usize,
        /// The operating system error.
        source: io::Error,
    },
    /// The io_uring rings of a shard cannot be created.
    #[error(
        "cannot set up io_uring for shard {shard}: {reason} \
         (raise the memlock limit with `ulimit -l unlimited`, or run fewer shards)"
    )]
    Ring {
        /// The shard.
        shard: usize,
        /// The error message from the runtime.
        reason: String,
    },
}

/// The running shards.
#[derive(Debug)]
pub struct Shards {
    threads: Vec<thread::JoinHandle<()>>,
}

impl Shards {
    /// Waits until each shard's future has completed.
    pub fn join(self) {
        for thread in self.threads {
            if let Err(panic) = thread.join() {
                std::panic::resume_unwind(panic);
            }
        }
    }
}

/// The cores that this process may run on, in ascending order.
#[must_use]
pub fn available_cpus() -> Vec<usize> {
    match rustix::thread::sched_getaffinity(None) {
        Ok(set) => (0..rustix::thread::CpuSet::MAX_CPU).filter(|&cpu| set.is_set(cpu)).collect(),
        Err(_) => Vec::new(),
    }
}

/// Returns the number of cores that the process can keep busy. This is the number of cores that it may run
/// on, or fewer if its cgroup has a CPU quota.
#[must_use]
pub fn usable_cpu_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The cores that the process could run on before any shard was pinned.
static ALL_CPUS: OnceLock<Vec<usize>> = OnceLock::new();

/// Lets the calling thread run on every core. A thread that a shard starts would otherwise inherit the
/// shard's core.
pub(super) fn reset_cpu_affinity() {
    if let Some(cpus) = ALL_CPUS.get() {
        set_cpu_affinity(cpus);
    }
}

/// Restricts the calling thread to these cores. Errors are ignored, because a core that has become
/// unavailable only costs performance.
fn set_cpu_affinity(cpus: &[usize]) {
    let mut set = rustix::thread::CpuSet::new();
    cpus.iter().for_each(|cpu| set.set(*cpu));
    let _ = rustix::thread::sched_setaffinity(None, &set);
}

/// Starts the shards. Each shard receives one element of `shard_params` (its mailboxes and any other state created
/// in advance) and runs `body` to completion. No body runs until the rings of all shards have been created.
///
/// # Errors
/// If the shard count or the length of `shard_params` is invalid, a thread cannot be started, or a ring cannot be
/// created. No shard is left running in that case.
pub fn run_shards<S, F, Fut>(
    config: &ShardsConfig,
    shard_params: Vec<S>,
    body: F,
) -> Result<Shards, ShardsError>
where
    S: Send + 'static,
    F: Fn(ShardContext, S) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    if config.count == 0 || config.count > SHARDS_MAX {
        return Err(ShardsError::Count { count: config.count });
    }
    if shard_params.len() != config.count {
        return Err(ShardsError::Seeds { seeds: shard_params.len(), count: config.count });
    }
    let all = ALL_CPUS.get_or_init(available_cpus);
    let cpus = if config.cpus.is_empty() { all.clone() } else { config.cpus.clone() };
    // Under a CPU quota, the cores are shared with other containers. If every container pinned its shards,
    // they would all use the first few cores.
    let has_quota = usable_cpu_count() < available_cpus().len();
    let should_pin = match config.cpus.is_empty() {
        // With cores to spare, other nodes may run on the machine, and all would choose the first cores.
        true => config.count == cpus.len() && !has_quota,
        false => config.count <= cpus.len(),
    };
    let mut threads = Vec::with_capacity(config.count);
    let mut start_senders = Vec::with_capacity(config.count);
    let (ready, ready_receiver) = mpsc::channel();
    for (shard, params) in shard_params.into_iter().enumerate() {
        let cpu = should_pin.then(|| cpus[shard]);
        let context = ShardContext { shard, shard_count: config.count, cpu };
        let config = config.clone();
        let body = body.clone();
        let ready = ready.clone();
        let (start, start_receiver) = mpsc::channel::<()>();
        let thread = thread::Builder::new()
            .name(format!("shard-{shard}"))
            .spawn(move || {
                run_shard(&config, context, &ready, &start_receiver, move || body(context, params))
            })
            .map_err(|source| ShardsError::Thread { shard, source })?;
        threads.push(thread);
        start_senders.push(start);
    }
    for result in ready_receiver.iter().take(config.count) {
        // An early return drops `start_senders`, which stops the shards that are ready.
        result?;
    }
    for start in start_senders {
        // Every shard that reported ready is waiting for this signal.
        let _ = start.send(());
    }
    Ok(Shards { threads })
}

/// The thread of one shard. Creates its rings, reports readiness, waits for the start signal and runs.
fn run_shard<Fut>(
    config: &ShardsConfig,
    context: ShardContext,
    ready: &mpsc::Sender<Result<(), ShardsError>>,
    start_receiver: &mpsc::Receiver<()>,
    body: impl FnOnce() -> Fut,
) where
    Fut: Future<Output = ()> + 'static,
{
    let _guard = AbortOnPanic;
    let executor = match Executor::create(config, context) {
        Ok(executor) => executor,
        Err(reason) => {
            // The starting thread keeps receiving until every shard has reported or one has failed, so a send
            // error can be ignored.
            let _ = ready.send(Err(ShardsError::Ring { shard: context.shard, reason }));
            return;
        }
    };
    let _ = ready.send(Ok(()));
    if start_receiver.recv().is_err() {
        return;
    }
    match executor {
        Executor::EventLoop(prepared) => prepared.run(body),
        Executor::Glommio(executor) => executor.run(async move {
            wakeup_timer::start();
            body().await;
        }),
    }
}

/// A shard's executor, created but not yet running.
enum Executor {
    EventLoop(event_loop::PreparedLoop),
    Glommio(LocalExecutor),
}

impl Executor {
    /// Pins the calling thread according to `context` and creates its rings.
    fn create(config: &ShardsConfig, context: ShardContext) -> Result<Self, String> {
        if config.runtime != Runtime::Glommio {
            if let Some(cpu) = context.cpu {
                set_cpu_affinity(&[cpu]);
            }
            let prepared = match config.runtime {
                Runtime::Epoll => event_loop::prepare_epoll(),
                _ => event_loop::prepare_uring(config.ring_depth),
            };
            return prepared.map(Executor::EventLoop).map_err(|error| error.to_string());
        }
        let placement = context.cpu.map_or(Placement::Unbound, Placement::Fixed);
        let mut builder = LocalExecutorBuilder::new(placement)
            .name(&format!("shard-{}", context.shard))
            .ring_depth(config.ring_depth)
            .io_memory(config.io_memory_bytes)
            // By default, glommio pins its blocking thread to the shard's own core.
            .blocking_thread_pool_placement(PoolPlacement::Unbound(1));
        if let Some(spin) = config.spin_before_park {
            builder = builder.spin_before_park(spin);
        }
        builder.make().map(Executor::Glommio).map_err(|error| error.to_string())
    }
}

/// A task handle. Dropping it cancels the task.
pub enum Task {
    #[doc(hidden)]
    EventLoop(event_loop::Task),
    #[doc(hidden)]
    Glommio(glommio::Task<()>),
}

impl std::fmt::Debug for Task {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Task")
    }
}

impl Task {
    /// Cancels the task and waits until it has been dropped.
    pub async fn cancel(self) {
        match self {
            Task::EventLoop(task) => drop(task.cancel().await),
            Task::Glommio(task) => drop(task.cancel().await),
        }
    }

    fn detach(self) {
        match self {
            Task::EventLoop(task) => task.detach(),
            Task::Glommio(task) => drop(task.detach()),
        }
    }
}

/// Runs a future to completion as a task of the calling shard. The task runs immediately until it first
/// waits, so do not hold a borrow across this call.
pub fn spawn(future: impl Future<Output = ()> + 'static) {
    spawn_task(future).detach();
}

/// Like [`spawn`], but the task is cancelled when the returned handle is dropped.
#[must_use = "dropping the task cancels it"]
pub fn spawn_task(future: impl Future<Output = ()> + 'static) -> Task {
    if event_loop::is_current() {
        Task::EventLoop(event_loop::spawn(future))
    } else {
        Task::Glommio(glommio::spawn_local(future))
    }
}

/// Completes after `duration`. On glommio, one timer per task is fine, but one per request is too expensive.
pub async fn sleep(duration: Duration) {
    if event_loop::is_current() {
        event_loop::sleep(duration).await;
    } else {
        glommio::timer::Timer::new(duration).await;
    }
}

/// Lets the executor process completed events (sockets, timers, mailboxes) before the calling task continues.
///
/// glommio's `yield_if_needed` does not do this, because it checks only the latency ring, while sockets and
/// mailboxes are on the main ring. Waiting for a timer does process these events. The timer runs in a
/// separate task. Otherwise, something else could wake the calling task, which would find the timer expired
/// although the reactor has not run.
pub async fn yield_now() {
    if event_loop::is_current() {
        futures_lite::future::yield_now().await;
    } else {
        glommio::spawn_local(until_reactor_has_run()).await;
    }
}

/// Waits for a very short glommio timer. The timer must be pending at its first poll, but expired by the time
/// the reactor runs, so that the reactor does not park. If the thread is so slow that the timer has already
/// expired at its first poll, retries with a longer timer.
async fn until_reactor_has_run() {
    let (mut timer_delay, mut has_waited) = (Duration::from_micros(10), false);
    while !has_waited {
        let mut timer = std::pin::pin!(glommio::timer::Timer::new(timer_delay));
        std::future::poll_fn(|context| {
            let polled = timer.as_mut().poll(context);
            has_waited |= polled.is_pending();
            polled
        })
        .await;
        timer_delay *= 2;
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::rt_executor::*;
