//! Metadata mode with the native client, and connections mode.
//!
//! Each task has one connection, and the connections are spread round-robin over the bootstrap brokers. A
//! task sends its next request as soon as the previous response arrives, or on the schedule if there is a
//! rate. Each of the `--clients` is a thread with an event loop that serves its share of the tasks. All
//! connections are established before the measurement starts, and the time that this took is reported.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use chronik_net::codec::{ApiKey, ErrorCode, MetadataRequest, MetadataResponse};
use hdrhistogram::Histogram;

use super::channel::{Channel, CompletedRequest};
use super::cluster::{bootstrap_addresses, decode_metadata, metadata_request, response_timeout_ns};
use super::poller::Poller;
use super::{METADATA_VERSION, SLEEP_NS_MAX};
use crate::cli::Options;
use crate::client::print_log;
use crate::produce::{Outcome, client_task_count};
use crate::run::{Event, Run, spawn};
use crate::schedule::{Pacing, Window};
use crate::stats::{Part, Recorder, histogram};

/// Startup fails if no further connection is established for this long.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of concurrent connection attempts. More would only fill the broker's accept queue.
const CONNECTING_MAX: usize = 128;

/// Timing of the initial connection setup.
pub struct ConnectStats {
    /// Time taken to establish all connections.
    pub elapsed_ns: u64,
    /// Time taken to establish each connection.
    pub latency_us: Histogram<u64>,
}

/// The tasks of one thread, with one channel each. A request's context is its intended time.
struct Tasks {
    run: Arc<Run>,
    poller: Poller,
    channels: Vec<Channel<u64>>,
    idle_channels: RoundRobinQueue,
    topic: String,
    request: MetadataRequest,
    errors: BTreeSet<String>,
}

/// Round-robin queue of the channels that have no outstanding request. It makes all channels send equally
/// often. A channel in the queue may be disconnected.
struct RoundRobinQueue(VecDeque<usize>);

impl RoundRobinQueue {
    /// Rotates the first connected channel to the front and returns it. Skipped channels move to the back.
    fn rotate_to_connected(&mut self, is_up: impl Fn(usize) -> bool) -> Option<usize> {
        let at = self.0.iter().position(|index| is_up(*index))?;
        self.0.rotate_left(at);
        self.0.front().copied()
    }

    /// Removes the channel at the front, which is about to send a request.
    fn pop_front(&mut self) {
        self.0.pop_front();
    }

    /// Puts a channel whose request has completed at the back of the queue.
    fn requeue(&mut self, index: usize) {
        self.0.push_back(index);
    }

    fn count(&self) -> usize {
        self.0.len()
    }
}

/// Connection attempts in progress, by channel.
struct ConnectAttempts<'a> {
    started_ns: BTreeMap<usize, u64>,
    connect_stats: &'a mut ConnectStats,
    last_connected_ns: u64,
}

/// Starts the threads. Each thread sends `Event::Done` when it finishes.
pub fn start(options: &Options, run: &Arc<Run>) -> Result<(Vec<JoinHandle<Outcome>>, ConnectStats)> {
    let started_ns = run.clock.now_ns();
    let mut connect_stats = ConnectStats { elapsed_ns: 0, latency_us: histogram() };
    let all: Vec<_> = (0..options.clients)
        .map(|client| Ok((client, Tasks::connect(options, run, client, &mut connect_stats)?)))
        .collect::<Result<_>>()?;
    connect_stats.elapsed_ns = run.clock.now_ns() - started_ns;
    let window = run.begin();
    let spawn_client = |(client, mut tasks): (u32, Tasks)| {
        let mut pacing = Pacing::new(options, window, client, options.clients);
        let run = Arc::clone(run);
        let work = move || {
            let mut recorder = run.recorder(Part::Main, window);
            let result = tasks.run_requests(&mut pacing, window, &mut recorder);
            recorder.finish();
            run.notify(Event::Done(result));
            Outcome { errors: tasks.errors, ..Outcome::default() }
        };
        spawn(format!("metadata-{client}"), work)
    };
    Ok((all.into_iter().map(spawn_client).collect::<Result<_>>()?, connect_stats))
}

impl Tasks {
    /// Connects all tasks of a client.
    fn connect(
        options: &Options,
        run: &Arc<Run>,
        client: u32,
        connect_stats: &mut ConnectStats,
    ) -> Result<Self> {
        let addresses = bootstrap_addresses(options);
        if addresses.is_empty() {
            bail!("--bootstrap-servers is empty");
        }
        let count = client_task_count(options, client) as usize;
        let channel = |index: usize| {
            let address = &addresses[(client as usize + index) % addresses.len()];
            Channel::new(index as u64, address, &options.access, response_timeout_ns(options))
        };
        let mut tasks = Self {
            run: Arc::clone(run),
            poller: Poller::new().context("cannot create an epoll instance")?,
            channels: (0..count).map(channel).collect::<std::io::Result<_>>()?,
            idle_channels: RoundRobinQueue((0..count).collect()),
            topic: options.topic.clone(),
            request: metadata_request(&options.topic),
            errors: BTreeSet::new(),
        };
        let mut attempts = ConnectAttempts {
            started_ns: BTreeMap::new(),
            connect_stats,
            last_connected_ns: run.clock.now_ns(),
        };
        while !tasks.channels.iter().all(Channel::is_up) {
            let now_ns = run.clock.now_ns();
            if now_ns > attempts.last_connected_ns + START_TIMEOUT.as_nanos() as u64 {
                let reason = tasks.errors.first().map_or("no response", String::as_str);
                bail!("cannot connect all {count} task(s): {reason}");
            }
            tasks.start_connections(&mut attempts, now_ns);
            for index in tasks.wait(SLEEP_NS_MAX)? {
                tasks.on_connect_event(index, &mut attempts);
            }
        }
        tasks.errors.clear();
        Ok(tasks)
    }

    /// Starts connection attempts, up to the limit of concurrent attempts.
    fn start_connections(&mut self, attempts: &mut ConnectAttempts<'_>, now_ns: u64) {
        for index in 0..self.channels.len() {
            if attempts.started_ns.len() >= CONNECTING_MAX {
                return;
            }
            if !self.channels[index].can_connect(now_ns) {
                continue;
            }
            match self.channels[index].connect(&self.poller, now_ns) {
                Ok(()) => drop(attempts.started_ns.insert(index, now_ns)),
                Err(error) => drop(self.close_channel(index, &error, now_ns)),
            }
        }
    }

    /// Handles a poller event on a connection attempt, which may have succeeded or failed.
    fn on_connect_event(&mut self, index: usize, attempts: &mut ConnectAttempts<'_>) {
        let result = self.channels[index].handle_pending_event();
        let now_ns = self.run.clock.now_ns();
        if let Err(error) = result {
            attempts.started_ns.remove(&index);
            self.close_channel(index, &error, now_ns);
        } else if self.channels[index].is_up()
            && let Some(started_ns) = attempts.started_ns.remove(&index)
        {
            attempts.connect_stats.latency_us.saturating_record((now_ns - started_ns) / 1_000);
            attempts.last_connected_ns = now_ns;
        }
    }

    /// Runs the event loop until the window is over and every request has completed or failed.
    fn run_requests(&mut self, pacing: &mut Pacing, window: Window, recorder: &mut Recorder) -> Result<()> {
        let mut sleep_ns = 0;
        loop {
            for index in self.wait(sleep_ns)? {
                self.receive(index, recorder);
            }
            let now_ns = self.run.clock.now_ns();
            recorder.advance(now_ns);
            self.fail_timed_out(now_ns, recorder);
            let has_ended =
                pacing.is_over(now_ns) || self.run.is_stopped() || self.run.is_message_count_reached();
            if has_ended && self.idle_channels.count() == self.channels.len() {
                return Ok(());
            }
            self.reconnect(now_ns);
            self.send(pacing, window, recorder);
            let next_ns = pacing.next_ns().filter(|_| self.idle_channels.count() > 0 && !has_ended);
            sleep_ns =
                next_ns.map_or(SLEEP_NS_MAX, |next_ns| next_ns.saturating_sub(self.run.clock.now_ns()));
        }
    }

    /// Sends the next request of each idle, connected task.
    fn send(&mut self, pacing: &mut Pacing, window: Window, recorder: &mut Recorder) {
        let now_ns = self.run.clock.now_ns();
        while let Some(index) = self.idle_channels.rotate_to_connected(|index| self.channels[index].is_up()) {
            let Some(intended_ns) = pacing.take_due(now_ns) else { return };
            if !self.run.try_admit_message(window, intended_ns) {
                return;
            }
            self.idle_channels.pop_front();
            let (request, api) = (&self.request, (ApiKey::Metadata, METADATA_VERSION));
            let sent = self.channels[index].send(
                api,
                |header| request.encode(header),
                |_| intended_ns,
                true,
                now_ns,
            );
            if let Err(error) = sent {
                self.fail(index, &error, now_ns, recorder);
            }
        }
    }

    /// Processes the responses received on a channel.
    fn receive(&mut self, index: usize, recorder: &mut Recorder) {
        loop {
            let finished = self.channels[index].next_completed();
            let now_ns = self.run.clock.now_ns();
            match finished {
                Ok(None) => return,
                Ok(Some(CompletedRequest { context: intended_ns, response: reply })) => {
                    self.idle_channels.requeue(index);
                    let reply = reply.context("no response").and_then(|reply| Ok(decode_metadata(reply)?));
                    match reply.and_then(|response| check_metadata_response(&response, &self.topic)) {
                        Ok(()) => recorder.complete(now_ns, intended_ns, 0),
                        Err(error) => {
                            recorder.fail(now_ns);
                            self.errors.insert(format!("{error:#}"));
                        }
                    }
                }
                Err(error) => {
                    self.fail(index, &error, now_ns, recorder);
                    return;
                }
            }
        }
    }

    fn fail_timed_out(&mut self, now_ns: u64, recorder: &mut Recorder) {
        for index in 0..self.channels.len() {
            if self.channels[index].has_timed_out(now_ns) {
                let error =
                    std::io::Error::new(std::io::ErrorKind::TimedOut, "timed out waiting for a response");
                self.fail(index, &error, now_ns, recorder);
            }
        }
    }

    /// Closes a lost connection and counts its outstanding request as failed.
    fn fail(&mut self, index: usize, error: &std::io::Error, now_ns: u64, recorder: &mut Recorder) {
        for _intended_ns in self.close_channel(index, error, now_ns) {
            recorder.fail(now_ns);
            self.idle_channels.requeue(index);
        }
    }

    fn close_channel(&mut self, index: usize, error: &std::io::Error, now_ns: u64) -> Vec<u64> {
        let reason = format!("{}: {error}", self.channels[index].address());
        print_log(false, &format!("native: {reason}"));
        self.errors.insert(reason);
        self.channels[index].close(now_ns)
    }

    fn reconnect(&mut self, now_ns: u64) {
        for index in 0..self.channels.len() {
            if self.channels[index].can_connect(now_ns)
                && let Err(error) = self.channels[index].connect(&self.poller, now_ns)
            {
                self.close_channel(index, &error, now_ns);
            }
        }
    }

    /// Sleeps until a socket is ready. Returns the ready channels.
    fn wait(&mut self, timeout_ns: u64) -> Result<Vec<usize>> {
        let tokens = self.poller.wait(timeout_ns.min(SLEEP_NS_MAX)).context("epoll failed")?;
        let ready: Vec<usize> = tokens.iter().map(|token| *token as usize).collect();
        ready.iter().for_each(|index| self.channels[*index].mark_ready());
        Ok(ready)
    }
}

/// Checks that the response lists the topic without an error.
pub fn check_metadata_response(response: &MetadataResponse, topic: &str) -> Result<()> {
    let listing = response.topics.iter().find(|listing| listing.name.as_deref() == Some(topic));
    match listing.map(|listing| listing.error) {
        Some(ErrorCode::None) => Ok(()),
        Some(error) => bail!("the broker returned {error} for the topic {topic}"),
        None => bail!("the broker does not list the topic {topic}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the tasks that send the next `count` requests, if each response arrives before the next
    /// request.
    fn next_tasks(queue: &mut RoundRobinQueue, count: usize, is_up: impl Fn(usize) -> bool) -> Vec<usize> {
        let next_task = |_| {
            let index = queue.rotate_to_connected(&is_up)?;
            queue.pop_front();
            queue.requeue(index);
            Some(index)
        };
        (0..count).map_while(next_task).collect()
    }

    #[test]
    fn connections_send_round_robin() {
        let mut queue = RoundRobinQueue((0..4).collect());
        assert_eq!(next_tasks(&mut queue, 9, |_| true), [0, 1, 2, 3, 0, 1, 2, 3, 0]);
    }

    #[test]
    fn disconnected_channels_are_skipped_but_stay_in_the_queue() {
        let mut queue = RoundRobinQueue((0..5).collect());
        assert_eq!(next_tasks(&mut queue, 5, |index| index % 2 == 1), [1, 3, 1, 3, 1]);
        assert!(next_tasks(&mut queue, 5, |_| false).is_empty());
        let mut all = next_tasks(&mut queue, 5, |_| true);
        all.sort_unstable();
        assert_eq!(all, [0, 1, 2, 3, 4]);
    }
}
