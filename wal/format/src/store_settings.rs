//! The settings of an object store, and their validation. Pure.
//!
//! They are here, below the store's client, because the node's configuration and the commands need them too.
//!
//! Invariant: the settings hold no secret, only the place where secrets are found. They may be logged.

use std::fmt;
use std::path::PathBuf;

/// A kind of cloud storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cloud {
    /// Amazon S3, or a server with its API.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
}

const SCHEMES: [(&str, Cloud); 3] = [("s3", Cloud::S3), ("gs", Cloud::Google), ("az", Cloud::Azure)];

/// The location of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreUrl {
    /// A prefix within a bucket.
    Bucket {
        /// The kind of storage.
        cloud: Cloud,
        /// The name of the bucket or container.
        bucket: String,
        /// The prefix, without a slash at either end. May be empty.
        prefix: String,
    },
    /// An absolute path.
    Directory(PathBuf),
}

impl StoreUrl {
    /// Parses a URL. A text without a scheme is a directory.
    ///
    /// # Errors
    /// Returns the problem and its fix. The message never repeats the text, which may contain a secret.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("file", text.trim()));
        if scheme.eq_ignore_ascii_case("file") {
            let path =
                std::path::absolute(rest).map_err(|_| "must name a directory, as in file:///srv/bucket")?;
            // Resolve `..`, which the store's paths must not contain.
            return Ok(Self::Directory(path.components().fold(PathBuf::new(), |mut path, part| {
                if part == std::path::Component::ParentDir {
                    path.pop();
                } else {
                    path.push(part);
                }
                path
            })));
        }
        let known = SCHEMES.iter().find(|(name, _)| scheme.eq_ignore_ascii_case(name));
        let (_, cloud) = known.ok_or(
            "must begin with s3://, gs://, az:// or file://; an HTTP address belongs in store.endpoint",
        )?;
        if rest.contains(['@', '?']) {
            return Err("must not contain credentials or parameters; use store.credentials");
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let prefix = prefix.trim_end_matches('/');
        let is_name = |name: &str| {
            !matches!(name, "" | "." | "..")
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.=".contains(&byte))
        };
        if !is_name(bucket) || !(prefix.is_empty() || prefix.split('/').all(is_name)) {
            return Err(
                "must be SCHEME://BUCKET[/PREFIX], with only letters, digits and - _ . = in the names",
            );
        }
        Ok(Self::Bucket { cloud: *cloud, bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "file://{}", path.display()),
            Self::Bucket { cloud, bucket, prefix } => {
                let scheme = SCHEMES.iter().find(|(_, known)| known == cloud).map_or("", |(name, _)| name);
                write!(f, "{scheme}://{bucket}{}{prefix}", if prefix.is_empty() { "" } else { "/" })
            }
        }
    }
}

/// The source of a bucket's credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// Keys in the provider's environment variables.
    Environment,
    /// The role of the machine, container or pod. This may query the cloud's metadata service.
    Instance,
    /// Keys in a file, as lines of `VARIABLE=value`.
    File(PathBuf),
}

/// Everything that is needed to reach a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreSettings {
    /// The location.
    pub url: StoreUrl,
    /// The HTTP or HTTPS address of the service, if it is not the provider's own.
    pub endpoint: Option<String>,
    /// The S3 region.
    pub region: Option<String>,
    /// The source of credentials. A directory needs none.
    pub credentials: Option<Credentials>,
    /// Additional CA certificates (PEM) for the endpoint.
    pub ca_file: Option<PathBuf>,
}

/// Checks the address of a service.
///
/// # Errors
/// Returns the problem and its fix, without repeating the text.
pub fn check_endpoint(text: &str) -> Result<(), &'static str> {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).unwrap_or_default();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/[]".contains(&byte);
    let authority = rest.split('/').next().unwrap_or_default();
    let port = authority.rsplit_once(':').map(|(_, port)| port).filter(|port| !port.ends_with(']'));
    let is_valid = !authority.is_empty()
        && rest.bytes().all(is_plain)
        && port.is_none_or(|port| port.parse::<u16>().is_ok());
    if is_valid {
        Ok(())
    } else {
        Err("must be https://HOST[:PORT] or http://HOST[:PORT], without credentials")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalised() {
        for (text, normal) in [
            ("s3://logs", "s3://logs"),
            (" S3://logs/ ", "s3://logs"),
            ("gs://logs/eu/prod/", "gs://logs/eu/prod"),
            ("az://logs/a", "az://logs/a"),
            ("file:///srv/a b/", "file:///srv/a b"),
            ("/srv/x/../bucket", "file:///srv/bucket"),
        ] {
            assert_eq!(StoreUrl::parse(text).unwrap().to_string(), normal);
        }
        let here = std::env::current_dir().unwrap().join("bucket");
        assert_eq!(StoreUrl::parse("./bucket"), Ok(StoreUrl::Directory(here)));
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for text in
            ["", "file://", "s3://", "s3:///a", "s3://a//b", "s3://a/../b", "s3://key:secret@a", "https://a"]
        {
            assert!(StoreUrl::parse(text).is_err(), "{text}");
        }
        for text in
            ["minio:9000", "http://", "https://key:secret@host", "https://host?sig=x", "http://host:port"]
        {
            assert!(check_endpoint(text).is_err(), "{text}");
        }
        assert_eq!(check_endpoint("http://[::1]:9000").and(check_endpoint("https://[::1]/a")), Ok(()));
    }
}
