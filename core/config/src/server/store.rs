//! The `[store]` table of the node file: the object store for tiered storage.

use chronik_text::path::expand_home;
use chronik_wal_format::store_settings::{Credentials, StoreSettings, StoreUrl, check_endpoint};

use super::ServerConfigError;
use super::settings::Settings;
use crate::tiering::REMOTE_LOG_STORAGE_SYSTEM_ENABLE;

/// The range of `store.upload_interval_ms`.
const UPLOAD_INTERVAL_MS: (u64, u64) = (100, 24 * 3_600_000);

/// The configuration of a node's object store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreConfig {
    /// How to reach the store.
    pub settings: StoreSettings,
    /// Maximum time that records wait for an object to fill; `None` for the default.
    pub upload_interval_ms: Option<u64>,
}

/// Parses the value of `store.credentials`.
#[must_use]
pub fn parse_credentials(text: &str) -> Credentials {
    match text {
        "environment" => Credentials::Environment,
        "instance" => Credentials::Instance,
        path => Credentials::File(expand_home(path)),
    }
}

impl Settings {
    pub(super) fn object_store(&self) -> Result<Option<StoreConfig>, ServerConfigError> {
        let non_empty_text = |key: &str| self.text(key).map(str::trim).filter(|text| !text.is_empty());
        let invalid = |key: &str, problem: &str| self.error(key, format!("{key} {problem}"));
        let Some(url) = non_empty_text("store.url") else {
            let system_enable_key = format!("kafka.{REMOTE_LOG_STORAGE_SYSTEM_ENABLE}");
            let is_tiering_enabled =
                self.text(&system_enable_key).is_some_and(|value| value.eq_ignore_ascii_case("true"));
            let store_key =
                self.values.keys().find(|key| key.starts_with("store.") && non_empty_text(key).is_some());
            return match store_key.or(is_tiering_enabled.then_some(&system_enable_key)) {
                Some(key) => Err(invalid(key, "needs store.url, such as s3://BUCKET or file:///srv/bucket")),
                None => Ok(None),
            };
        };
        let url = StoreUrl::parse(&expand_home(url).to_string_lossy())
            .map_err(|problem| invalid("store.url", problem))?;
        let endpoint = non_empty_text("store.endpoint");
        endpoint.map(check_endpoint).transpose().map_err(|problem| invalid("store.endpoint", problem))?;
        let region = non_empty_text("store.region");
        if region.is_some_and(|region| {
            !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        }) {
            return Err(invalid("store.region", "must be the name of a region, such as eu-west-1"));
        }
        let credentials = non_empty_text("store.credentials").map(parse_credentials);
        if credentials.is_none() && matches!(url, StoreUrl::Bucket { .. }) {
            let problem = "names a bucket, so set store.credentials: environment (keys in the provider's \
                           variables), instance (the role of the machine or pod), or the path of a file with keys";
            return Err(invalid("store.url", problem));
        }
        let settings = StoreSettings {
            url,
            endpoint: endpoint.map(str::to_owned),
            region: region.map(str::to_owned),
            credentials,
            ca_file: non_empty_text("store.ca_file").map(expand_home),
        };
        Ok(Some(StoreConfig { settings, upload_interval_ms: self.upload_interval_ms()? }))
    }

    pub(super) fn upload_interval_ms(&self) -> Result<Option<u64>, ServerConfigError> {
        self.number("store.upload_interval_ms", UPLOAD_INTERVAL_MS.0, UPLOAD_INTERVAL_MS.1)
    }
}
