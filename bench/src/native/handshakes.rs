//! Handshakes mode: each task repeatedly connects, requests the topic's metadata and disconnects. Each of the
//! `--clients` is a thread with an event loop that serves its share of the tasks.
//!
//! The Metadata request is part of the measurement for two reasons. The client finishes a TLS handshake
//! before the broker does, and the broker's session tickets arrive with the first response.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::{Context, Result, ensure};
use chronik_net::codec::{ApiKey, MetadataRequest};

use super::channel::{Channel, CompletedRequest};
use super::cluster::{bootstrap_addresses, decode_metadata, metadata_request, response_timeout_ns};
use super::metadata::check_metadata_response;
use super::poller::Poller;
use super::{METADATA_VERSION, SLEEP_NS_MAX};
use crate::cli::Options;
use crate::client::print_log;
use crate::produce::{Outcome, client_task_count};
use crate::run::{Event, Run, spawn};
use crate::schedule::{Pacing, Window};
use crate::stats::{Part, Recorder};

/// The tasks of one thread, with one channel each.
struct Tasks {
    run: Arc<Run>,
    poller: Poller,
    channels: Vec<Channel<()>>,
    /// Intended start time of each connection in progress.
    intended_ns: Vec<u64>,
    idle_channels: VecDeque<usize>,
    topic: String,
    request: MetadataRequest,
    errors: BTreeSet<String>,
}

/// Starts the threads. Each thread sends `Event::Done` when it finishes.
pub fn start(options: &Options, run: &Arc<Run>) -> Result<Vec<JoinHandle<Outcome>>> {
    let client_tasks: Vec<_> =
        (0..options.clients).map(|client| Tasks::new(options, run, client)).collect::<Result<_>>()?;
    let window = run.begin();
    let spawn_client = |(client, mut tasks): (u32, Tasks)| {
        let mut pacing = Pacing::new(options, window, client, options.clients);
        let run = Arc::clone(run);
        let work = move || {
            let mut recorder = run.recorder(Part::Main, window);
            let result = tasks.run_handshakes(&mut pacing, window, &mut recorder);
            recorder.finish();
            run.notify(Event::Done(result));
            Outcome { errors: tasks.errors, ..Outcome::default() }
        };
        spawn(format!("handshakes-{client}"), work)
    };
    (0..).zip(client_tasks).map(spawn_client).collect()
}

impl Tasks {
    fn new(options: &Options, run: &Arc<Run>, client: u32) -> Result<Self> {
        let addresses = bootstrap_addresses(options);
        ensure!(!addresses.is_empty(), "--bootstrap-servers is empty");
        let count = client_task_count(options, client) as usize;
        let channel = |index: usize| {
            let address = &addresses[(client as usize + index) % addresses.len()];
            // With a shared session cache, a task would sometimes find no session left to resume.
            let access = match options.resume_sessions {
                true => options.access.with_own_session_cache(),
                false => options.access.clone(),
            };
            Channel::new(index as u64, address, &access, response_timeout_ns(options))
        };
        Ok(Self {
            run: Arc::clone(run),
            poller: Poller::new().context("cannot create an epoll instance")?,
            channels: (0..count).map(channel).collect::<io::Result<_>>()?,
            intended_ns: vec![0; count],
            idle_channels: (0..count).collect(),
            topic: options.topic.clone(),
            request: metadata_request(&options.topic),
            errors: BTreeSet::new(),
        })
    }

    /// Runs the event loop until the window is over and every connection has completed or failed.
    fn run_handshakes(&mut self, pacing: &mut Pacing, window: Window, recorder: &mut Recorder) -> Result<()> {
        let mut sleep_ns = 0;
        loop {
            let ready = self.poller.wait(sleep_ns).context("epoll failed")?;
            for index in ready.iter().map(|token| *token as usize).collect::<Vec<_>>() {
                self.channels[index].mark_ready();
                self.on_ready(index, recorder);
            }
            let now_ns = self.run.clock.now_ns();
            recorder.advance(now_ns);
            for index in 0..self.channels.len() {
                if self.channels[index].has_timed_out(now_ns) {
                    let error = io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a response");
                    self.fail(index, &error, recorder);
                }
            }
            let has_ended =
                pacing.is_over(now_ns) || self.run.is_stopped() || self.run.is_message_count_reached();
            if has_ended && self.idle_channels.len() == self.channels.len() {
                return Ok(());
            }
            self.start_connections(pacing, window, recorder);
            let next_ns = pacing.next_ns().filter(|_| !self.idle_channels.is_empty() && !has_ended);
            sleep_ns = next_ns
                .map_or(SLEEP_NS_MAX, |next_ns| next_ns.saturating_sub(self.run.clock.now_ns()))
                .min(SLEEP_NS_MAX);
        }
    }

    /// Starts new connections for idle tasks. A task whose last connection failed waits for the backoff
    /// first.
    fn start_connections(&mut self, pacing: &mut Pacing, window: Window, recorder: &mut Recorder) {
        let now_ns = self.run.clock.now_ns();
        while let Some(at) =
            self.idle_channels.iter().position(|index| self.channels[*index].can_connect(now_ns))
        {
            let Some(intended_ns) = pacing.take_due(now_ns) else { return };
            if !self.run.try_admit_message(window, intended_ns) {
                return;
            }
            let Some(index) = self.idle_channels.remove(at) else { return };
            self.intended_ns[index] = intended_ns;
            if let Err(error) = self.channels[index].connect(&self.poller, now_ns) {
                self.fail(index, &error, recorder);
            }
        }
    }

    /// Handles a poller event on a connection.
    fn on_ready(&mut self, index: usize, recorder: &mut Recorder) {
        match self.step(index) {
            Ok(false) => {}
            Ok(true) => {
                recorder.complete(self.run.clock.now_ns(), self.intended_ns[index], 0);
                self.channels[index].disconnect();
                self.idle_channels.push_back(index);
            }
            Err(error) => self.fail(index, &error, recorder),
        }
    }

    /// Advances a connection. Returns true once the broker has responded.
    fn step(&mut self, index: usize) -> io::Result<bool> {
        let channel = &mut self.channels[index];
        channel.handle_pending_event()?;
        if !channel.is_up() {
            return Ok(false);
        }
        if channel.in_flight_count() == 0 {
            let (request, api) = (&self.request, (ApiKey::Metadata, METADATA_VERSION));
            channel.send(api, |header| request.encode(header), |_| (), true, self.run.clock.now_ns())?;
        }
        let Some(CompletedRequest { response: Some(response), .. }) = channel.next_completed()? else {
            return Ok(false);
        };
        check_metadata_response(&decode_metadata(response)?, &self.topic).map_err(io::Error::other)?;
        Ok(true)
    }

    fn fail(&mut self, index: usize, error: &io::Error, recorder: &mut Recorder) {
        let reason = format!("{}: {error}", self.channels[index].address());
        print_log(false, &format!("native: {reason}"));
        self.errors.insert(reason);
        let now_ns = self.run.clock.now_ns();
        self.channels[index].close(now_ns);
        recorder.fail(now_ns);
        self.idle_channels.push_back(index);
    }
}
