//! Reloads certificates without a restart. The node calls [`Reloader::reload_if_changed`] once a minute, and
//! [`Reloader::reload`] when an operator requests it. Each new connection uses the identity that is current
//! when the connection starts.
//!
//! Changes are detected by file contents rather than timestamps or inodes, because Kubernetes updates secrets
//! by swapping a symbolic link to their directory. The key and the certificate are written one after the
//! other, so they may briefly not match. The old identity then stays in use, and the files are checked again
//! later.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls_pki_types::UnixTime;

use super::error::TlsError;
use super::files::{Files, TlsSettings};
use super::links::{self, PeerIdentity};
use super::pem::FileContents;
use super::server::{self, ServerIdentity};
use super::sni::matches_host;
use super::stores::Passwords;

/// The result of a successful reload, for logging.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reloaded {
    /// Expiry time of the new certificate, in seconds since 1970.
    pub expires_at_s: i64,
    /// Warnings about settings that work but may be unintended.
    pub warnings: Vec<String>,
}

type Build<T> = Box<dyn Fn(&FileContents, Option<&T>) -> Result<(T, Reloaded), TlsError> + Send>;

/// Keeps an identity up to date with its files. If the files are invalid, the old identity stays in use.
pub struct Reloader<T = ServerIdentity> {
    files: Files,
    passwords: Passwords,
    build: Build<T>,
    current: Arc<ArcSwap<T>>,
    /// Fingerprint of the file contents that `current` was built from.
    fingerprint: [u8; 32],
    /// The last reported error, so that it is not reported again every minute.
    last_error: Option<TlsError>,
}

impl Reloader<ServerIdentity> {
    /// Loads a listener's identity for the first time.
    pub fn new(settings: TlsSettings) -> Result<Self, TlsError> {
        Self::with_passwords(settings, &Passwords::default())
    }

    /// Like [`Self::new`], for files that may have passwords.
    pub fn with_passwords(settings: TlsSettings, passwords: &Passwords) -> Result<Self, TlsError> {
        let files = settings.files.clone();
        Self::with_builder(files, passwords, move |contents, old| {
            let new = server::from_contents(&settings, contents, UnixTime::now())?;
            if let Some(old) = old {
                check_replacement(&settings, old, &new)?;
            }
            let reloaded = Reloaded { expires_at_s: new.expires_at_s, warnings: new.warnings.clone() };
            Ok((new, reloaded))
        })
    }
}

impl Reloader<PeerIdentity> {
    /// Loads the identity for a node's peer connections for the first time.
    pub fn for_peers(files: Files) -> Result<Self, TlsError> {
        Self::for_peers_with_passwords(files, &Passwords::default())
    }

    /// Like [`Self::for_peers`], for files that may have passwords.
    pub fn for_peers_with_passwords(files: Files, passwords: &Passwords) -> Result<Self, TlsError> {
        let paths = files.clone();
        Self::with_builder(files, passwords, move |contents, _| {
            let new = links::from_contents(&paths, contents, UnixTime::now())?;
            let reloaded = Reloaded { expires_at_s: new.expires_at_s, warnings: new.warnings.clone() };
            Ok((new, reloaded))
        })
    }

    /// Makes reloads reject a certificate that is no longer for `host`, against which the other nodes check it. Open
    /// connections would hide that mistake until they break. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn keeping_host(self, host: String) -> Self {
        let (build, path) = (self.build, self.files.certificate.clone());
        let checked: Build<PeerIdentity> = Box::new(move |contents, old| {
            let (new, reloaded) = build(contents, old)?;
            if old.is_some_and(|old| matches_host(&old.names, &host)) && !matches_host(&new.names, &host) {
                return Err(TlsError::new(
                    path.display(),
                    format!("is no longer for '{host}', the host of this node's raft address"),
                    "install this node's own certificate, or restart the node on its new address",
                ));
            }
            Ok((new, reloaded))
        });
        Self { build: checked, ..self }
    }
}

impl<T> Reloader<T> {
    fn with_builder(
        files: Files,
        passwords: &Passwords,
        build: impl Fn(&FileContents, Option<&T>) -> Result<(T, Reloaded), TlsError> + Send + 'static,
    ) -> Result<Self, TlsError> {
        let contents = FileContents::read(&files, passwords)?;
        let (first, _) = build(&contents, None)?;
        Ok(Self {
            files,
            passwords: passwords.clone(),
            build: Box::new(build),
            current: Arc::new(ArcSwap::from_pointee(first)),
            fingerprint: contents.fingerprint(),
            last_error: None,
        })
    }

    /// Returns the shared handle to the current identity. The handle stays valid across reloads.
    #[must_use]
    pub fn current(&self) -> Arc<ArcSwap<T>> {
        Arc::clone(&self.current)
    }

    /// Reloads the files if their contents have changed. Returns `None` if there is nothing to report: the
    /// files are unchanged, or still have the same error.
    pub fn reload_if_changed(&mut self) -> Option<Result<Reloaded, TlsError>> {
        let result = FileContents::read(&self.files, &self.passwords).and_then(|contents| {
            if contents.fingerprint() == self.fingerprint {
                return Ok(None);
            }
            self.install(&contents).map(Some)
        });
        match result {
            Ok(reloaded) => {
                self.last_error = None;
                reloaded.map(Ok)
            }
            Err(failure) if self.last_error.as_ref() == Some(&failure) => None,
            Err(failure) => {
                self.last_error = Some(failure.clone());
                Some(Err(failure))
            }
        }
    }

    /// Reloads the files unconditionally and always returns the result. Cached sessions are dropped.
    pub fn reload(&mut self) -> Result<Reloaded, TlsError> {
        let result =
            FileContents::read(&self.files, &self.passwords).and_then(|contents| self.install(&contents));
        self.last_error = result.as_ref().err().cloned();
        result
    }

    fn install(&mut self, contents: &FileContents) -> Result<Reloaded, TlsError> {
        let (new, reloaded) = (self.build)(contents, Some(&self.current.load()))?;
        self.current.store(Arc::new(new));
        self.fingerprint = contents.fingerprint();
        Ok(reloaded)
    }
}

/// Checks that the new certificate may replace the old one. A changed subject or a missing host name is
/// rejected by default, because it is more often caused by a wrong file than by an intended change.
fn check_replacement(
    settings: &TlsSettings,
    old: &ServerIdentity,
    new: &ServerIdentity,
) -> Result<(), TlsError> {
    let location = settings.files.certificate.display();
    if !settings.allow_dn_changes && old.subject != new.subject {
        let problem = format!("is now for '{}', not for '{}'", new.subject, old.subject);
        return Err(TlsError::new(
            location,
            problem,
            "set ssl.allow.dn.changes=true if this is intended, or restart",
        ));
    }
    let missing_name = old.names.iter().find(|name| !new.names.contains(name));
    if let Some(missing_name) = missing_name.filter(|_| !settings.allow_san_changes) {
        let problem = format!("is no longer for the host '{missing_name}'");
        return Err(TlsError::new(
            location,
            problem,
            "set ssl.allow.san.changes=true if this is intended, or restart",
        ));
    }
    Ok(())
}

#[doc(hidden)]
pub use crate::former::tls_reloader::*;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::tests::{Fixture, HOST, connect, crl_pem, send_and_receive};
    use crate::tls::{ClientAuth, IssuedCertificate};

    fn node(fixture: &Fixture, hosts: &[&str]) -> IssuedCertificate {
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        fixture.authority.issue_node_certificate(&hosts, 3).unwrap()
    }

    /// Returns the certificate that the server presents to a new client.
    fn presented_certificate(fixture: &Fixture, current: &ArcSwap<ServerIdentity>) -> Vec<u8> {
        let (client, _) = connect(&fixture.client(None), &current.load().config).unwrap();
        client.peer_certificates().unwrap()[0].to_vec()
    }

    #[test]
    fn reload_affects_only_new_connections() {
        let fixture = Fixture::new();
        let mut reloader = Reloader::new(fixture.settings(ClientAuth::None)).unwrap();
        let current = reloader.current();
        let before = presented_certificate(&fixture, &current);
        let (mut client, mut server) = connect(&fixture.client(None), &current.load().config).unwrap();
        assert_eq!(reloader.reload_if_changed(), None);

        fixture.write_node_identity(&node(&fixture, &[HOST, "10.0.0.1", "more.example"]));
        let reloaded = reloader.reload_if_changed().unwrap().unwrap();
        assert_eq!(reloaded.expires_at_s, current.load().expires_at_s);
        assert_eq!(reloader.reload_if_changed(), None);
        assert_ne!(presented_certificate(&fixture, &current), before);
        assert_eq!(send_and_receive(&mut client, &mut server, b"still here"), b"still here");
    }

    #[test]
    fn no_connection_fails_while_certificates_are_replaced() {
        let fixture = Fixture::new();
        let mut reloader = Reloader::new(fixture.settings(ClientAuth::None)).unwrap();
        let (current, client) = (reloader.current(), fixture.client(None));
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    for _ in 0..50 {
                        let (mut client, mut server) = connect(&client, &current.load().config).unwrap();
                        send_and_receive(&mut server, &mut client, b"x");
                    }
                });
            }
            for _ in 0..10 {
                fixture.write_node_identity(&node(&fixture, &[HOST, "10.0.0.1"]));
                assert!(reloader.reload_if_changed().unwrap().is_ok());
            }
        });
    }

    #[test]
    fn half_written_files_keep_the_old_identity_until_they_match() {
        let fixture = Fixture::new();
        let mut reloader = Reloader::new(fixture.settings(ClientAuth::None)).unwrap();
        let current = reloader.current();
        let before = presented_certificate(&fixture, &current);
        let new = node(&fixture, &[HOST, "10.0.0.1"]);

        fixture.write("node.pem", &new.certificate_pem);
        let failure = reloader.reload_if_changed().unwrap().unwrap_err().to_string();
        assert!(failure.contains("is not the key of the certificate"), "{failure}");
        assert_eq!(reloader.reload_if_changed(), None, "the same error is reported once");
        assert!(reloader.reload().is_err(), "an explicit reload always reports it");
        fixture.write("node.key", "");
        assert!(reloader.reload_if_changed().unwrap().unwrap_err().to_string().contains("is empty"));
        assert_eq!(presented_certificate(&fixture, &current), before);

        fixture.write("node.key", &new.key_pem);
        assert!(reloader.reload_if_changed().unwrap().is_ok());
        assert_ne!(presented_certificate(&fixture, &current), before);
    }

    #[test]
    fn another_subject_or_fewer_hosts_must_be_allowed() {
        let fixture = Fixture::new();
        let mut settings = fixture.settings(ClientAuth::None);
        let mut strict = Reloader::new(settings.clone()).unwrap();
        fixture.write_node_identity(&node(&fixture, &[HOST]));
        let failure = strict.reload_if_changed().unwrap().unwrap_err().to_string();
        assert!(
            failure.contains("no longer for the host '10.0.0.1'; set ssl.allow.san.changes=true"),
            "{failure}"
        );
        fixture.write_node_identity(&node(&fixture, &["new.example", HOST, "10.0.0.1"]));
        let failure = strict.reload_if_changed().unwrap().unwrap_err().to_string();
        assert!(failure.contains("is now for 'CN=new.example', not for 'CN=node1.example'"), "{failure}");

        (settings.allow_dn_changes, settings.allow_san_changes) = (true, true);
        let mut lenient = Reloader::new(settings).unwrap();
        fixture.write_node_identity(&node(&fixture, &["other.example"]));
        assert!(lenient.reload_if_changed().unwrap().is_ok());
    }

    #[test]
    fn a_revocation_ends_stored_sessions() {
        let fixture = Fixture::new();
        fixture.write("revoked.pem", &crl_pem(&fixture.authority, &[]));
        let mut settings = fixture.settings(ClientAuth::Required);
        settings.files.revoked = Some(fixture.path("revoked.pem"));
        let mut reloader = Reloader::new(settings).unwrap();
        let mallory = fixture.authority.issue_client_certificate("mallory", 1).unwrap();
        let client = fixture.client(Some(&mallory));
        let dial = || {
            let (mut client, mut server) = connect(&client, &reloader.current.load().config)?;
            send_and_receive(&mut server, &mut client, b"x");
            Ok::<_, rustls::Error>(server.handshake_kind())
        };
        dial().unwrap();
        assert_eq!(dial(), Ok(Some(rustls::HandshakeKind::Resumed)));
        fixture.write("revoked.pem", &crl_pem(&fixture.authority, &[&mallory]));
        assert!(reloader.reload_if_changed().unwrap().is_ok());
        let error = connect(&client, &reloader.current.load().config).unwrap_err();
        assert!(error.to_string().contains("Revoked"), "{error}");
    }

    #[test]
    fn a_peer_certificate_is_not_replaced_by_one_for_another_host() {
        let fixture = Fixture::new();
        let mut reloader = Reloader::for_peers(fixture.files()).unwrap().keeping_host(HOST.to_owned());
        fixture.write_node_identity(&node(&fixture, &["other.example", "10.0.0.1"]));
        let failure = reloader.reload().unwrap_err().to_string();
        assert!(failure.contains("is no longer for 'node1.example'"), "{failure}");
        assert!(matches_host(&reloader.current().load().names, HOST));
        fixture.write_node_identity(&node(&fixture, &[HOST]));
        assert!(reloader.reload().is_ok());
    }

    #[test]
    fn peer_certificates_are_reloaded_for_both_directions() {
        let fixture = Fixture::new();
        let mut reloader = Reloader::for_peers(fixture.files()).unwrap();
        let old = reloader.current().load_full();
        fixture.write_node_identity(&node(&fixture, &[HOST]));
        assert!(reloader.reload_if_changed().unwrap().is_ok());
        let new = reloader.current().load_full();
        let (client, server) = connect(&new.client, &old.server).unwrap();
        assert_ne!(client.peer_certificates(), server.peer_certificates());
        assert!(connect(&old.client, &new.server).is_ok());
    }
}
