//! Executes single requests, and turns their errors into short messages without secrets. Runs on the store's
//! threads.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use chronik_wal::tiered::{History, Selection, Selector, StoreError, StoreRequest, StoreResponse, layout};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutPayload};
use tokio::sync::OnceCell;

/// Maximum number of objects in one bulk deletion.
const DELETIONS_MAX: usize = 1_000;

/// A shorter body may be a slice of its connection's read buffer. It is copied, because the cache counts only its length.
const SHARED_BODY_BYTES_MAX: usize = 512 << 10;

/// Maximum length of an error message, in characters.
const MESSAGE_CHARS_MAX: usize = 400;

const THROTTLED_PREFIX: &str = "the store is overloaded or limits the request rate: ";

/// Texts in an error, and what to do about them.
const ERROR_HINTS: [(&[&str], &str); 6] = [
    (
        &["SlowDown", "ServerBusy", "429 Too Many", "500 Internal", "502 Bad", "503 Service", "504 Gateway"],
        THROTTLED_PREFIX,
    ),
    (
        &["CaUsedAsEndEntity"],
        "the store's certificate is a CA certificate; give the server one with \
         basicConstraints=CA:FALSE, and put that or its issuer in store.ca_file:",
    ),
    (
        &["UnknownIssuer"],
        "the store's certificate is not trusted; put the certificate of its CA in store.ca_file: ",
    ),
    (
        &["not valid for name", "NotValidForName"],
        "the store's certificate does not have the host of store.endpoint among its subject alternative names: ",
    ),
    (
        &["Object Lock", "Content-MD5", "x-amz-checksum-"],
        "the bucket needs checksums, as with Object Lock; set AWS_CHECKSUM_ALGORITHM=sha256: ",
    ),
    (
        &["NotImplemented", "501 Not"],
        "the server lacks an operation; if it is DeleteObjects, set AWS_DISABLE_BULK_DELETE=true: ",
    ),
];

/// Returns whether the store has rejected a request only for now, so that it should be repeated later.
#[must_use]
pub fn is_throttled(error: &StoreError) -> bool {
    matches!(error, StoreError::Failed(why) if why.starts_with(THROTTLED_PREFIX))
}

/// A connection to a store.
pub(crate) struct Client {
    store: Arc<dyn ObjectStore>,
    /// The same store, for PUT requests.
    pub(crate) upload_store: Arc<dyn ObjectStore>,
    prefix: Path,
    /// The store's path if it is a directory, and whether it has been created.
    directory: Option<(PathBuf, OnceCell<()>)>,
    secrets: Vec<String>,
    /// The id of the cluster on whose behalf objects are uploaded and deleted.
    pub(crate) cluster_id: OnceLock<String>,
}

impl Client {
    pub(crate) fn new(
        store: Arc<dyn ObjectStore>,
        prefix: Path,
        directory: Option<PathBuf>,
        secrets: Vec<String>,
    ) -> Self {
        Self {
            upload_store: store.clone(),
            store,
            prefix,
            directory: directory.map(|path| (path, OnceCell::new())),
            secrets,
            cluster_id: OnceLock::new(),
        }
    }

    fn path(&self, relative: &str) -> Path {
        self.prefix.parts().chain(Path::from(relative).parts()).collect()
    }

    pub(crate) async fn execute(&self, request: StoreRequest) -> Result<StoreResponse, StoreError> {
        if let StoreRequest::Get(path, _) = &request
            && let Some(directory) = History::requested_directory(path)
        {
            return Ok(History::response(self.list(directory).await?.iter().map(|(name, _)| &**name)));
        }
        let is_write = matches!(request, StoreRequest::Put(..) | StoreRequest::Sweep(..));
        let result = match request {
            StoreRequest::Put(path, body) => {
                self.put(&path, PutPayload::from_iter(body)).await.map(|()| StoreResponse::Done)
            }
            StoreRequest::Get(path, range) => {
                let data = self.store.get_range(&self.path(&path), range).await;
                let is_short = |data: &[u8]| data.len() < SHARED_BODY_BYTES_MAX;
                data.map(|data| {
                    StoreResponse::Data(if is_short(&data) { data.to_vec().into() } else { data })
                })
            }
            StoreRequest::Head(path) => {
                self.store.head(&self.path(&path)).await.map(|object| StoreResponse::Size(object.size))
            }
            StoreRequest::Delete(path) => {
                self.delete(vec![self.path(&path)]).await.map(|()| StoreResponse::Done)
            }
            StoreRequest::Sweep(directory, selection) => {
                self.sweep(&directory, selection).await.map(|()| StoreResponse::Done)
            }
        };
        result.map_err(|error| self.to_store_error(&error, is_write))
    }

    /// Returns the name, relative to `directory`, and the size of each object below it.
    pub(crate) async fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, StoreError> {
        let directory = self.path(directory);
        let listing = self
            .store
            .list(Some(&directory))
            .map_ok(|object| (relative_name(&directory, &object.location), object.size));
        listing.try_collect().await.map_err(|error| self.to_store_error(&error, true))
    }

    /// Returns the names of the directories in `directory`.
    pub(crate) async fn directories(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        let directory = self.path(directory);
        let listing = self
            .store
            .list_with_delimiter(Some(&directory))
            .await
            .map_err(|error| self.to_store_error(&error, true))?;
        Ok(listing.common_prefixes.iter().map(|path| relative_name(&directory, path)).collect())
    }

    async fn put(&self, path: &str, body: PutPayload) -> Result<(), Error> {
        // ORDER: the first check keeps objects out of a bare mount point, and the second notices an unmount during the upload.
        self.check_mounted(path).await?;
        self.create_directory().await;
        self.upload_store.put(&self.path(path), body).await?;
        self.check_mounted(path).await
    }

    /// Fails if the store is a directory that lacks the identity object of the cluster to which `path` belongs. Unlike a
    /// bucket, a directory that is not mounted would accept the upload.
    async fn check_mounted(&self, path: &str) -> Result<(), Error> {
        let Some((cluster, name)) = path.split_once('/') else { return Ok(()) };
        // A new cluster writes its claim first.
        let precedes_identity = [layout::OWNER, layout::IDENTITY].contains(&name);
        if self.directory.is_none()
            || precedes_identity
            || self.cluster_id.get().is_none_or(|id| id != cluster)
        {
            return Ok(());
        }
        match self.store.head(&self.path(&format!("{cluster}/{}", layout::IDENTITY))).await {
            Err(Error::NotFound { .. }) => Err(Error::Generic {
                store: "directory",
                source:
                    "this cluster's identity object is not in the store; check that its directory is mounted"
                        .into(),
            }),
            result => result.map(drop),
        }
    }

    /// Creates the store's directory for its owner only, because backups contain password verifiers.
    async fn create_directory(&self) {
        let Some((path, created)) = &self.directory else { return };
        let create = || {
            let path = path.clone();
            // If this fails, so does the write that follows, with the better message.
            async {
                drop(
                    tokio::task::spawn_blocking(|| {
                        DirBuilder::new().recursive(true).mode(0o700).create(path)
                    })
                    .await,
                )
            }
        };
        created.get_or_init(create).await;
    }

    async fn sweep(&self, directory: &str, selection: Selection) -> Result<(), Error> {
        let (mut selector, mut selected, path) = (Selector::new(selection), Vec::new(), self.path(directory));
        let mut listing = self.store.list(Some(&path));
        while let Some(object) = listing.try_next().await? {
            let name = selector.next(&relative_name(&path, &object.location));
            // The name is already encoded, unlike those that `Self::path` takes.
            selected.extend(name.map(|name| Path::parse(format!("{path}/{name}"))).transpose()?);
            if selected.len() == DELETIONS_MAX {
                self.delete(std::mem::take(&mut selected)).await?;
            }
        }
        self.delete(selected).await
    }

    async fn delete(&self, paths: Vec<Path>) -> Result<(), Error> {
        // The caller has checked this too, but a sweep may have waited and listed for minutes since.
        if let Some(cluster) = self.cluster_id.get().filter(|_| !paths.is_empty()) {
            match self.store.head(&self.path(&format!("{cluster}/{}", layout::TAKEN_OVER))).await {
                Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(error),
                Ok(_) => {
                    return Err(Error::Generic {
                        store: "ownership",
                        source: "a restored cluster has taken the objects over".into(),
                    });
                }
            }
        }
        let mut results = self.store.delete_stream(stream::iter(paths).map(Ok).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Converts an error. `is_bucket_level` is set for requests that can only miss the bucket.
    fn to_store_error(&self, error: &Error, is_bucket_level: bool) -> StoreError {
        let mut text = error.to_string();
        let mut source = std::error::Error::source(error);
        while let Some(cause) = source {
            let detail = cause.to_string();
            if !text.contains(&detail) {
                text = format!("{text}: {detail}");
            }
            source = cause.source();
        }
        let summary = match error {
            Error::NotFound { .. } if !is_bucket_level => return StoreError::NotFound,
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
                "access is denied; check store.credentials: "
            }
            _ if text.contains("NoSuchBucket") || matches!(error, Error::NotFound { .. }) => {
                "the bucket does not exist; create it, or check store.url: "
            }
            _ => ERROR_HINTS
                .iter()
                .find(|(patterns, _)| patterns.iter().any(|pattern| text.contains(pattern)))
                .map_or("", |(_, hint)| hint),
        };
        let text =
            self.secrets.iter().fold(without_xml(&text), |text, secret| text.replace(secret, "[hidden]"));
        // The rest of a certificate's error is a chain of the libraries' type names.
        let text =
            text.split(": invalid peer certificate").next().filter(|_| !summary.is_empty()).unwrap_or(&text);
        StoreError::Failed(
            summary.chars().chain(text.chars().filter(|c| !c.is_control())).take(MESSAGE_CHARS_MAX).collect(),
        )
    }
}

fn relative_name(directory: &Path, path: &Path) -> String {
    path.as_ref().strip_prefix(directory.as_ref()).unwrap_or(path.as_ref()).trim_start_matches('/').to_owned()
}

/// Replaces the XML body in an error with its code. The rest of the body may repeat the request's headers,
/// which hold the session token.
fn without_xml(text: &str) -> String {
    let Some((before, body)) = text.split_once('<') else { return text.to_owned() };
    let code = body.split_once("Code>").and_then(|(_, rest)| rest.split_once('<'));
    format!("{before}{}", code.map_or("", |(code, _)| code))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{Store, StoreSettings, StoreUrl};

    #[test]
    fn nothing_is_uploaded_to_a_directory_while_it_is_not_mounted() {
        let root = tempfile::tempdir().unwrap();
        let (path, unmounted) = (root.path().join("store"), root.path().join("unmounted"));
        let url = StoreUrl::Directory(path.clone());
        let settings = StoreSettings { url, endpoint: None, region: None, credentials: None, ca_file: None };
        let store = Store::open(&settings, 1).unwrap();
        store.set_cluster("cluster");
        let put =
            |name: &str| store.execute(StoreRequest::Put(format!("cluster/{name}"), vec!["data".into()]));
        for name in [layout::OWNER, layout::IDENTITY, "topic/0/first"] {
            put(name).unwrap();
        }

        fs::rename(&path, &unmounted).unwrap();
        fs::create_dir(&path).unwrap();
        for name in ["topic/0/second", "metadata/backup"] {
            let error = put(name).unwrap_err();
            assert!(matches!(&error, StoreError::Failed(why) if why.contains("is mounted")), "{error}");
        }
        assert_eq!(fs::read_dir(&path).unwrap().count(), 0);

        fs::rename(&unmounted, &path).unwrap();
        put("topic/0/second").unwrap();
    }
}
