//! Topics mode: creates `--message-count` topics with `--concurrency` concurrent requests of one topic each,
//! then deletes them the same way. A topic is counted when the broker has confirmed its creation. Use
//! `--keep-topics` to measure the cost of idle topics (CPU and memory).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_lite::future::block_on;
use rdkafka::admin::{AdminClient, AdminOptions};

use crate::cli::{Client, Options};
use crate::client::{LogContext, admin, metadata, new_topic};
use crate::run::{Event, Run, spawn};
use crate::stats::Part;
use crate::{native, topic_config};

/// Number of topics if `--message-count` is not given.
pub const TOPICS_DEFAULT: u64 = 1_000;

/// The operation applied to the topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicOperation {
    /// Create the topics.
    Create,
    /// Delete the topics.
    Delete,
}

/// Result of a step.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The topics for which the step succeeded.
    pub topics: Vec<String>,
    /// Distinct error messages.
    pub errors: Vec<String>,
}

/// Returns the names of the topics that a run creates.
pub fn names(options: &Options, run: &Run) -> Vec<String> {
    let count = options.message_count.unwrap_or(TOPICS_DEFAULT);
    (0..count).map(|number| format!("{}-{:08x}-{number}", options.topic, run.id as u32)).collect()
}

/// Begins the run and starts the step's threads. Each thread sends `Event::Done` when it finishes.
pub fn start(
    options: &Options,
    run: &Arc<Run>,
    operation: TopicOperation,
    topics: Vec<String>,
) -> Result<Vec<JoinHandle<Outcome>>> {
    let count = (u64::from(options.concurrency)).min(topics.len() as u64).max(1) as usize;
    // Connecting is not part of the measurement.
    let admins = admins(options, run, count)?;
    let topic_queue =
        Arc::new(TopicQueue { topics, next_index: AtomicU64::new(0), seen_errors: Mutex::default() });
    // The step's elapsed time ends when its last topic completes.
    run.end_at_last_record();
    let window = run.begin();
    admins
        .into_iter()
        .enumerate()
        .map(|(index, mut admin)| {
            let (options, run, topic_queue) = (options.clone(), Arc::clone(run), Arc::clone(&topic_queue));
            let body = move || {
                let mut recorder = run.recorder(Part::Main, window);
                let mut outcome = Outcome::default();
                while let Some(topic) = topic_queue.take(&run, window.end_ns) {
                    let started_ns = run.clock.now_ns();
                    let result = admin.execute(&options, operation, topic);
                    let now_ns = run.clock.now_ns();
                    match result {
                        Ok(()) => {
                            recorder.complete(now_ns, started_ns, 0);
                            outcome.topics.push(topic.clone());
                        }
                        Err(error) => {
                            recorder.fail(now_ns);
                            topic_queue.record_error(&mut outcome.errors, format!("{error:#}"));
                        }
                    }
                }
                recorder.finish();
                run.notify(Event::Done(Ok(())));
                outcome
            };
            spawn(format!("topics-{index}"), body).context("each task is a thread: use a lower --concurrency")
        })
        .collect()
}

/// The topics of a step, shared by its threads.
struct TopicQueue {
    topics: Vec<String>,
    next_index: AtomicU64,
    /// Error messages so far. The lock is not on the hot path, because only failures take it.
    seen_errors: Mutex<Vec<String>>,
}

impl TopicQueue {
    /// Returns the next topic, or `None` if none is left or the run is over.
    fn take(&self, run: &Run, end_ns: u64) -> Option<&String> {
        if run.is_stopped() || run.clock.now_ns() >= end_ns {
            return None;
        }
        self.topics.get(self.next_index.fetch_add(1, Ordering::Relaxed) as usize)
    }

    /// Adds an error message to `errors` unless some thread has already recorded it.
    fn record_error(&self, errors: &mut Vec<String>, text: String) {
        let mut seen_errors = self.seen_errors.lock().expect("no thread panics while holding the lock");
        if !seen_errors.contains(&text) && seen_errors.len() < ERRORS_MAX {
            seen_errors.push(text.clone());
            errors.push(text);
        }
    }
}

/// Maximum number of distinct errors that are shown.
const ERRORS_MAX: usize = 20;

/// The admin client of one task.
enum Admin {
    /// Shared by the tasks of a client.
    Librdkafka(Arc<AdminClient<LogContext>>),
    Native(Box<native::admin::Admin>),
}

/// Creates one connected admin client per task.
fn admins(options: &Options, run: &Run, count: usize) -> Result<Vec<Admin>> {
    if options.client == Client::Native {
        let admin =
            |index| Ok(Admin::Native(Box::new(native::admin::Admin::connect(options, run.clock, index)?)));
        return (0..count).map(admin).collect();
    }
    let clients: Vec<Arc<AdminClient<LogContext>>> =
        (0..options.clients).map(|_| Ok(Arc::new(admin(options)?))).collect::<Result<_>>()?;
    for client in &clients {
        metadata(client.inner(), options, None)?;
    }
    Ok((0..count).map(|index| Admin::Librdkafka(Arc::clone(&clients[index % clients.len()]))).collect())
}

impl Admin {
    fn execute(&mut self, options: &Options, operation: TopicOperation, topic: &str) -> Result<()> {
        match (self, operation) {
            (Admin::Native(admin), TopicOperation::Create) => admin.create(topic),
            (Admin::Native(admin), TopicOperation::Delete) => admin.delete(topic),
            (Admin::Librdkafka(admin), operation) => execute(admin, options, operation, topic),
        }
    }
}

fn execute(
    admin: &AdminClient<LogContext>,
    options: &Options,
    operation: TopicOperation,
    topic: &str,
) -> Result<()> {
    let timeout = Some(Duration::from_millis(options.request_timeout_ms.into()));
    let admin_options = AdminOptions::new().request_timeout(timeout).operation_timeout(timeout);
    let response = match operation {
        TopicOperation::Create => {
            let configs = topic_config::effective_configs(&options.topic_config);
            let new = new_topic(options, topic, &configs);
            let results = block_on(admin.create_topics([&new], &admin_options))?;
            results.into_iter().next()
        }
        TopicOperation::Delete => {
            let results = block_on(admin.delete_topics(&[topic], &admin_options))?;
            results.into_iter().next()
        }
    };
    match response.context("the broker's response does not include the topic")? {
        Ok(_) => Ok(()),
        Err((_, code)) => Err(anyhow::anyhow!("{code}")),
    }
}
