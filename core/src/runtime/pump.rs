//! The pump: the single task that drives a shard, and the tasks that execute its outputs.
//!
//! There is one pump per shard. It drains the mailbox and the connections' requests into the [`Shard`], runs
//! one step, and dispatches the outputs: replies to the requesting shards, one WAL write to the WAL task, jobs to
//! the helper threads, and requests to the object store.
//!
//! Invariants: the pump awaits only when there is nothing to do; it never awaits a send; the WAL task is
//! never cancelled, and a permanent WAL error ends the process (core/docs/safety.md, rules 1 and 5;
//! core/docs/design.md, decision 7).

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use arc_swap::ArcSwap;
use chronik_core_web::relay::RelayCall;
use chronik_net::peer::listener::MovedLink;
use chronik_net::rt::event::{Event as Wake, LocalQueue};
use chronik_net::rt::executor::{Task, sleep, spawn_task, yield_now};
use chronik_net::rt::helper::HelperPool;
use chronik_net::rt::mailbox::{Full, Receiver, Sender};
use chronik_net::rt::{clock, wakeup_timer};
use chronik_wal::disk::Disk;
use chronik_wal::tiered::{StoreError, StoreResponse};
use chronik_wal::types::NodeId;
use chronik_wal_remote::Store;
use chronik_wal_scheduler::SharedLoad;

use super::helpers::JobQueues;
use super::router::{Inbound, Router};
use super::shared_wal::ShardSide;
use super::step_budget::StepBudget;
use super::wal_task::{QueuedWrite, WalTask};
use crate::metadata::snapshot::Snapshot;
use crate::metrics::pauses::{Cause, PAUSE_MS};
use crate::runtime::peers::{NodeProbe, Peers};
use crate::shard::message::{Message, Reply, Request};
use crate::shard::report::ReportRequest;
use crate::shard::{Event, JobDone, JobId, Now, Outputs, Shard};

/// Maximum number of messages handled before a step. The rest wait for the next step, which keeps steps
/// short.
const MESSAGES_PER_STEP: usize = 1024;

/// Number of messages handled between two clock reads.
const MESSAGES_PER_CLOCK_READ: usize = 64;

/// Time limit for handling messages before a step. The remaining messages wait for the next step.
const INBOX_TIME_LIMIT_MS: u64 = 5;

/// Maximum time an idle shard sleeps before it checks its timers.
const IDLE_WAIT_MS: u64 = 1000;

/// A wake-up timer that would fire more than this much too early is replaced. A shard with steady traffic then never wakes for it.
const EARLY_WAKE_MS_MAX: u64 = 50;

/// Interval over which a shard's load is measured. The interval is longer while the shard is idle.
const LOAD_INTERVAL_MS: u64 = 500;

/// The thread's CPU time is read again once it has been awake for this long, because each read is a system call. A pause
/// lasts much longer, so the last reading is still accurate enough to determine its cause.
const CPU_TIME_READ_INTERVAL_MS: u64 = PAUSE_MS / 4;

/// Interval at which a stopped shard checks whether the other shards' connections are closed.
const STOPPED_WAIT_MS: u64 = 5;

/// An item in a shard's mailbox, sent by another shard or by a non-shard thread.
#[derive(Debug)]
pub enum MailboxItem {
    /// A message from a shard of this node.
    Message(Message),
    /// Several messages from a shard of this node, in order.
    Messages(Vec<Message>),
    /// The result of a job, from a helper thread.
    Done(JobId, JobDone),
    /// The result of a request to the object store, from one of its threads.
    StoreDone(JobId, Result<StoreResponse, StoreError>),
    /// A request from the admin endpoint for a shard report.
    Inspect(ReportRequest),
    /// A request from the admin endpoint, handled like one from a connection. Sending the reply never blocks.
    Request(Request, mpsc::Sender<Reply>),
    /// A Kafka request from the console.
    Relay(Box<RelayCall>),
    /// A node has connected to this one, so it is reachable now. Carries the node's address if it sent one.
    Heard(NodeId, Option<Arc<str>>),
    /// An incoming peer connection that this shard must serve.
    MovedPeerConnection(Box<MovedLink>),
    /// Shut down: accept no new connections, complete the requests in flight, then flush everything to disk.
    Stop,
}

/// Shutdown progress of a node's shards. The node may exit only when all shards have finished.
#[derive(Clone, Debug)]
pub struct ShutdownProgress {
    /// Shards that are serving normally or still transferring their leaderships.
    pub leading: Arc<AtomicUsize>,
    /// Shards whose connections are still open.
    pub serving: Arc<AtomicUsize>,
    /// Shards that have not stopped.
    pub running: Arc<AtomicUsize>,
}

/// The driver of one shard, with the resources it needs to execute the shard's outputs.
pub struct Pump {
    /// The shard itself. Between steps its connections may call [`Shard::try_fast_heartbeat`].
    pub shard: Rc<RefCell<Shard>>,
    /// Routes messages to and from the other shards and this shard's connections.
    pub router: Rc<Router>,
    /// The peer connections to other nodes.
    pub peers: Rc<Peers>,
    /// The metadata snapshot that shard 0 publishes.
    pub snapshot: Arc<ArcSwap<Snapshot>>,
    /// Threads for the blocking work of requests; results come back through the mailbox.
    pub helpers: HelperPool<MailboxItem>,
    /// The disk that jobs work on.
    pub disk: Arc<dyn Disk>,
    /// Shutdown progress of all shards, which keeps the pump running after its own shard has stopped.
    pub remaining: ShutdownProgress,
    /// Callback that terminates the process when the data directory turns out to be an outdated copy. Its
    /// argument describes the evidence.
    pub on_outdated: Box<dyn Fn(&str)>,
    /// Whether WAL writes use `RWF_DSYNC` instead of a sync. glommio does not support this.
    pub uses_dsync: bool,
    /// The schema registry, which checks schema ids.
    pub registry: Arc<chronik_core_registry::Registry>,
    /// The object store, and the shard's own mailbox for the results.
    pub store: Option<(Arc<Store>, Sender<MailboxItem>)>,
    is_leadership_transfer_counted: bool,
    is_stop_counted: bool,
    step_budget: StepBudget,
    /// Time of the last load measurement (monotonic ms), and the thread's CPU time at that point.
    last_load_sample: (u64, u64),
    wal_writes: Rc<LocalQueue<QueuedWrite>>,
    pub(crate) shared_wal: Option<ShardSide>,
    pub(crate) queues: JobQueues,
    /// The shard's counters for the I/O scheduler.
    pub(crate) load: SharedLoad,
    outstanding_io_guard: Option<wakeup_timer::Outstanding>,
    /// Time of the pump's next unconditional wake-up, and the timer task that triggers it.
    wake_timer: Option<(u64, Task)>,
}

/// Returns the current monotonic and wall-clock time.
#[must_use]
pub fn now() -> Now {
    Now { mono_ms: clock::boottime_ms(), wall_ms: clock::wall_ms() }
}

impl Pump {
    /// Creates a pump for `shard`. [`Pump::run`] starts its tasks.
    #[must_use]
    pub fn new(
        shard: Rc<RefCell<Shard>>,
        router: Rc<Router>,
        peers: Rc<Peers>,
        snapshot: Arc<ArcSwap<Snapshot>>,
        helpers: HelperPool<MailboxItem>,
        disk: Arc<dyn Disk>,
        shutdown_progress: ShutdownProgress,
    ) -> Self {
        Self {
            shard,
            router,
            peers,
            snapshot,
            helpers,
            disk,
            remaining: shutdown_progress,
            on_outdated: Box::new(|_| std::process::abort()),
            uses_dsync: false,
            store: None,
            registry: Arc::default(),
            is_leadership_transfer_counted: false,
            is_stop_counted: false,
            step_budget: StepBudget::default(),
            last_load_sample: (now().mono_ms, clock::thread_cpu_ns()),
            wal_writes: Rc::new(LocalQueue::new(1)),
            shared_wal: None,
            queues: JobQueues::default(),
            load: SharedLoad::default(),
            outstanding_io_guard: None,
            wake_timer: None,
        }
    }

    /// Runs steps until the shard has stopped.
    pub async fn run(mut self) {
        let metrics = self.shard.borrow().metrics().clone();
        let files = self.shard.borrow().files();
        let wal = WalTask {
            wal_writes: self.wal_writes.clone(),
            router: self.router.clone(),
            metrics,
            load: self.load.clone(),
            files,
            shared_wal: self.shared_wal.take(),
        };
        let wal = wal.start(self.uses_dsync);
        let (mut cpu_read_at_ms, mut cpu_before_ns) = (0, 0);
        loop {
            // Read the clocks once at the start of a step and once at its end: on some machines each read is
            // a system call.
            let step_start = now();
            let awake_ms = step_start.mono_ms.saturating_sub(clock::shard_slept_ms());
            if awake_ms > cpu_read_at_ms + CPU_TIME_READ_INTERVAL_MS {
                (cpu_read_at_ms, cpu_before_ns) = (awake_ms, clock::thread_cpu_ns());
            }
            let visits_before = self.shard.borrow().driver().counters().visits;
            let handled = self.handle_inbox(step_start);
            self.router.notify_if_not_full();
            self.peers.resume();
            self.peers.update_directory_check(step_start.mono_ms);
            self.peers.report_congestion(&mut self.shard.borrow_mut(), step_start.mono_ms);
            let has_more_work = self.shard.borrow_mut().step(step_start);
            self.shard.borrow_mut().report_inbox(handled, self.router.inbox_len());
            let outputs = self.shard.borrow_mut().take_outputs();
            self.execute(outputs);
            self.record_step_duration(step_start, cpu_before_ns, visits_before);
            self.measure_load(step_start);
            let flushed = self.router.flush();
            if self.update_shutdown_progress() {
                break;
            }
            if has_more_work || self.router.has_inbound() {
                // Let other tasks on this executor run, and let io_uring completions be processed.
                yield_now().await;
            } else {
                self.wait(flushed).await;
            }
        }
        wal.cancel().await;
    }

    /// Handles the items for one step. Returns how many it took from the queue.
    fn handle_inbox(&self, step_start: Now) -> usize {
        std::iter::from_fn(|| self.router.pop_urgent()).for_each(|inbound| self.handle(inbound, step_start));
        let (mut handled, mut since_clock_read) = (0, 0);
        while handled < MESSAGES_PER_STEP
            && let Some(inbound) = self.router.pop_inbound()
        {
            handled += 1;
            since_clock_read += inbound.message_count();
            self.handle(inbound, step_start);
            if since_clock_read >= MESSAGES_PER_CLOCK_READ {
                if now().mono_ms > step_start.mono_ms + INBOX_TIME_LIMIT_MS {
                    break;
                }
                since_clock_read = 0;
            }
        }
        handled
    }

    fn handle(&self, inbound: Inbound, step_start: Now) {
        match inbound {
            Inbound::Event(event) => {
                if let Event::Metadata(snapshot, _) = &event {
                    self.peers.apply_metadata(snapshot);
                }
                self.shard.borrow_mut().handle(event, step_start);
            }
            Inbound::Inspect(inspect_request) => self.inspect(&inspect_request),
        }
    }

    /// Records a long step as a pause. If the step visited many Raft groups, also adapts the visit limit to
    /// the step's duration.
    fn record_step_duration(&mut self, started_at: Now, cpu_before_ns: u64, visits_before: u64) {
        let took_ms = clock::boottime_ms().saturating_sub(started_at.mono_ms);
        if took_ms > PAUSE_MS {
            let cpu_ms = (clock::thread_cpu_ns() - cpu_before_ns) / 1_000_000;
            self.shard.borrow().metrics().pauses.record(Cause::of_step(took_ms, cpu_ms), took_ms);
        }
        let visits = self.shard.borrow().driver().counters().visits - visits_before;
        let visits = usize::try_from(visits).unwrap_or(usize::MAX);
        if visits >= MESSAGES_PER_CLOCK_READ / 2 {
            self.shard.borrow_mut().set_visits_max(self.step_budget.adjust(visits, took_ms));
        }
    }

    /// Measures this shard's load and publishes it for the other shards.
    fn measure_load(&mut self, step_start: Now) {
        let (from_ms, from_ns) = self.last_load_sample;
        let took_ms = step_start.mono_ms.saturating_sub(from_ms);
        if took_ms >= LOAD_INTERVAL_MS {
            let cpu_ns = clock::thread_cpu_ns();
            let permille = (cpu_ns - from_ns) / 1_000 / took_ms;
            self.shard.borrow().metrics().load_permille.set(permille.min(1_000));
            self.last_load_sample = (step_start.mono_ms, cpu_ns);
        }
    }

    /// Returns whether all shards have stopped and their connections are closed. Until then, frames and
    /// requests for other shards still pass through this one.
    fn update_shutdown_progress(&mut self) -> bool {
        if !self.shard.borrow().is_serving()
            && !std::mem::replace(&mut self.is_leadership_transfer_counted, true)
        {
            self.remaining.leading.fetch_sub(1, Ordering::AcqRel);
        }
        if !self.shard.borrow().has_stopped() || self.queues.has_pending_jobs() {
            return false;
        }
        if !std::mem::replace(&mut self.is_stop_counted, true) {
            self.remaining.running.fetch_sub(1, Ordering::AcqRel);
        }
        let none_left = |count: &AtomicUsize| count.load(Ordering::Acquire) == 0;
        none_left(&self.remaining.serving) && none_left(&self.remaining.running)
    }

    /// Sleeps until a message arrives or the next timer is due.
    async fn wait(&mut self, flushed: bool) {
        let busy = self.shard.borrow().has_work_in_flight();
        self.outstanding_io_guard = if busy {
            self.outstanding_io_guard.take().or_else(|| Some(wakeup_timer::outstanding()))
        } else {
            None
        };
        let now_ms = now().mono_ms;
        let longest_ms = if self.shard.borrow().has_stopped() { STOPPED_WAIT_MS } else { IDLE_WAIT_MS };
        let latest_ms = now_ms + if flushed { longest_ms } else { 1 };
        let at_ms = self.shard.borrow().next_deadline_ms().map_or(latest_ms, |at_ms| at_ms.min(latest_ms));
        self.wake_at(at_ms.max(now_ms + 1), now_ms);
        self.router.wake().wait().await;
    }

    /// Ensures that the pump is woken at or before `at_ms`. A timer that is set for a slightly earlier time is kept,
    /// because creating and dropping a timer in every step costs several system calls.
    fn wake_at(&mut self, at_ms: u64, now_ms: u64) {
        let suitable_ms = at_ms.saturating_sub(EARLY_WAKE_MS_MAX).max(now_ms + 1)..=at_ms;
        if self.wake_timer.as_ref().is_some_and(|(timer_at_ms, _)| suitable_ms.contains(timer_at_ms)) {
            return;
        }
        let router = self.router.clone();
        let task = spawn_task(async move {
            sleep(Duration::from_millis(at_ms - now_ms)).await;
            router.wake().notify();
        });
        // Dropping the previous timer task cancels it.
        self.wake_timer = Some((at_ms, task));
    }

    fn execute(&mut self, outputs: Outputs) {
        if let Some(evidence) = outputs.outdated {
            (self.on_outdated)(&evidence);
        }
        if let Some(reason) = outputs.fatal {
            tracing::error!(why = reason, "this node stops");
            std::process::abort();
        }
        if let Some((snapshot, changes)) = outputs.publish {
            self.snapshot.store(snapshot.clone());
            for shard in self.router.shards() {
                let event = Event::Metadata(snapshot.clone(), changes.clone());
                self.router.send(shard, Message::Event(event));
            }
        }
        for (shard, event) in outputs.messages {
            self.router.send(shard, Message::Event(event));
        }
        for (call, reply) in outputs.replies {
            if call.id == 0 {
                continue;
            }
            if call.origin == self.router.shard() {
                self.router.deliver_reply(call.id, reply);
            } else {
                self.router.send(call.origin, Message::Reply { id: call.id, reply });
            }
        }
        self.peers.send(outputs.peer);
        // Tasks run in the order in which they are woken, so the responses above are sent before the WAL
        // write is encoded.
        if let Some(wal_write) = outputs.turn {
            // The queue is empty, because the shard starts a WAL write only after the previous write is
            // durable. By then the WAL task has dequeued the previous write.
            let may_share = self.shard.borrow().may_share_wal_writes();
            assert!(
                self.wal_writes.push((wal_write, may_share)).is_ok(),
                "at most one WAL write is in flight"
            );
        }
        for check in outputs.schema_checks {
            if let Some(failure) = self.registry.check(self.router.shard(), check) {
                self.router.push_inbound(Inbound::Event(failure));
            }
        }
        for (id, request) in outputs.store {
            let (store, mailbox) =
                self.store.as_ref().expect("a shard without an object store sends no requests to it");
            self.snapshot.load().cluster_id.iter().for_each(|cluster| store.set_cluster(cluster));
            let mailbox = mailbox.clone();
            let deliver = move |item| mailbox.try_send(item).err().map(|Full(item)| item);
            store.submit(request, move |result| MailboxItem::StoreDone(id, result), deliver);
        }
        let shard = self.shard.borrow();
        // A full backlog lifts every limit.
        let backlog_percent =
            if shard.io_config().schedules_background_io { shard.backlog_percent() } else { 100 };
        self.load.set_pressure(backlog_percent, shard.is_spacing_wal_writes());
        self.queues.submit(outputs.jobs, &self.disk, &self.helpers);
    }

    /// Sends a shard report to the admin endpoint, after updating the metrics that only this thread can read.
    fn inspect(&self, inspect_request: &ReportRequest) {
        let shard = self.shard.borrow();
        let metrics = shard.metrics();
        metrics.busy_us.set(clock::thread_cpu_ns() / 1_000);
        metrics.mail_out.set(self.router.sent_batch_count());
        metrics.background_wait_us.set(self.load.waited_us());
        metrics.background_window_bytes.set(self.load.window_bytes());
        if self.router.shard().0 == 0 {
            metrics.read_cache_bytes.set(shard.files().read_cache().bytes());
            metrics.read_cache_hit_bytes.set(shard.files().read_cache().hit_bytes());
        }
        let wakeup_stats = wakeup_timer::stats();
        metrics.safety_wakes.set(wakeup_stats.rescues);
        metrics.safety_late_us.set(wakeup_stats.worst_tick_late_ns / 1_000);
        let mut report = shard.report(&inspect_request.scope);
        (report.links, report.incoming) = self.peers.report();
        self.peers.add_conditions(&mut report.totals.conditions);
        // The admin endpoint may have timed out.
        let _ = inspect_request.answer.send(report);
    }
}

/// Processes a shard's mailbox for the lifetime of the shard.
pub async fn run_mailbox(
    mut mailbox: Receiver<MailboxItem>,
    router: Rc<Router>,
    peers: Rc<Peers>,
    on_stop: Rc<Wake>,
) {
    loop {
        while let Some(item) = mailbox.try_recv() {
            router.wait_for_capacity().await;
            match item {
                MailboxItem::Message(message) => router.deliver(message),
                MailboxItem::Messages(messages) => {
                    messages.into_iter().for_each(|message| router.deliver(message))
                }
                MailboxItem::Done(id, done) => router.push_inbound(Inbound::Event(Event::JobDone(id, done))),
                MailboxItem::StoreDone(id, result) => {
                    router.push_inbound(Inbound::Event(Event::StoreDone(id, result)))
                }
                MailboxItem::Inspect(inspect_request) => {
                    router.push_inbound(Inbound::Inspect(inspect_request))
                }
                MailboxItem::Request(request, reply_sender) => {
                    // The admin endpoint may have timed out.
                    router.request_with_callback(
                        router.shard(),
                        request,
                        Box::new(move |reply| drop(reply_sender.send(reply))),
                    );
                }
                MailboxItem::Relay(call) => peers.relay(*call),
                MailboxItem::Heard(node, address) => peers.on_peer_connected(node, address),
                MailboxItem::MovedPeerConnection(link) => peers.serve_moved(*link),
                MailboxItem::Stop => {
                    router.push_inbound(Inbound::Event(Event::Stop));
                    on_stop.notify();
                }
            }
        }
        mailbox.wait().await;
    }
}
