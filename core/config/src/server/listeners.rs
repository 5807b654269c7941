//! The Kafka listeners of a node: their bind addresses and advertised addresses. Pure.
//!
//! `[bind] kafka` creates a plaintext listener, by default on loopback. If a secured listener exists, the
//! plaintext one is created only when configured explicitly, because it would otherwise be an unintended
//! unauthenticated entry point.

use std::collections::BTreeMap;

use chronik_security::client::Protocol;
use chronik_wal_format::types::NodeId;

use super::address_check::is_wildcard;
use super::settings::Settings;
use super::{DEFAULT_LISTENER, Listener, Peer, ServerConfigError};
use crate::endpoint::Endpoint;

/// Default port of the plaintext listener.
const DEFAULT_PORT: u16 = 9092;

/// A listener as configured, before defaults are applied.
struct ListenerDraft {
    name: String,
    bind_key: String,
    advertise_key: String,
    bind: Endpoint,
    advertise: Option<Endpoint>,
}

impl Settings {
    /// Returns the listeners by name. `own_peer` is this node's entry in the peer list, and `protocols` has each
    /// listener's security protocol.
    pub(super) fn listeners(
        &self,
        own_peer: Option<(NodeId, &Peer)>,
        protocols: &BTreeMap<String, Protocol>,
    ) -> Result<BTreeMap<String, Listener>, ServerConfigError> {
        let is_secured = protocols.values().any(|protocol| *protocol != Protocol::Plaintext);
        let mut drafts: Vec<ListenerDraft> = self.default_listener(is_secured)?.into_iter().collect();
        for name in self.subtable_names("listeners") {
            let draft = self.named_listener(name)?;
            let (name, bind_key) = (&draft.name, &draft.bind_key);
            if drafts.iter().any(|other| draft.bind.port != 0 && other.bind == draft.bind) {
                let problem = format!("listener {name} binds the same address as another listener");
                return Err(self.error(bind_key, problem));
            }
            if drafts.iter().any(|other| other.name == *name) {
                let problem =
                    format!("listener name {name} is already used by [bind] kafka: choose another name");
                return Err(self.error(bind_key, problem));
            }
            drafts.push(draft);
        }
        if drafts.is_empty() {
            let problem = "bind.kafka is empty and there is no other listener: specify an address";
            return Err(self.error("bind.kafka", problem.to_owned()));
        }
        if let Some((node, own_peer)) = own_peer {
            match drafts.iter_mut().find(|draft| !is_secured && draft.name == DEFAULT_LISTENER) {
                // If all listeners are plaintext, the peer entry always refers to the default listener.
                Some(default_draft) => _ = default_draft.advertise.get_or_insert(own_peer.kafka.clone()),
                None => self.apply_peer_address(&mut drafts, node, &own_peer.kafka)?,
            }
        }
        let resolved = drafts.into_iter().map(|draft| {
            let ListenerDraft { name, bind_key, advertise_key, bind, advertise } = draft;
            let listener = resolve_listener(&bind_key, &advertise_key, bind, advertise);
            let listener = listener
                .map_err(|problem| self.error(self.first_set_key(&advertise_key, &bind_key), problem))?;
            Ok((name, listener))
        });
        resolved.collect()
    }

    /// Returns the plaintext listener of `[bind] kafka`, if there is one.
    fn default_listener(&self, is_secured: bool) -> Result<Option<ListenerDraft>, ServerConfigError> {
        let (bind_key, advertise_key) = ("bind.kafka", "advertise.kafka");
        let bind = match self.text(bind_key) {
            // An empty value disables the listener, overriding a value that a container image may have set.
            Some("") => return Ok(None),
            Some(_) => self.endpoint(bind_key)?,
            None if is_secured => {
                return match self.text(advertise_key) {
                    None | Some("") => Ok(None),
                    Some(_) => {
                        let problem = "advertise.kafka applies to the plaintext listener of bind.kafka, which is not \
                             created by default when secured listeners exist: set listeners.NAME.advertise \
                             instead, or set bind.kafka";
                        Err(self.error(advertise_key, problem.to_owned()))
                    }
                };
            }
            None => None,
        };
        let bind = bind.unwrap_or(Endpoint { host: "127.0.0.1".into(), port: DEFAULT_PORT });
        Ok(Some(ListenerDraft {
            name: DEFAULT_LISTENER.to_owned(),
            bind_key: bind_key.to_owned(),
            advertise_key: advertise_key.to_owned(),
            bind,
            advertise: self.endpoint(advertise_key)?,
        }))
    }

    /// Returns the listener of a `[listeners.NAME]` table.
    fn named_listener(&self, name: String) -> Result<ListenerDraft, ServerConfigError> {
        let bind_key = format!("listeners.{name}.bind");
        let advertise_key = format!("listeners.{name}.advertise");
        let well_formed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        if name.is_empty() || !name.bytes().all(well_formed) {
            let problem = format!("listener name '{name}': use letters, digits, '_' and '-'");
            return Err(self.error(&bind_key, problem));
        }
        let Some(bind) = self.endpoint(&bind_key)? else {
            let existing_key = self.values.keys().find(|key| key.starts_with(&format!("listeners.{name}.")));
            let problem = format!("listener {name} has no bind address: add {bind_key}");
            return Err(self.error(existing_key.unwrap_or(&bind_key), problem));
        };
        let advertise = self.endpoint(&advertise_key)?;
        Ok(ListenerDraft { name, bind_key, advertise_key, bind, advertise })
    }

    /// Finds the listener that this node's entry in the peer list refers to. If that listener has no
    /// advertised address, the entry's address becomes its advertised address.
    fn apply_peer_address(
        &self,
        drafts: &mut [ListenerDraft],
        node: NodeId,
        peer_endpoint: &Endpoint,
    ) -> Result<(), ServerConfigError> {
        if drafts.iter().any(|draft| draft.advertise.as_ref().unwrap_or(&draft.bind) == peer_endpoint) {
            return Ok(());
        }
        let is_only_listener = drafts.len() == 1;
        let mut unadvertised: Vec<&mut ListenerDraft> =
            drafts.iter_mut().filter(|draft| draft.advertise.is_none()).collect();
        // The advertised port usually equals the bound port. If no listener has that port, the entry can
        // refer only to the node's sole listener or to the default listener.
        let matching_index =
            unadvertised.iter().position(|draft| draft.bind.port == peer_endpoint.port).or_else(|| {
                unadvertised.iter().position(|draft| is_only_listener || draft.name == DEFAULT_LISTENER)
            });
        if let Some(matching_index) = matching_index {
            unadvertised[matching_index].advertise = Some(peer_endpoint.clone());
            return Ok(());
        }
        let known: Vec<String> = drafts
            .iter()
            .map(|ListenerDraft { name, bind, advertise, .. }| {
                let Endpoint { host, port } = advertise.as_ref().unwrap_or(bind);
                format!("{name} at {host}:{port}")
            })
            .collect();
        let (key, Endpoint { host, port }) = (format!("peers.{node}.kafka"), peer_endpoint);
        let problem = format!(
            "{key} = {host}:{port} matches none of this node's listeners ({}): use the address of one of \
             them",
            known.join(", ")
        );
        Err(self.error(&key, problem))
    }
}

/// Builds a listener. The advertised address defaults to the bind address, unless that is a wildcard address.
pub(super) fn resolve_listener(
    bind_key: &str,
    advertise_key: &str,
    bind: Endpoint,
    advertise: Option<Endpoint>,
) -> Result<Listener, String> {
    let is_wildcard_endpoint = |endpoint: &Endpoint| is_wildcard(&endpoint.host);
    match advertise {
        Some(advertise) if is_wildcard_endpoint(&advertise) => Err(format!(
            "{advertise_key} = {}: a wildcard address cannot be connected to; specify a host",
            advertise.host
        )),
        Some(advertise) => Ok(Listener { bind, advertise }),
        None if is_wildcard_endpoint(&bind) => Err(format!(
            "{bind_key} listens on all interfaces, so an advertised address is required: set \
             {advertise_key} = HOST:PORT"
        )),
        None => Ok(Listener { advertise: bind.clone(), bind }),
    }
}
