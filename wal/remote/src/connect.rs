//! Builds the client for a store's settings, and reads its credentials. Makes no request.
//!
//! Without keys, `object_store` would query the cloud's metadata service. The keys are therefore required
//! unless the credentials are set to `instance`.

use std::collections::BTreeMap;
use std::path::Path as FilePath;
use std::sync::Arc;
use std::time::Duration;

use chronik_text::file::{self, Latin1};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Certificate, ClientOptions, ObjectStore, RetryConfig};

use crate::bounded::BoundedConnector;
use crate::operations::Client;
use crate::{Cloud, Credentials, StoreSettings, StoreUrl};

/// Time after which an attempt to connect fails.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a store cannot be used with its settings.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the object store {url}: {why}")]
pub struct OpenError {
    pub(crate) url: String,
    pub(crate) why: String,
}

/// The provider's variables, by name.
struct Keys(BTreeMap<String, String>);

impl Keys {
    fn read(credentials: &Credentials) -> Result<Self, String> {
        let Credentials::File(path) = credentials else {
            let all = std::env::vars_os();
            return Ok(Self(
                all.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
                    .collect(),
            ));
        };
        // The path is not shown if it cannot be read, because it may be a key that was put here by mistake.
        let text = file::read(path, Latin1::InComments).map_err(|error| {
            format!("store.credentials is neither environment nor instance, nor a readable file: {error}")
        })?;
        Ok(Self::parse(&text))
    }

    /// Parses lines of `NAME=value`, as in an environment file or a profile of AWS's credentials file. The
    /// first value of a name counts, without a comment that follows it.
    fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
        let clean = |(name, value): (&str, &str)| {
            let value = [" #", " ;"].iter().fold(value, |rest, mark| rest.split(mark).next().unwrap_or(rest));
            (name.trim().to_ascii_uppercase(), value.trim().trim_matches(['"', '\'']).to_owned())
        };
        Self(pairs.rev().map(clean).collect())
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn require(&self, name: &str) -> Result<&str, String> {
        let value = self
            .get(name)
            .ok_or_else(|| format!("{name} is not set in the place that store.credentials names"))?;
        // The value goes into an HTTP header, and the library panics on other characters.
        let is_text = value.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        is_text.then_some(value).ok_or_else(|| format!("{name} contains a control character or is not ASCII"))
    }

    /// Returns the values that must never appear in an error.
    fn secrets(&self) -> Vec<String> {
        let names =
            ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AZURE_STORAGE_ACCOUNT_KEY"];
        names.into_iter().filter_map(|name| self.get(name)).map(str::to_owned).collect()
    }
}

pub(crate) fn connect(settings: &StoreSettings) -> Result<Client, String> {
    let (cloud, bucket, prefix) = match &settings.url {
        StoreUrl::Bucket { cloud, bucket, prefix } => (*cloud, bucket, prefix),
        StoreUrl::Directory(path) => {
            let prefix = Path::from_absolute_path(path).map_err(|error| error.to_string())?;
            let store = Arc::new(LocalFileSystem::new().with_fsync(true).with_automatic_cleanup(true));
            return Ok(Client::new(store, prefix, Some(path.clone()), Vec::new()));
        }
    };
    let credentials = settings.credentials.as_ref().ok_or("store.credentials is not set")?;
    let keys = Keys::read(credentials)?;
    let target = Target { settings, bucket, keys: &keys, uses_role: *credentials == Credentials::Instance };
    let store = match cloud {
        Cloud::S3 => target.s3(),
        Cloud::Google => target.google(),
        Cloud::Azure => target.azure(),
    };
    Ok(Client::new(store?, Path::from(prefix.as_str()), None, keys.secrets()))
}

struct Target<'a> {
    settings: &'a StoreSettings,
    bucket: &'a str,
    keys: &'a Keys,
    uses_role: bool,
}

/// The callers repeat failed requests themselves.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

fn built(store: object_store::Result<impl ObjectStore>) -> Result<Arc<dyn ObjectStore>, String> {
    Ok(Arc::new(store.map_err(|error| error.to_string())?))
}

fn certificates(path: &FilePath) -> Result<Vec<Certificate>, String> {
    let fail = |why: String| format!("store.ca_file {}: {why}", path.display());
    let text = file::read(path, Latin1::InComments).map_err(|error| fail(error.to_string()))?;
    let all = Certificate::from_pem_bundle(text.as_bytes()).map_err(|error| fail(error.to_string()))?;
    if all.is_empty() { Err(fail("it has no PEM certificate".to_owned())) } else { Ok(all) }
}

impl Target<'_> {
    fn options(&self) -> Result<ClientOptions, String> {
        let is_plain =
            self.settings.endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));
        // `Store` sets each request's timeout, which depends on its size.
        let options = ClientOptions::new()
            .with_allow_http(is_plain)
            .with_timeout_disabled()
            .with_connect_timeout(CONNECT_TIMEOUT);
        let extra = self.settings.ca_file.as_deref().map(certificates).transpose()?.unwrap_or_default();
        Ok(extra.into_iter().fold(options, ClientOptions::with_root_certificate))
    }

    fn s3(&self) -> Result<Arc<dyn ObjectStore>, String> {
        let mut builder = match self.uses_role {
            true => AmazonS3Builder::from_env(),
            false => AmazonS3Builder::new()
                .with_access_key_id(self.keys.require("AWS_ACCESS_KEY_ID")?)
                .with_secret_access_key(self.keys.require("AWS_SECRET_ACCESS_KEY")?),
        };
        if self.keys.get("AWS_SESSION_TOKEN").is_some() {
            builder = builder.with_token(self.keys.require("AWS_SESSION_TOKEN")?);
        }
        if let Some(region) = self.settings.region.as_deref().or(self.keys.get("AWS_REGION")) {
            builder = builder.with_region(region);
        }
        builder = self.settings.endpoint.iter().fold(builder, AmazonS3Builder::with_endpoint);
        let builder = builder.with_bucket_name(self.bucket).with_client_options(self.options()?);
        built(builder.with_retry(no_retries()).with_http_connector(BoundedConnector).build())
    }

    fn google(&self) -> Result<Arc<dyn ObjectStore>, String> {
        let builder = match self.uses_role {
            true => GoogleCloudStorageBuilder::from_env(),
            false => GoogleCloudStorageBuilder::new()
                .with_service_account_path(self.keys.require("GOOGLE_APPLICATION_CREDENTIALS")?),
        };
        let builder = self.settings.endpoint.iter().fold(builder, |builder, url| builder.with_base_url(url));
        let builder = builder.with_bucket_name(self.bucket).with_client_options(self.options()?);
        built(builder.with_retry(no_retries()).with_http_connector(BoundedConnector).build())
    }

    fn azure(&self) -> Result<Arc<dyn ObjectStore>, String> {
        let builder = match self.uses_role {
            true => MicrosoftAzureBuilder::from_env(),
            false => {
                MicrosoftAzureBuilder::new().with_access_key(self.keys.require("AZURE_STORAGE_ACCOUNT_KEY")?)
            }
        };
        let builder = builder.with_account(self.keys.require("AZURE_STORAGE_ACCOUNT_NAME")?);
        let builder =
            self.settings.endpoint.iter().cloned().fold(builder, MicrosoftAzureBuilder::with_endpoint);
        let builder = builder.with_container_name(self.bucket).with_client_options(self.options()?);
        built(builder.with_retry(no_retries()).with_http_connector(BoundedConnector).build())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_files_may_be_environment_files_or_aws_profiles() {
        for text in [
            "AWS_ACCESS_KEY_ID=id\r\nAWS_SECRET_ACCESS_KEY=a=b\r\n",
            "AWS_ACCESS_KEY_ID=id  # old\nAWS_SECRET_ACCESS_KEY='a=b' ; new",
            "# AWS_ACCESS_KEY_ID=old\nexport AWS_ACCESS_KEY_ID=\"id\"\nexport AWS_SECRET_ACCESS_KEY='a=b'",
            "[default]\naws_access_key_id = id\naws_secret_access_key = a=b\n[other]\naws_access_key_id = x",
        ] {
            assert_eq!(Keys::parse(text).secrets(), ["id", "a=b"], "{text}");
        }
    }

    #[test]
    fn a_bucket_without_keys_is_rejected_before_any_request() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (url, variable) in [
            ("s3://b", "AWS_ACCESS_KEY_ID"),
            ("gs://b", "GOOGLE_APPLICATION_CREDENTIALS"),
            ("az://b", "AZURE_STORAGE_ACCOUNT_KEY"),
        ] {
            let settings = StoreSettings {
                url: StoreUrl::parse(url).unwrap(),
                endpoint: Some("http://127.0.0.1:1".to_owned()),
                region: None,
                credentials: Some(Credentials::File(file.path().to_owned())),
                ca_file: None,
            };
            assert!(connect(&settings).err().unwrap().starts_with(variable), "{url}");
        }
    }
}
