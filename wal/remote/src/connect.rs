//! Builds the client for a store's settings, and reads its credentials. Makes no request.
//!
//! Without keys, `object_store` would query the cloud's metadata service. The keys are therefore required
//! unless the credentials are set to `instance`.

use std::path::Path as FilePath;
use std::sync::Arc;
use std::time::Duration;

use chronik_text::file::{self, Latin1};
use chronik_wal::store_settings::check_endpoint;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Certificate, ClientOptions, HeaderMap, HeaderValue, ObjectStore, RetryConfig};

use crate::bounded::BoundedConnector;
use crate::keys::{
    ENDPOINT_VARIABLES, ProviderVariables, REGION_VARIABLES, S3_OPTIONS, VIRTUAL_HOSTED_VARIABLE,
};
use crate::operations::Client;
use crate::{Cloud, Credentials, StoreSettings, StoreUrl};

const NO_CERTIFICATES_MESSAGE: &str =
    "this system has no CA certificates; install the package ca-certificates, or set store.ca_file";

/// Time after which an attempt to connect fails.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a store cannot be used with its settings.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the object store {url}: {reason}")]
pub struct OpenError {
    pub(crate) url: String,
    pub(crate) reason: String,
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
    let keys = ProviderVariables::read(credentials)?;
    let endpoint = match (&settings.endpoint, cloud) {
        (None, Cloud::S3) => keys.first_present(&ENDPOINT_VARIABLES)?,
        (endpoint, _) => endpoint.as_deref(),
    };
    endpoint
        .map(check_endpoint)
        .transpose()
        .map_err(|reason| format!("the endpoint (store.endpoint or AWS_ENDPOINT_URL) {reason}"))?;
    let build = |uses_system_certificates, checksum| {
        let client_config = ClientConfig {
            settings,
            endpoint,
            bucket,
            keys: &keys,
            uses_instance_credentials: *credentials == Credentials::Instance,
            uses_system_certificates,
            checksum,
        };
        match cloud {
            Cloud::S3 => client_config.s3(),
            Cloud::Google => client_config.google(),
            Cloud::Azure => client_config.azure(),
        }
    };
    // The HTTP client cannot be built on a system without CA certificates, even if it needs none of them.
    let open = |checksum| {
        build(true, checksum).or_else(|_| {
            let store = build(false, checksum)?;
            let needs_no_system_certificates =
                settings.ca_file.is_some() || endpoint.is_some_and(|url| url.starts_with("http://"));
            needs_no_system_certificates.then_some(store).ok_or_else(|| NO_CERTIFICATES_MESSAGE.to_owned())
        })
    };
    let mut client = Client::new(open(None)?, Path::from(prefix.as_str()), None, keys.secrets());
    // Object Lock wants an upload to name its checksum algorithm. The library can add a header only to all requests,
    // so uploads get a client of their own.
    if let (Cloud::S3, Some(checksum)) = (cloud, keys.get("AWS_CHECKSUM_ALGORITHM")) {
        client.upload_store = open(Some(checksum))?;
    }
    Ok(client)
}

struct ClientConfig<'a> {
    settings: &'a StoreSettings,
    bucket: &'a str,
    keys: &'a ProviderVariables,
    uses_instance_credentials: bool,
    endpoint: Option<&'a str>,
    uses_system_certificates: bool,
    /// The checksum algorithm that every request names.
    checksum: Option<&'a str>,
}

/// The callers repeat failed requests themselves.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

fn into_shared_store(store: object_store::Result<impl ObjectStore>) -> Result<Arc<dyn ObjectStore>, String> {
    Ok(Arc::new(store.map_err(|error| error.to_string())?))
}

/// Returns the endpoint with the bucket in its host name.
fn virtual_host(endpoint: &str, bucket: &str) -> Result<String, String> {
    let (scheme, rest) = endpoint.trim_end_matches('/').split_once("://").unwrap_or_default();
    let host = rest.split([':', '/']).next().unwrap_or_default();
    if host.starts_with('[') || host.parse::<std::net::Ipv4Addr>().is_ok() {
        return Err("AWS_VIRTUAL_HOSTED_STYLE_REQUEST needs an endpoint with a host name, not an IP address"
            .to_owned());
    }
    Ok(format!("{scheme}://{bucket}.{}", rest.strip_prefix(&format!("{bucket}.")).unwrap_or(rest)))
}

fn certificates(path: &FilePath) -> Result<Vec<Certificate>, String> {
    let fail = |reason: String| format!("store.ca_file {}: {reason}", path.display());
    let text = file::read(path, Latin1::InComments).map_err(|error| fail(error.to_string()))?;
    let all = Certificate::from_pem_bundle(text.as_bytes()).map_err(|error| fail(error.to_string()))?;
    if all.is_empty() { Err(fail("it has no PEM certificate".to_owned())) } else { Ok(all) }
}

impl ClientConfig<'_> {
    fn options(&self) -> Result<ClientOptions, String> {
        let is_plain_http = self.endpoint.is_some_and(|endpoint| endpoint.starts_with("http://"));
        // `Store` sets each request's timeout, which depends on its size.
        let mut options = ClientOptions::new()
            .with_allow_http(is_plain_http)
            .with_no_system_certificates(!self.uses_system_certificates)
            .with_timeout_disabled()
            .with_connect_timeout(CONNECT_TIMEOUT);
        if let Some(checksum) = self.checksum {
            let value =
                HeaderValue::try_from(checksum.to_ascii_uppercase()).map_err(|error| error.to_string())?;
            let mut headers = HeaderMap::new();
            headers.insert("x-amz-sdk-checksum-algorithm", value);
            options = options.with_default_headers(headers);
        }
        let ca_certificates =
            self.settings.ca_file.as_deref().map(certificates).transpose()?.unwrap_or_default();
        Ok(ca_certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
    }

    fn s3(&self) -> Result<Arc<dyn ObjectStore>, String> {
        let mut builder = match self.uses_instance_credentials {
            true => AmazonS3Builder::from_env(),
            false => AmazonS3Builder::new()
                .with_access_key_id(self.keys.require("AWS_ACCESS_KEY_ID")?)
                .with_secret_access_key(self.keys.require("AWS_SECRET_ACCESS_KEY")?),
        };
        if self.keys.get("AWS_SESSION_TOKEN").is_some() {
            builder = builder.with_token(self.keys.require("AWS_SESSION_TOKEN")?);
        }
        if let Some(region) =
            self.settings.region.as_deref().or(self.keys.first_present(&REGION_VARIABLES)?)
        {
            builder = builder.with_region(region);
        }
        // A key or its id alone would be ignored, and the objects would not be encrypted with it.
        if self.keys.get("AWS_SSE_KMS_KEY_ID").is_some() {
            builder = builder.with_sse_kms_encryption(self.keys.require("AWS_SSE_KMS_KEY_ID")?);
        }
        if self.keys.get("AWS_SSE_CUSTOMER_KEY_BASE64").is_some() {
            builder = builder.with_ssec_encryption(self.keys.require("AWS_SSE_CUSTOMER_KEY_BASE64")?);
        }
        for name in S3_OPTIONS.into_iter().filter(|name| self.keys.get(name).is_some()) {
            let key = name.to_ascii_lowercase().parse().map_err(|error| format!("{name}: {error}"))?;
            builder = builder.with_config(key, self.keys.require(name)?);
        }
        let is_virtual_hosted =
            match self.keys.get(VIRTUAL_HOSTED_VARIABLE).map(str::to_ascii_lowercase).as_deref() {
                Some("true" | "1" | "yes" | "y" | "on") => true,
                None | Some("false" | "0" | "no" | "n" | "off") => false,
                Some(_) => return Err("AWS_VIRTUAL_HOSTED_STYLE_REQUEST must be true or false".to_owned()),
            };
        builder = builder.with_virtual_hosted_style_request(is_virtual_hosted);
        if let Some(endpoint) = self.endpoint {
            let endpoint =
                if is_virtual_hosted { virtual_host(endpoint, self.bucket)? } else { endpoint.to_owned() };
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
        }
        let builder = builder.with_bucket_name(self.bucket).with_client_options(self.options()?);
        into_shared_store(builder.with_retry(no_retries()).with_http_connector(BoundedConnector).build())
    }

    fn google(&self) -> Result<Arc<dyn ObjectStore>, String> {
        let builder = match self.uses_instance_credentials {
            true => GoogleCloudStorageBuilder::from_env(),
            false => GoogleCloudStorageBuilder::new()
                .with_service_account_path(self.keys.require("GOOGLE_APPLICATION_CREDENTIALS")?),
        };
        let builder = self.settings.endpoint.iter().fold(builder, |builder, url| builder.with_base_url(url));
        // Bulk deletes need the JSON API. All other requests use the XML API, and some endpoints offer only that.
        let builder = builder.with_disable_bulk_delete(true);
        let builder = builder.with_bucket_name(self.bucket).with_client_options(self.options()?);
        into_shared_store(builder.with_retry(no_retries()).with_http_connector(BoundedConnector).build())
    }

    fn azure(&self) -> Result<Arc<dyn ObjectStore>, String> {
        let builder = match self.uses_instance_credentials {
            true => MicrosoftAzureBuilder::from_env(),
            false => {
                MicrosoftAzureBuilder::new().with_access_key(self.keys.require("AZURE_STORAGE_ACCOUNT_KEY")?)
            }
        };
        let builder = builder.with_account(self.keys.require("AZURE_STORAGE_ACCOUNT_NAME")?);
        let builder =
            self.settings.endpoint.iter().cloned().fold(builder, MicrosoftAzureBuilder::with_endpoint);
        let builder = builder.with_container_name(self.bucket).with_client_options(self.options()?);
        into_shared_store(builder.with_retry(no_retries()).with_http_connector(BoundedConnector).build())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn virtual_hosted_addressing_puts_the_bucket_into_the_host_name_once() {
        for endpoint in ["https://s3.example.com:9000/", "https://logs.s3.example.com:9000"] {
            assert_eq!(virtual_host(endpoint, "logs").unwrap(), "https://logs.s3.example.com:9000");
        }
        assert!(
            virtual_host("http://127.0.0.1:9000", "logs").is_err()
                && virtual_host("http://[::1]", "logs").is_err()
        );
    }

    #[test]
    fn key_files_may_be_environment_files_or_aws_profiles() {
        for text in [
            "AWS_ACCESS_KEY_ID=id\r\nAWS_SECRET_ACCESS_KEY=a=b\r\n",
            "AWS_ACCESS_KEY_ID=id  # old\nAWS_SECRET_ACCESS_KEY='a=b' ; new",
            "# AWS_ACCESS_KEY_ID=old\nexport AWS_ACCESS_KEY_ID=\"id\"\nexport AWS_SECRET_ACCESS_KEY='a=b'",
            "[default]\naws_access_key_id = id\naws_secret_access_key = a=b\n[other]\naws_access_key_id = x",
        ] {
            assert_eq!(ProviderVariables::parse(text).secrets(), ["id", "a=b"], "{text}");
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
