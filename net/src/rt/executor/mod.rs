//! Starts the shards: one thread each, named `shard-N`, on the [`event_loop`] or on a glommio executor.
//!
//! A shard is wholly on one of the two. What runs on it starts tasks, sleeps and yields by the functions
//! here, which ask the thread which it is.
//!
//! Called once by the process's main thread. A shard is pinned to a core of its own when there are cores
//! enough and no CPU quota, and free to move otherwise. A panic on a shard ends the process, in every build profile: a broken
//! invariant must stop the node, never leave a shard half alive.

use std::future::Future;
use std::io;
use std::sync::{OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};

use super::panics::AbortOnPanic;
use super::{event_loop, registered, safety};

/// Operations that one ring takes at once. More can wait for their end: enough for thousands of sockets.
pub const RING_DEPTH: usize = 1_024;
/// More shards than this have no use, and their number is written in the data directory.
pub const SHARDS_MAX: usize = 256;

/// Names the runtime that the tests of this crate use.
const TEST_RUNTIME: &str = "TEST_RUNTIME";

/// What runs the tasks of a shard and waits for its sockets, timers and disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Runtime {
    /// chronik's own loop on one io_uring.
    #[default]
    Ring,
    /// The same loop on epoll, with a thread for the disk: for where io_uring is forbidden.
    Epoll,
    /// glommio's executor.
    Glommio,
}

impl Runtime {
    /// All there are.
    pub const ALL: [Runtime; 3] = [Runtime::Ring, Runtime::Epoll, Runtime::Glommio];

    /// Its name in the configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Runtime::Ring => "ring",
            Runtime::Epoll => "epoll",
            Runtime::Glommio => "glommio",
        }
    }

    /// The default runtime of shards. The tests of this crate run on every runtime.
    fn usual() -> Self {
        let wanted = if cfg!(test) { std::env::var(TEST_RUNTIME).ok() } else { None };
        let same = |runtime: &Runtime| wanted.as_deref() == Some(runtime.name());
        Self::ALL.into_iter().find(same).unwrap_or_default()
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

/// How the shards are run.
#[derive(Clone, Debug)]
pub struct ShardsConfig {
    /// What they run on.
    pub runtime: Runtime,
    /// Number of shards, at least one and at most [`SHARDS_MAX`].
    pub count: usize,
    /// Cores to use; empty means those the process may run on. Shards are pinned when there are as many of
    /// them.
    pub cpus: Vec<usize>,
    /// Depth of each ring.
    pub ring_depth: usize,
    /// Size of the buffers that glommio registers.
    pub io_memory_bytes: usize,
    /// Have glommio spin this long before it sleeps: a faster wake-up for a core that no other thread needs.
    pub spin_before_park: Option<Duration>,
}

impl ShardsConfig {
    /// `count` shards with every other setting at its default.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self {
            runtime: Runtime::usual(),
            count,
            cpus: Vec::new(),
            ring_depth: RING_DEPTH,
            io_memory_bytes: registered::memory_bytes(count),
            spin_before_park: None,
        }
    }
}

/// What a shard knows of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardContext {
    /// This shard, counted from zero.
    pub shard: usize,
    /// Number of shards.
    pub shard_count: usize,
    /// The core it is pinned to, if it is.
    pub cpu: Option<usize>,
}

/// Why the shards cannot run.
#[derive(Debug, thiserror::Error)]
pub enum ShardsError {
    /// The configuration asks for something that cannot be.
    #[error("{count} shards asked for: give between 1 and {SHARDS_MAX}")]
    Count {
        /// What was asked for.
        count: usize,
    },
    /// The number of seeds is not the number of shards.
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
        /// What the system said.
        source: io::Error,
    },
    /// The rings of a shard cannot be made.
    #[error(
        "cannot set up io_uring for shard {shard}: {reason} \
         (raise the memlock limit with `ulimit -l unlimited`, or run fewer shards)"
    )]
    Ring {
        /// The shard.
        shard: usize,
        /// What glommio said.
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

/// The number of cores that the process can keep busy: those it may run on, or fewer by its cgroup's CPU quota.
#[must_use]
pub fn usable_cpu_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The cores of the process, as they were before a shard was pinned.
static ALL_CPUS: OnceLock<Vec<usize>> = OnceLock::new();

/// Lets the calling thread run on every core: one that a shard starts is otherwise kept on the shard's own.
pub(super) fn run_anywhere() {
    if let Some(cpus) = ALL_CPUS.get() {
        keep_on(cpus);
    }
}

/// Keeps the calling thread on these cores. One that was taken away since it was counted costs speed, nothing
/// else.
fn keep_on(cpus: &[usize]) {
    let mut set = rustix::thread::CpuSet::new();
    cpus.iter().for_each(|cpu| set.set(*cpu));
    let _ = rustix::thread::sched_setaffinity(None, &set);
}

/// Starts the shards. Each gets its own of `seeds` (its mailboxes and whatever else is made before the start)
/// and runs `body` to completion. No body runs before the rings of all shards have been made.
///
/// # Errors
/// When the numbers do not fit, a thread cannot be started, or a ring cannot be made; then no shard is left
/// running.
pub fn run_shards<S, F, Fut>(config: &ShardsConfig, seeds: Vec<S>, body: F) -> Result<Shards, ShardsError>
where
    S: Send + 'static,
    F: Fn(ShardContext, S) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    if config.count == 0 || config.count > SHARDS_MAX {
        return Err(ShardsError::Count { count: config.count });
    }
    if seeds.len() != config.count {
        return Err(ShardsError::Seeds { seeds: seeds.len(), count: config.count });
    }
    let all = ALL_CPUS.get_or_init(available_cpus);
    let cpus = if config.cpus.is_empty() { all.clone() } else { config.cpus.clone() };
    // Under a CPU quota the cores are shared with other containers, which would all pin to the first ones.
    let has_quota = config.cpus.is_empty() && usable_cpu_count() < available_cpus().len();
    let pinned = config.count <= cpus.len() && !has_quota;
    let mut threads = Vec::with_capacity(config.count);
    let mut starts = Vec::with_capacity(config.count);
    let (ready, all_ready) = mpsc::channel();
    for (shard, seed) in seeds.into_iter().enumerate() {
        let cpu = pinned.then(|| cpus[shard]);
        let context = ShardContext { shard, shard_count: config.count, cpu };
        let config = config.clone();
        let body = body.clone();
        let ready = ready.clone();
        let (start, started) = mpsc::channel::<()>();
        let thread = thread::Builder::new()
            .name(format!("shard-{shard}"))
            .spawn(move || run_shard(&config, context, &ready, &started, move || body(context, seed)))
            .map_err(|source| ShardsError::Thread { shard, source })?;
        threads.push(thread);
        starts.push(start);
    }
    for result in all_ready.iter().take(config.count) {
        // Leaving drops `starts`, which ends the shards that are ready.
        result?;
    }
    for start in starts {
        // A shard that said it was ready waits for this.
        let _ = start.send(());
    }
    Ok(Shards { threads })
}

/// The thread of one shard: makes its rings, says so, waits for the start, runs.
fn run_shard<Fut>(
    config: &ShardsConfig,
    context: ShardContext,
    ready: &mpsc::Sender<Result<(), ShardsError>>,
    started: &mpsc::Receiver<()>,
    body: impl FnOnce() -> Fut,
) where
    Fut: Future<Output = ()> + 'static,
{
    let _guard = AbortOnPanic;
    let executor = match Executor::make(config, context) {
        Ok(executor) => executor,
        Err(reason) => {
            // The thread that starts the shards listens until each has reported or one has failed.
            let _ = ready.send(Err(ShardsError::Ring { shard: context.shard, reason }));
            return;
        }
    };
    let _ = ready.send(Ok(()));
    if started.recv().is_err() {
        return;
    }
    match executor {
        Executor::EventLoop(prepared) => prepared.run(body),
        Executor::Glommio(executor) => executor.run(async move {
            safety::start();
            body().await;
        }),
    }
}

/// What is to run a shard, before it does.
enum Executor {
    EventLoop(event_loop::Prepared),
    Glommio(LocalExecutor),
}

impl Executor {
    /// Pins the calling thread as `context` says and makes its rings.
    fn make(config: &ShardsConfig, context: ShardContext) -> Result<Self, String> {
        if config.runtime != Runtime::Glommio {
            if let Some(cpu) = context.cpu {
                keep_on(&[cpu]);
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
            // glommio's default places its blocking thread on the very core of the shard.
            .blocking_thread_pool_placement(PoolPlacement::Unbound(1));
        if let Some(spin) = config.spin_before_park {
            builder = builder.spin_before_park(spin);
        }
        builder.make().map(Executor::Glommio).map_err(|error| error.to_string())
    }
}

/// A task that can be ended before its time: dropping this cancels it.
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
    /// Ends the task and waits until it is gone.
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

/// Runs a future as a task of the calling shard, to its end. It runs at once up to its first wait: hold no
/// borrow.
pub fn spawn(future: impl Future<Output = ()> + 'static) {
    spawn_task(future).detach();
}

/// As [`spawn`], until the task that is given is dropped.
#[must_use = "dropping the task cancels it"]
pub fn spawn_task(future: impl Future<Output = ()> + 'static) -> Task {
    if event_loop::is_current() {
        Task::EventLoop(event_loop::spawn(future))
    } else {
        Task::Glommio(glommio::spawn_local(future))
    }
}

/// Completes after `pause`. One such timer a task is fine; one a request is not, where glommio makes it.
pub async fn sleep(pause: Duration) {
    if event_loop::is_current() {
        event_loop::sleep(pause).await;
    } else {
        glommio::timer::Timer::new(pause).await;
    }
}

/// Lets the executor take what has completed (sockets, timers, mailboxes) before the calling task goes on.
///
/// For glommio `yield_if_needed` does not: it looks at the latency ring only, while sockets and mailboxes are on
/// the main ring. A timer does, in a task of its own: the calling one may be woken by others, and would find the
/// time over without the reactor having been entered.
pub async fn yield_now() {
    if event_loop::is_current() {
        futures_lite::future::yield_now().await;
    } else {
        glommio::spawn_local(until_reactor_has_looked()).await;
    }
}

/// Waits for a timer of glommio that is still ahead at its first poll, and past when the reactor looks, which hence
/// does not park. Where the thread is so slow that it is past at its first poll too, a longer one follows.
async fn until_reactor_has_looked() {
    let (mut ahead, mut has_waited) = (Duration::from_micros(10), false);
    while !has_waited {
        let mut timer = std::pin::pin!(glommio::timer::Timer::new(ahead));
        std::future::poll_fn(|context| {
            let polled = timer.as_mut().poll(context);
            has_waited |= polled.is_pending();
            polled
        })
        .await;
        ahead *= 2;
    }
}

#[cfg(test)]
mod tests;
