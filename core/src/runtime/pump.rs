//! The edge of a shard: the one task that turns it, and the tasks that carry out its outputs.
//!
//! One pump a shard: it drains the mailbox and the connections' questions into the [`Shard`], turns it, and
//! hands its outputs on: answers to the asking shards, one WAL turn to the WAL task, jobs to the helper
//! threads.
//!
//! Invariants: the pump awaits only when there is nothing to do; it never awaits a send; the WAL task is
//! never cancelled, and an error of the WAL ends the process (core/docs/safety.md, rules 1 and 5;
//! core/docs/design.md, decision 7).

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use arc_swap::ArcSwap;
use chronik_net::peer::listener::MovedLink;
use chronik_net::rt::clock;
use chronik_net::rt::event::{Event as Wake, LocalQueue};
use chronik_net::rt::executor::{Task, sleep, spawn_task, yield_now};
use chronik_net::rt::helper::HelperPool;
use chronik_net::rt::mailbox::Receiver;
use chronik_net::rt::safety;
use chronik_wal::disk::Disk;
use chronik_wal::shard_wal::TurnWrite;
use chronik_wal::types::NodeId;

use super::pace::Pace;
use super::router::{Inbound, Router};
use super::wal_task;
use crate::metadata::snapshot::Snapshot;
use crate::metrics::pauses::{Cause, PAUSE_MS};
use crate::runtime::links::Peers;
use crate::shard::message::{Message, Reply, Request};
use crate::shard::report::Inquiry;
use crate::shard::{Event, Job, JobDone, JobId, Now, Outputs, Shard};

/// Messages taken in before a turn. More wait for the next one, so that a turn stays short.
const MESSAGES_PER_TURN: usize = 1024;

/// Messages taken in between two looks at the clock.
const MESSAGES_AT_A_TIME: usize = 64;

/// Where messages take longer than this to take in, the rest waits for the next turn.
const INTAKE_MS: u64 = 5;

/// Jobs that wait in the queue of the helper threads; the pump keeps the rest.
const HELPER_QUEUE: usize = 256;

/// A shard without work looks at its timers at the latest after this long.
const IDLE_WAIT_MS: u64 = 1000;

/// The load of a shard is reckoned over so long, or longer while it has nothing to do.
const LOAD_MS: u64 = 500;

/// The thread's CPU time costs a system call, and is read so often at most. A pause is much longer: its cause is told
/// as well by a reading of this age.
const CPU_READING_MS: u64 = PAUSE_MS / 4;

/// A shard that has stopped looks this often whether the connections of the others are closed.
const STOPPED_WAIT_MS: u64 = 5;

/// What comes into a shard's mailbox, from other shards and from plain threads.
#[derive(Debug)]
pub enum Mail {
    /// From a shard of this node.
    Message(Message),
    /// Several from a shard of this node, in order.
    Messages(Vec<Message>),
    /// From a helper thread.
    Done(JobId, JobDone),
    /// From the admin endpoint: asks for a report.
    Inspect(Inquiry),
    /// From the admin endpoint: asks as a connection would; sending the answer never blocks.
    Ask(Request, mpsc::Sender<Reply>),
    /// A node has dialled this one: it can be dialled now, at this address if it said so.
    Heard(NodeId, Option<Arc<str>>),
    /// A connection of another node that this shard is to serve.
    Link(Box<MovedLink>),
    /// Stop: no new connections, answer what is in flight, then write everything out.
    Stop,
}

/// What the shards of a node still have to do before the node may end.
#[derive(Clone, Debug)]
pub struct Remaining {
    /// Shards that serve as ever, or hand over what they lead.
    pub leading: Arc<AtomicUsize>,
    /// Shards whose connections are still open.
    pub serving: Arc<AtomicUsize>,
    /// Shards that have not stopped.
    pub running: Arc<AtomicUsize>,
}

/// What a pump owns beside its shard.
pub struct Pump {
    /// The shard itself. Between turns its connections may call [`Shard::renew`].
    pub shard: Rc<RefCell<Shard>>,
    /// The way to and from the other shards and this one's connections.
    pub router: Rc<Router>,
    /// The links with other nodes.
    pub peers: Rc<Peers>,
    /// Where shard 0 publishes metadata.
    pub snapshot: Arc<ArcSwap<Snapshot>>,
    /// Threads for blocking work; results come back through the mailbox.
    pub helpers: HelperPool<Mail>,
    /// The disk that jobs work on.
    pub disk: Arc<dyn Disk>,
    /// What keeps the pump running after its own shard has stopped.
    pub remaining: Remaining,
    /// Ends the process, given the evidence that the data directory is an outdated copy.
    pub on_outdated: Box<dyn Fn(&str)>,
    /// Whether WAL writes use `RWF_DSYNC` instead of a sync. glommio cannot.
    pub uses_dsync: bool,
    own_handover_told: bool,
    own_stop_told: bool,
    pace: Pace,
    /// When the load was last reckoned (monotonic ms), and the CPU time until then.
    load_from: (u64, u64),
    turns: Rc<LocalQueue<TurnWrite>>,
    waiting_jobs: VecDeque<(JobId, Job)>,
    unanswered: Option<safety::Outstanding>,
    /// When the pump is woken next, whatever happens, and the task that does it.
    alarm: Option<(u64, Task)>,
}

/// The present, of both clocks.
#[must_use]
pub fn now() -> Now {
    Now { mono_ms: clock::boottime_ms(), wall_ms: clock::wall_ms() }
}

impl Pump {
    /// A pump for `shard`. Its tasks start with [`Pump::run`].
    #[must_use]
    pub fn new(
        shard: Rc<RefCell<Shard>>,
        router: Rc<Router>,
        peers: Rc<Peers>,
        snapshot: Arc<ArcSwap<Snapshot>>,
        helpers: HelperPool<Mail>,
        disk: Arc<dyn Disk>,
        remaining: Remaining,
    ) -> Self {
        Self {
            shard,
            router,
            peers,
            snapshot,
            helpers,
            disk,
            remaining,
            on_outdated: Box::new(|_| std::process::abort()),
            uses_dsync: false,
            own_handover_told: false,
            own_stop_told: false,
            pace: Pace::default(),
            load_from: (now().mono_ms, clock::thread_cpu_ns()),
            turns: Rc::new(LocalQueue::new(1)),
            waiting_jobs: VecDeque::new(),
            unanswered: None,
            alarm: None,
        }
    }

    /// Turns the shard until it has stopped.
    pub async fn run(mut self) {
        let metrics = self.shard.borrow().metrics().clone();
        let files = self.shard.borrow().files();
        let wal = wal_task::start(self.turns.clone(), self.router.clone(), metrics, files, self.uses_dsync);
        let (mut read_at_ms, mut ran_before_ns) = (0, 0);
        loop {
            // One look at the clocks a turn, and one at its end: a system call each on some machines.
            let present = now();
            if present.mono_ms > read_at_ms + CPU_READING_MS {
                (read_at_ms, ran_before_ns) = (present.mono_ms, clock::thread_cpu_ns());
            }
            let visits_before = self.shard.borrow().driver().counters().visits;
            for taken in 1..=MESSAGES_PER_TURN {
                match self.router.next() {
                    Some(Inbound::Event(event)) => {
                        if let Event::Metadata(snapshot, _) = &event {
                            self.peers.metadata(snapshot);
                        }
                        self.shard.borrow_mut().handle(event, present);
                    }
                    Some(Inbound::Inspect(inquiry)) => self.inspect(&inquiry),
                    None => break,
                }
                if taken % MESSAGES_AT_A_TIME == 0 && now().mono_ms > present.mono_ms + INTAKE_MS {
                    break;
                }
            }
            self.router.caught_up();
            self.peers.resume();
            let more = self.shard.borrow_mut().turn(present);
            let outputs = self.shard.borrow_mut().take_outputs();
            self.carry_out(outputs);
            self.note_length(present, ran_before_ns, visits_before);
            self.reckon_load(present);
            let flushed = self.router.flush();
            if self.is_done() {
                break;
            }
            if more || self.router.has_inbound() {
                // Other tasks on this executor get their turn, and completions on the rings are taken in.
                yield_now().await;
            } else {
                self.wait(flushed).await;
            }
        }
        wal.cancel().await;
    }

    /// Counts a long turn as a pause, and adapts how much a turn does to how long this one took if it had
    /// much to do.
    fn note_length(&mut self, begun: Now, ran_before_ns: u64, visits_before: u64) {
        let took_ms = clock::boottime_ms().saturating_sub(begun.mono_ms);
        if took_ms > PAUSE_MS {
            let ran_ms = (clock::thread_cpu_ns() - ran_before_ns) / 1_000_000;
            self.shard.borrow().metrics().pauses.note(Cause::of_turn(took_ms, ran_ms), took_ms);
        }
        let visits = self.shard.borrow().driver().counters().visits - visits_before;
        let visits = usize::try_from(visits).unwrap_or(usize::MAX);
        if visits >= MESSAGES_AT_A_TIME / 2 {
            self.shard.borrow_mut().set_visits_max(self.pace.after(visits, took_ms));
        }
    }

    /// Tells the other shards how busy this one is.
    fn reckon_load(&mut self, present: Now) {
        let (from_ms, from_ns) = self.load_from;
        let took_ms = present.mono_ms.saturating_sub(from_ms);
        if took_ms >= LOAD_MS {
            let cpu_ns = clock::thread_cpu_ns();
            let permille = (cpu_ns - from_ns) / 1_000 / took_ms;
            self.shard.borrow().metrics().load_permille.set(permille.min(1_000));
            self.load_from = (present.mono_ms, cpu_ns);
        }
    }

    /// Whether this shard and all others have stopped and the connections are closed. Until then frames and
    /// questions for other shards still come by this one.
    fn is_done(&mut self) -> bool {
        if !self.shard.borrow().serves() && !std::mem::replace(&mut self.own_handover_told, true) {
            self.remaining.leading.fetch_sub(1, Ordering::AcqRel);
        }
        if !self.shard.borrow().has_stopped() || !self.waiting_jobs.is_empty() {
            return false;
        }
        if !std::mem::replace(&mut self.own_stop_told, true) {
            self.remaining.running.fetch_sub(1, Ordering::AcqRel);
        }
        let none_left = |count: &AtomicUsize| count.load(Ordering::Acquire) == 0;
        none_left(&self.remaining.serving) && none_left(&self.remaining.running)
    }

    /// Sleeps until something comes in or the next timer is due.
    async fn wait(&mut self, flushed: bool) {
        let busy = self.shard.borrow().has_work_in_flight();
        self.unanswered =
            if busy { self.unanswered.take().or_else(|| Some(safety::outstanding())) } else { None };
        let now_ms = now().mono_ms;
        let longest_ms = if self.shard.borrow().has_stopped() { STOPPED_WAIT_MS } else { IDLE_WAIT_MS };
        let latest_ms = now_ms + if flushed { longest_ms } else { 1 };
        let at_ms = self.shard.borrow().next_deadline_ms().map_or(latest_ms, |at_ms| at_ms.min(latest_ms));
        self.ring_at(at_ms.max(now_ms + 1), now_ms);
        self.router.wake().wait().await;
    }

    /// Sees to it that the pump is woken at `at_ms`, or before: an alarm that is set for an earlier time
    /// stays, since making and dropping a timer with every turn costs several system calls.
    fn ring_at(&mut self, at_ms: u64, now_ms: u64) {
        if self.alarm.as_ref().is_some_and(|(set_ms, _)| *set_ms > now_ms && *set_ms <= at_ms) {
            return;
        }
        let router = self.router.clone();
        let task = spawn_task(async move {
            sleep(Duration::from_millis(at_ms - now_ms)).await;
            router.wake().notify();
        });
        // Dropping the one before cancels it.
        self.alarm = Some((at_ms, task));
    }

    fn carry_out(&mut self, outputs: Outputs) {
        if let Some(evidence) = outputs.outdated {
            (self.on_outdated)(&evidence);
        }
        if let Some(why) = outputs.fatal {
            tracing::error!(why, "this node stops");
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
                self.router.answer(call.id, reply);
            } else {
                self.router.send(call.origin, Message::Reply { id: call.id, reply });
            }
        }
        self.peers.send(outputs.peer);
        // Tasks run in the order in which they are woken: responses leave before the WAL write is encoded.
        if let Some(turn) = outputs.turn {
            // The WAL task takes a turn before it says that the last one is durable, and only then is there
            // another.
            assert!(self.turns.push(turn).is_ok(), "one WAL turn is in flight at most");
        }
        self.waiting_jobs.extend(outputs.jobs);
        self.submit_jobs();
    }

    /// Answers the admin endpoint. Figures that only this thread can read are brought up to date first.
    fn inspect(&self, inquiry: &Inquiry) {
        let shard = self.shard.borrow();
        let metrics = shard.metrics();
        metrics.busy_us.set(clock::thread_cpu_ns() / 1_000);
        metrics.mail_out.set(self.router.posted_count());
        let safety = safety::stats();
        metrics.safety_wakes.set(safety.rescues);
        metrics.safety_late_us.set(safety.worst_tick_late_ns / 1_000);
        let mut report = shard.report(&inquiry.scope);
        (report.links, report.incoming) = self.peers.report();
        // The admin endpoint may have given up.
        let _ = inquiry.answer.send(report);
    }

    fn submit_jobs(&mut self) {
        while let Some((id, job)) = self.waiting_jobs.pop_front() {
            if self.helpers.waiting() >= HELPER_QUEUE {
                self.waiting_jobs.push_front((id, job));
                return;
            }
            let disk = self.disk.clone();
            let run = Box::new(move || Mail::Done(id, job.run(&*disk)));
            // This task alone submits, so there is room.
            assert!(self.helpers.try_submit(run).is_ok(), "the queue of the helper threads has room");
        }
    }
}

/// Takes a shard's mail in, for as long as the shard lives.
pub async fn take_mail(mut mailbox: Receiver<Mail>, router: Rc<Router>, peers: Rc<Peers>, on_stop: Rc<Wake>) {
    loop {
        while let Some(mail) = mailbox.try_recv() {
            router.room().await;
            match mail {
                Mail::Message(message) => router.take_in(message),
                Mail::Messages(messages) => messages.into_iter().for_each(|message| router.take_in(message)),
                Mail::Done(id, done) => router.receive(Inbound::Event(Event::JobDone(id, done))),
                Mail::Inspect(inquiry) => router.receive(Inbound::Inspect(inquiry)),
                Mail::Ask(request, answer) => {
                    // The admin endpoint may have given up.
                    router.ask_then(router.shard(), request, Box::new(move |reply| drop(answer.send(reply))));
                }
                Mail::Heard(node, address) => peers.heard(node, address),
                Mail::Link(link) => peers.take_in(*link),
                Mail::Stop => {
                    router.receive(Inbound::Event(Event::Stop));
                    on_stop.notify();
                }
            }
        }
        mailbox.wait().await;
    }
}
