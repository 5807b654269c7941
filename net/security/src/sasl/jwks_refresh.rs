//! Refreshes the identity provider's keys: the schedule, and the thread that follows it.
//!
//! Each node uses one ordinary thread for this, because fetching a URL blocks. Only that thread writes
//! [`Shared::key_set`]. After any failure, the last valid set stays in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;

use super::bearer::SettingsError;
use super::fetch::{JwksSource, ReadError};
use super::jwks::{KeySet, KeySetError};

/// Minimum interval between refreshes triggered by tokens with unknown keys, which limits the load that
/// clients can put on the provider.
const EARLY_REFRESH_INTERVAL_MS: u64 = 10_000;

/// Retry interval after a failed refresh.
const RETRY_INTERVAL_MS: u64 = 60_000;

/// State shared between the refresh thread and token validation.
#[derive(Default)]
pub(crate) struct Shared {
    /// Empty until the first set has been read.
    pub key_set: ArcSwapOption<KeySet>,
    /// Set when a token names a key that is not in the set.
    pub is_refresh_requested: AtomicBool,
    /// Set when the keys are no longer needed and the thread should exit.
    pub is_stopped: AtomicBool,
}

/// The refresh schedule. Times are milliseconds of a monotonic clock.
#[derive(Debug)]
struct Schedule {
    period_ms: u64,
    last_refresh_ms: Option<u64>,
    next_refresh_ms: u64,
}

impl Schedule {
    fn new(period_ms: u64) -> Self {
        Self { period_ms, last_refresh_ms: None, next_refresh_ms: 0 }
    }

    /// Returns the time until the next refresh; 0 means refresh now.
    fn wait_ms(&self, now_ms: u64, is_refresh_requested: bool) -> u64 {
        let early_refresh_ms =
            self.last_refresh_ms.map_or(0, |last_ms| last_ms.saturating_add(EARLY_REFRESH_INTERVAL_MS));
        let next_ms = if is_refresh_requested {
            self.next_refresh_ms.min(early_refresh_ms)
        } else {
            self.next_refresh_ms
        };
        next_ms.saturating_sub(now_ms)
    }

    fn record_refresh(&mut self, now_ms: u64, is_ok: bool) {
        let wait_ms = if is_ok { self.period_ms } else { self.period_ms.min(RETRY_INTERVAL_MS) };
        self.last_refresh_ms = Some(now_ms);
        self.next_refresh_ms = now_ms.saturating_add(wait_ms);
    }
}

/// Reads the key set on schedule and publishes it when it has changed.
struct Refresher<Read> {
    read: Read,
    schedule: Schedule,
    /// The last key set as raw bytes, kept to detect whether a refresh changed anything.
    last_json: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
enum RefreshError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Set(#[from] KeySetError),
}

impl<Read: FnMut() -> Result<Vec<u8>, ReadError>> Refresher<Read> {
    fn new(read: Read, period_ms: u64) -> Self {
        Self { read, schedule: Schedule::new(period_ms), last_json: Vec::new() }
    }

    /// Refreshes the keys if that is due, and returns how long to wait next.
    fn refresh_if_due(&mut self, shared: &Shared, now_ms: u64) -> u64 {
        let wait_ms = self.schedule.wait_ms(now_ms, shared.is_refresh_requested.load(Ordering::Relaxed));
        if wait_ms > 0 {
            return wait_ms;
        }
        let result = self.refresh(shared);
        if let Err(error) = &result {
            tracing::warn!(%error, "cannot refresh the keys for OAuth bearer tokens; the current keys stay in use");
        }
        self.schedule.record_refresh(now_ms, result.is_ok());
        // Clear the flag, although tokens that arrived during the refresh may have set it: they were checked
        // against the old set. If a key is still missing, the next token sets the flag again.
        shared.is_refresh_requested.store(false, Ordering::Relaxed);
        self.schedule.wait_ms(now_ms, false)
    }

    fn refresh(&mut self, shared: &Shared) -> Result<(), RefreshError> {
        let json = (self.read)()?;
        if json != self.last_json {
            let set = KeySet::parse(&json)?;
            tracing::info!(keys = set.key_count(), "loaded new keys for OAuth bearer tokens");
            shared.key_set.store(Some(Arc::new(set)));
            self.last_json = json;
        }
        Ok(())
    }
}

/// Starts the refresh thread. It exits when it is woken after [`Shared::is_stopped`] has been set.
pub(crate) fn start(source: JwksSource, shared: &Arc<Shared>) -> Result<Thread, SettingsError> {
    let period_ms = source.refresh_interval_ms();
    if source.is_file() {
        // An unusable file at startup is a configuration error.
        shared.key_set.store(Some(Arc::new(KeySet::parse(&source.read()?)?)));
    }
    let shared = Arc::clone(shared);
    let run = move || {
        let start = Instant::now();
        let mut refresher = Refresher::new(|| source.read(), period_ms);
        while !shared.is_stopped.load(Ordering::Relaxed) {
            let now_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
            thread::park_timeout(Duration::from_millis(refresher.refresh_if_due(&shared, now_ms)));
        }
    };
    let handle = thread::Builder::new().name("jwks".into()).spawn(run)?;
    Ok(handle.thread().clone())
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const SET: &str = r#"{"keys":[{"kty":"RSA","kid":"one","n":"AQAB","e":"AQAB"}]}"#;

    fn describe_keys(shared: &Shared) -> String {
        format!("{:?}", shared.key_set.load().as_deref())
    }

    #[test]
    fn unknown_keys_trigger_a_rate_limited_refresh() {
        let count = Cell::new(0);
        let read = || {
            count.set(count.get() + 1);
            Ok(SET.into())
        };
        let shared = Shared::default();
        let mut refresher = Refresher::new(read, HOUR_MS);
        assert_eq!((refresher.refresh_if_due(&shared, 5), count.get()), (HOUR_MS, 1));
        assert_eq!(
            (refresher.refresh_if_due(&shared, 6), count.get()),
            (HOUR_MS - 1, 1),
            "a spurious wake-up must not cause a refresh"
        );

        for number in 0..1000 {
            shared.is_refresh_requested.store(true, Ordering::Relaxed);
            assert_eq!(
                (refresher.refresh_if_due(&shared, 5 + number), count.get()),
                (EARLY_REFRESH_INTERVAL_MS - number, 1)
            );
        }
        assert_eq!(
            (refresher.refresh_if_due(&shared, 5 + EARLY_REFRESH_INTERVAL_MS), count.get()),
            (HOUR_MS, 2)
        );
        assert_eq!(
            (refresher.refresh_if_due(&shared, 5 + 2 * EARLY_REFRESH_INTERVAL_MS), count.get()),
            (HOUR_MS - EARLY_REFRESH_INTERVAL_MS, 2)
        );
        assert_eq!(
            (refresher.refresh_if_due(&shared, 5 + EARLY_REFRESH_INTERVAL_MS + HOUR_MS), count.get()),
            (HOUR_MS, 3)
        );
    }

    #[test]
    fn known_keys_stay_while_the_provider_is_down() {
        let response = RefCell::new(Ok(SET.into()));
        let shared = Shared::default();
        let mut refresher = Refresher::new(|| response.replace(Err(ReadError::TooLong)), HOUR_MS);
        assert_eq!(describe_keys(&shared), "None");
        refresher.refresh_if_due(&shared, 0);
        assert_eq!(describe_keys(&shared), r#"Some(["one"])"#);
        assert_eq!(refresher.refresh_if_due(&shared, HOUR_MS), RETRY_INTERVAL_MS);
        *response.borrow_mut() = Ok(b"<html>503</html>".to_vec());
        assert_eq!(refresher.refresh_if_due(&shared, HOUR_MS + RETRY_INTERVAL_MS), RETRY_INTERVAL_MS);
        assert_eq!(describe_keys(&shared), r#"Some(["one"])"#);
        *response.borrow_mut() = Ok(SET.replace("one", "two").into());
        assert_eq!(refresher.refresh_if_due(&shared, HOUR_MS + 2 * RETRY_INTERVAL_MS), HOUR_MS);
        assert_eq!(describe_keys(&shared), r#"Some(["two"])"#);
    }
}
