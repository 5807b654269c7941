//! The `[store]` table of the node file: the object store for tiered storage.

use chronik_text::path::expand_home;
use chronik_wal_format::store_settings::{Credentials, StoreSettings, StoreUrl, check_endpoint};

use super::ServerConfigError;
use super::settings::Settings;
use crate::tiering::SYSTEM_ENABLE;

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
        let given = |key: &str| self.text(key).map(str::trim).filter(|text| !text.is_empty());
        let invalid = |key: &str, problem: &str| self.error(key, format!("{key} {problem}"));
        let Some(url) = given("store.url") else {
            let system = format!("kafka.{SYSTEM_ENABLE}");
            let enables = self.text(&system).is_some_and(|value| value.eq_ignore_ascii_case("true"));
            let stray = self.values.keys().find(|key| key.starts_with("store.") && given(key).is_some());
            return match stray.or(enables.then_some(&system)) {
                Some(key) => Err(invalid(key, "needs store.url, such as s3://BUCKET or file:///srv/bucket")),
                None => Ok(None),
            };
        };
        let url = StoreUrl::parse(&expand_home(url).to_string_lossy())
            .map_err(|problem| invalid("store.url", problem))?;
        let endpoint = given("store.endpoint");
        endpoint.map(check_endpoint).transpose().map_err(|problem| invalid("store.endpoint", problem))?;
        let region = given("store.region");
        if region.is_some_and(|region| {
            !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        }) {
            return Err(invalid("store.region", "must be the name of a region, such as eu-west-1"));
        }
        let credentials = given("store.credentials").map(parse_credentials);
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
            ca_file: given("store.ca_file").map(expand_home),
        };
        let upload_interval_ms =
            self.number("store.upload_interval_ms", UPLOAD_INTERVAL_MS.0, UPLOAD_INTERVAL_MS.1)?;
        Ok(Some(StoreConfig { settings, upload_interval_ms }))
    }
}
