//! The protocol state of a client instance: its subscription, and when it may send its next request. Pure.
//!
//! The state belongs to the client's connection and moves with it, so shards share nothing. Kafka also forgets an
//! instance when its connection closes. A connection has one instance at a time.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use chronik_wal::compress::Compression;
use kafka_protocol::messages::PushTelemetryRequest;
use uuid::Uuid;

use super::Rejection;
use super::series::{Labels, label_value};
use crate::metadata::client_metrics::{ClientProperties, PROPERTIES, Selection, Subscriptions};

/// Number of leading [`PROPERTIES`] that are labels. The address and port change when a client reconnects.
const LABELLED_PROPERTIES: usize = 4;

/// Part of the push interval, in percent, after which the next request is accepted. The margin allows for the
/// client's clock.
const INTERVAL_PERCENT_MIN: u64 = 90;

/// The client that a push comes from. Shared by its connection and its stored series.
#[derive(Debug)]
pub struct Source {
    /// The principal and the instance id. A client can therefore replace only the series of its own user.
    pub(super) key: (String, Uuid),
    /// The labels that the broker adds to each series.
    pub(super) labels: Labels,
    /// The metrics that the client is to push.
    pub selection: Selection,
    /// The time at which the client left; `u64::MAX` until then.
    terminated_at_ms: AtomicU64,
}

impl Source {
    /// Returns the time at which the client left, if it has.
    pub(super) fn terminated_at_ms(&self) -> Option<u64> {
        Some(self.terminated_at_ms.load(Ordering::Relaxed)).filter(|left_ms| *left_ms < u64::MAX)
    }
}

/// The state of one client instance.
#[derive(Debug)]
pub(crate) struct Instance {
    /// The client and its selection.
    pub source: Arc<Source>,
    /// Identifies the selection. Every node computes the same id, so a client can push to any of them.
    pub subscription_id: i32,
    /// The subscriptions from which the selection was made.
    selected_from: Weak<Subscriptions>,
    /// The time from which any request is accepted.
    next_request_at_ms: u64,
    /// Whether a push is accepted before that. Clients send their first push after a random delay.
    may_push_early: bool,
    /// Whether the last error told the client to request its subscription again.
    may_subscribe_early: bool,
}

impl Instance {
    /// Returns the instance of a connection. Creates it if `slot` is empty, holds another instance, or holds a
    /// selection that is out of date. `describe` returns the client's principal and properties.
    pub(crate) fn get_or_create<'a>(
        slot: &'a mut Option<Box<Self>>,
        (id, subscriptions): (Uuid, &Arc<Subscriptions>),
        describe: impl FnOnce() -> (String, ClientProperties),
        now_ms: u64,
    ) -> &'a mut Self {
        let instance = match slot.take() {
            Some(existing) if existing.source.key.1 == id && existing.is_selected_from(subscriptions) => {
                existing
            }
            existing => {
                let new = Box::new(Self::new(id, subscriptions, describe()));
                match existing {
                    Some(existing)
                        if existing.source.key.1 == id
                            && existing.source.selection == new.source.selection =>
                    {
                        Box::new(Self { selected_from: new.selected_from, ..*existing })
                    }
                    existing => {
                        existing.inspect(|existing| existing.mark_terminated(now_ms));
                        new
                    }
                }
            }
        };
        slot.insert(instance)
    }

    fn new(
        id: Uuid,
        subscriptions: &Arc<Subscriptions>,
        (principal, client): (String, ClientProperties),
    ) -> Self {
        // Cutting the values also bounds the time for matching them.
        let (principal, client) = (label_value(&principal), client.map(|value| label_value(&value)));
        let selection = subscriptions.select(&client);
        let labels = PROPERTIES.into_iter().zip(client).take(LABELLED_PROPERTIES);
        let labels = labels.chain([("principal", principal.clone())]);
        let labels = labels.map(|(name, value)| (name.to_owned(), value)).collect();
        Self {
            // Builds that hash differently only make the client request its subscription again.
            subscription_id: BuildHasherDefault::<DefaultHasher>::default().hash_one((id, &selection)) as i32,
            source: Arc::new(Source {
                key: (principal, id),
                labels,
                selection,
                terminated_at_ms: u64::MAX.into(),
            }),
            selected_from: Arc::downgrade(subscriptions),
            next_request_at_ms: 0,
            may_push_early: false,
            may_subscribe_early: false,
        }
    }

    fn is_selected_from(&self, subscriptions: &Arc<Subscriptions>) -> bool {
        self.selected_from.as_ptr() == Arc::as_ptr(subscriptions)
    }

    /// Checks a GetTelemetrySubscriptions request.
    ///
    /// # Errors
    /// If it comes too early.
    pub(crate) fn subscribe(&mut self, now_ms: u64) -> Result<(), Rejection> {
        if !std::mem::take(&mut self.may_subscribe_early) && now_ms < self.next_request_at_ms {
            return Err(Rejection::TooEarly);
        }
        self.start_interval(now_ms);
        self.may_push_early = true;
        Ok(())
    }

    /// Checks a push, in Kafka's order, and returns its codec.
    ///
    /// # Errors
    /// The first check that fails.
    pub(crate) fn push(
        &mut self,
        request: &PushTelemetryRequest,
        bytes_max: usize,
        now_ms: u64,
    ) -> Result<Compression, Rejection> {
        if self.source.terminated_at_ms().is_some() {
            return Err(Rejection::InvalidRequest);
        }
        if request.terminating {
            self.mark_terminated(now_ms);
        } else if !std::mem::take(&mut self.may_push_early) && now_ms < self.next_request_at_ms {
            return Err(Rejection::TooEarly);
        }
        self.start_interval(now_ms);
        let codec = match request.subscription_id == self.subscription_id {
            true => Compression::from_code(request.compression_type.cast_unsigned())
                .ok_or(Rejection::UnknownCompression),
            false => Err(Rejection::UnknownSubscription),
        };
        self.may_subscribe_early = codec.is_err();
        let codec = codec?;
        if request.metrics.len() > bytes_max { Err(Rejection::TooLarge) } else { Ok(codec) }
    }

    /// Records that the client will push no more. Its series then expire soon.
    pub(crate) fn mark_terminated(&self, now_ms: u64) {
        self.source.terminated_at_ms.fetch_min(now_ms, Ordering::Relaxed);
    }

    fn start_interval(&mut self, now_ms: u64) {
        self.next_request_at_ms =
            now_ms + u64::from(self.source.selection.interval_ms) * INTERVAL_PERCENT_MIN / 100;
    }
}
