//! Loads a node's certificates at startup, and reloads them when their files change.
//!
//! Owned by the main thread. Shards get the current certificates through [`NodeSecurity`] and the peer
//! network.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_core_config::server::security::{LinksMode, SecurityConfig};
use chronik_net::peer::security::LinkTls;
use chronik_security::sasl::bearer;
use chronik_security::sasl::delegation::Secret;
use chronik_security::tls::{MappingRules, PeerIdentity, Reloaded, Reloader, ServerIdentity, TlsError};

use super::{ListenerSecurityContext, NodeSecurity};

/// A security configuration error that prevents startup. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// A certificate cannot be used.
    #[error("{place}: {source}")]
    Certificate {
        /// The listener or endpoint that uses the certificate.
        place: String,
        /// The underlying error.
        source: TlsError,
    },
    /// The principal mapping rules are invalid.
    #[error("ssl.principal.mapping.rules: {0}")]
    Mapping(String),
    /// OAuth bearer token validation cannot be set up.
    #[error("[oauth]: {0}")]
    Bearer(#[from] bearer::SettingsError),
    /// The delegation token secret cannot be loaded.
    #[error("users.token_secret: {0}")]
    TokenSecret(String),
}

/// The reloaders for a node's certificate files.
pub struct CertificateReloaders {
    listeners: Vec<(String, Reloader<ServerIdentity>)>,
    admin: Option<Reloader<ServerIdentity>>,
    console: Option<Reloader<ServerIdentity>>,
    registry: Option<Reloader<ServerIdentity>>,
    links: Option<Reloader<PeerIdentity>>,
}

impl CertificateReloaders {
    /// Loads the node's certificates, keys and secrets.
    ///
    /// # Errors
    /// The first item that cannot be used.
    pub fn open(config: &SecurityConfig) -> Result<(Self, NodeSecurity), SecurityError> {
        let (mut listeners, mut security_by_listener) = (Vec::new(), BTreeMap::new());
        let open = |settings| Reloader::with_passwords(settings, &config.passwords);
        for (name, listener) in &config.listeners {
            let location = || format!("listener {name}");
            let reloader = listener.tls.clone().map(open).transpose();
            let reloader =
                reloader.map_err(|source| SecurityError::Certificate { place: location(), source })?;
            let listener_security = ListenerSecurityContext {
                protocol: listener.protocol,
                mechanisms: listener.mechanisms.clone(),
                identity: reloader.as_ref().map(Reloader::current),
                mapping: MappingRules::parse(&listener.mapping).map_err(SecurityError::Mapping)?,
                reauthenticate_ms: listener.reauthenticate_ms,
            };
            security_by_listener.insert(name.clone(), Arc::new(listener_security));
            listeners.extend(reloader.map(|reloader| (location(), reloader)));
        }
        let open_http = |place: &str, settings: &Option<_>| {
            settings
                .clone()
                .map(open)
                .transpose()
                .map_err(|source| SecurityError::Certificate { place: place.into(), source })
        };
        let admin = open_http("admin endpoint", &config.admin)?;
        let console = open_http("console", &config.console)?;
        let registry = open_http("schema registry", &config.registry)?;
        let files = config.links.files.clone().filter(|_| config.links.mode != LinksMode::Plain);
        let links =
            files.map(|files| Reloader::for_peers_with_passwords(files, &config.passwords)).transpose();
        let links =
            links.map_err(|source| SecurityError::Certificate { place: "[tls] links".into(), source })?;
        // When fetching the OAuth signing keys, trust the node's configured CAs in addition to the system's.
        let trusted = config.trusted.clone();
        let start =
            |settings| bearer::TokenValidator::start_with_passwords(settings, trusted, &config.passwords);
        let bearer = config.bearer.clone().map(start).transpose()?;
        let mut security = NodeSecurity::new(security_by_listener, config.authorization.clone(), bearer);
        let secret = config.token_secret.as_deref().map(Secret::read);
        security.token_secret = secret.transpose().map_err(SecurityError::TokenSecret)?;
        security.sets_users_without_tls = config.sets_users_without_tls;
        security.limits.clone_from(&config.limits);
        Ok((Self { listeners, admin, console, registry, links }, security))
    }

    /// Makes reloads keep a peer certificate for `host`, which the node advertises to the others. Internal.
    #[doc(hidden)]
    pub fn keep_peer_host(&mut self, host: &str) {
        self.links = self.links.take().map(|links| links.keeping_host(host.to_owned()));
    }

    /// Returns the TLS identity of the admin endpoint.
    #[must_use]
    pub fn admin(&self) -> Option<Arc<arc_swap::ArcSwap<ServerIdentity>>> {
        self.admin.as_ref().map(Reloader::current)
    }

    /// Returns the TLS identity of the web console.
    #[must_use]
    pub fn console(&self) -> Option<Arc<arc_swap::ArcSwap<ServerIdentity>>> {
        self.console.as_ref().map(Reloader::current)
    }

    /// Returns the TLS identity of the schema registry.
    #[must_use]
    pub fn registry(&self) -> Option<Arc<arc_swap::ArcSwap<ServerIdentity>>> {
        self.registry.as_ref().map(Reloader::current)
    }

    /// Returns the TLS identity that this node presents to peers.
    #[must_use]
    pub fn peer_identity(&self) -> Option<Arc<arc_swap::ArcSwap<PeerIdentity>>> {
        self.links.as_ref().map(Reloader::current)
    }

    /// Returns the TLS server and client configurations for peer connections.
    #[must_use]
    pub fn links(&self) -> Option<LinkTls> {
        let identity = self.links.as_ref()?.current().load_full();
        Some(LinkTls { server: identity.server.clone(), client: identity.client.clone() })
    }

    /// Reloads the certificates whose files have changed, or all of them if `is_forced` is set.
    pub fn reload_if_changed(&mut self, is_forced: bool) {
        for (location, reloader) in &mut self.listeners {
            reload_and_log(location, reloader, is_forced);
        }
        for (place, reloader) in [
            ("admin endpoint", &mut self.admin),
            ("console", &mut self.console),
            ("schema registry", &mut self.registry),
        ] {
            reloader.iter_mut().for_each(|reloader| reload_and_log(place, reloader, is_forced));
        }
        if let Some(reloader) = &mut self.links {
            reload_and_log("links", reloader, is_forced);
        }
    }
}

fn reload_and_log<T>(location: &str, reloader: &mut Reloader<T>, is_forced: bool) {
    match if is_forced { Some(reloader.reload()) } else { reloader.reload_if_changed() } {
        None => {}
        Some(Ok(Reloaded { expires_at_s, warnings })) => {
            tracing::info!(place = location, expires_at_s, "certificate reloaded: new connections use it");
            warnings.iter().for_each(|warning| tracing::warn!(place = location, "{warning}"));
        }
        Some(Err(error)) => {
            tracing::error!(place = location, %error, "certificate not loaded: the old one stays in use");
        }
    }
}

#[doc(hidden)]
pub use crate::former::reloaders::*;
