//! Feature levels. They control which formats the cluster may write, depending on what every node can read,
//! and which protocols clients use.
//!
//! A chronik-specific feature is allowed (level 1) once every broker has been seen running a version that
//! supports it. It is revoked if an older broker joins. Level 2 records that the feature has been used, and
//! from then on older nodes are rejected.
//!
//! `transaction.version` and the features for consumer, share and streams groups are Kafka's own and are
//! visible to clients. Administrators change them with UpdateFeatures.

use chronik_core_config::tables::is_new_in_kafka_4_4;
use chronik_core_coordinator::modern::{DEAD_LETTERS_LEVEL, Kind};
use chronik_net_codec::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use chronik_net_codec::messages::update_features_response::{UpdatableFeatureResult, UpdateFeaturesResponse};
use chronik_net_codec::peer_protocol::{
    CLIENT_METRICS_FROM, COMPACTION_FROM, GROUPS_FROM, KAFKA_4_4_FROM, SECURITY_FROM, TRANSACTIONS_FROM,
    WRITE_CACHING_FROM,
};
use chronik_net_codec::tags;
use chronik_wal_format::types::NodeId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::{AdminResponse, Controller, Plan, PlanContext, is_write_caching};
use crate::command::{
    CLIENT_METRICS, CLIENT_METRICS_USED, COMPACTION, COMPACTION_USED, Command, ConfigScope, FEATURES_EPOCH,
    GROUPS, GROUPS_USED, KAFKA_4_4, KAFKA_4_4_USED, LARGE_BATCHES, SECURITY, SECURITY_USED, TIERING,
    TRANSACTION_VERSION, TRANSACTION_VERSION_MAX, TRANSACTIONS, TRANSACTIONS_USED, WRITE_CACHING,
    WRITE_CACHING_USED,
};
use crate::names::{SHARE_STATE, TRANSACTION_STATE};
use crate::registry::{REGISTRY, node_feature};
use crate::store::StoreChange;

/// Kafka's upgrade type code for an upgrade; 2 and 3 are downgrades.
const UPGRADE: i8 = 1;
const UNSAFE_DOWNGRADE: i8 = 3;
/// Last UpdateFeatures version whose response has an entry per feature.
const LAST_VERSION_WITH_FEATURE_RESULTS: i16 = 1;

impl Controller {
    /// Revokes the unused features that an older broker does not support. `version` is that broker's peer
    /// protocol version.
    pub fn plan_feature_revocation(&mut self, version: u16) -> Plan<()> {
        let mut commands = Vec::new();
        if version < COMPACTION_FROM && self.speculative.feature_level(COMPACTION) == 1 {
            commands.push(set_feature_command(COMPACTION, 0));
        }
        if version < SECURITY_FROM && self.speculative.feature_level(SECURITY) == 1 {
            commands.push(set_feature_command(SECURITY, 0));
        }
        if version < TRANSACTIONS_FROM && self.speculative.feature_level(TRANSACTIONS) == 1 {
            commands.push(set_feature_command(TRANSACTIONS, 0));
            commands.extend(self.set_finalized_feature(TRANSACTION_VERSION, 0));
        }
        if version < KAFKA_4_4_FROM && self.speculative.feature_level(KAFKA_4_4) == 1 {
            let share = Kind::Share.feature();
            commands.push(set_feature_command(KAFKA_4_4, 0));
            commands.extend(self.set_finalized_feature(share, self.speculative.feature_level(share).min(1)));
        }
        if version < CLIENT_METRICS_FROM && self.speculative.feature_level(CLIENT_METRICS) == 1 {
            commands.push(set_feature_command(CLIENT_METRICS, 0));
        }
        if version < GROUPS_FROM && self.speculative.feature_level(GROUPS) == 1 {
            commands.extend(self.groups_feature_commands(0));
        }
        if version < WRITE_CACHING_FROM && self.speculative.feature_level(WRITE_CACHING) == 1 {
            commands.push(set_feature_command(WRITE_CACHING, 0));
        }
        self.finish(commands, (), Vec::new())
    }

    /// Enables the features that all brokers support. `version` is the lowest peer protocol version among
    /// them and is at least [`GROUPS_FROM`]. `is_compacted_by_default` is whether topics without their own cleanup
    /// policy are compacted.
    pub fn plan_features(&mut self, version: u16, is_compacted_by_default: bool) -> Plan<()> {
        let write_caching_level = i16::from(version >= WRITE_CACHING_FROM);
        let compaction = if is_compacted_by_default { COMPACTION_USED } else { 1 };
        let levels = [
            (LARGE_BATCHES, 1),
            (COMPACTION, compaction),
            (SECURITY, 1),
            (WRITE_CACHING, write_caching_level),
            (CLIENT_METRICS, i16::from(version >= CLIENT_METRICS_FROM)),
        ];
        let missing =
            levels.into_iter().filter(|(name, level)| self.speculative.feature_level(name) < *level);
        let mut commands: Vec<Command> =
            missing.map(|(name, level)| set_feature_command(name, level)).collect();
        if self.speculative.feature_level(TRANSACTIONS) == 0 {
            commands.push(set_feature_command(TRANSACTIONS, 1));
            commands.extend(self.set_finalized_feature(TRANSACTION_VERSION, TRANSACTION_VERSION_MAX));
        }
        let lacks_groups = self.speculative.feature_level(GROUPS) == 0;
        if lacks_groups {
            commands.extend(self.groups_feature_commands(1));
        }
        if version >= KAFKA_4_4_FROM && self.speculative.feature_level(KAFKA_4_4) == 0 {
            commands.push(set_feature_command(KAFKA_4_4, 1));
            // Share groups stay off if an administrator has turned them off.
            if lacks_groups || self.speculative.feature_level(Kind::Share.feature()) > 0 {
                commands.extend(self.set_finalized_feature(Kind::Share.feature(), DEAD_LETTERS_LEVEL));
            }
        }
        self.finish(commands, (), Vec::new())
    }

    /// Raises the feature level of tiered storage to `level`.
    pub fn plan_tiering(&mut self, level: i16) -> Plan<()> {
        let raise =
            (self.speculative.feature_level(TIERING) < level).then(|| set_feature_command(TIERING, level));
        self.finish(raise.into_iter().collect(), (), Vec::new())
    }

    /// Records whether a node serves the schema registry. `flag` is the field [`tags::REGISTRY`], and `is_supported`
    /// means that every node is known to support the registry.
    pub fn plan_registry_node(&mut self, flag: &[u8], is_supported: bool) -> Plan<Result<(), String>> {
        let state = &self.speculative;
        let is_allowed = state.feature_level(REGISTRY) > 0 || (is_supported && state.supports_compaction());
        match tags::decode_draining_flag(flag) {
            Some((node, serves)) if is_allowed && state.brokers().contains_key(&NodeId(node)) => {
                let commands = vec![
                    set_feature_command(REGISTRY, 1),
                    set_feature_command(&node_feature(NodeId(node)), serves.into()),
                ];
                self.finish(commands, Ok(()), Vec::new())
            }
            _ => self.finish(
                Vec::new(),
                Err("the cluster does not support the schema registry yet".into()),
                Vec::new(),
            ),
        }
    }

    /// Records the progress of deleting the objects of deleted topics.
    pub fn plan_store_changes(&mut self, changes: Vec<StoreChange>) -> Plan<()> {
        self.finish(
            changes.into_iter().map(|change| Command::ChangeStore { change }).collect(),
            (),
            Vec::new(),
        )
    }

    fn groups_feature_commands(&self, level: i16) -> impl Iterator<Item = Command> {
        Kind::ALL
            .into_iter()
            .flat_map(move |kind| self.set_finalized_feature(kind.feature(), level))
            .chain([set_feature_command(GROUPS, level)])
    }

    /// Marks the groups feature as used, before the first consumer, share or streams group is created.
    pub fn plan_use_of_groups(&mut self) -> Plan<()> {
        self.plan_mark_used(GROUPS, GROUPS_USED)
    }

    /// Marks the features of Kafka 4.4 as used, before a streams group gets the first static member.
    pub fn plan_use_of_kafka_4_4(&mut self) -> Plan<()> {
        self.plan_mark_used(KAFKA_4_4, KAFKA_4_4_USED)
    }

    fn plan_mark_used(&mut self, feature: &str, used_level: i16) -> Plan<()> {
        let mark =
            (self.speculative.feature_level(feature) > 0).then(|| set_feature_command(feature, used_level));
        self.finish(mark.into_iter().collect(), (), Vec::new())
    }

    /// Plans UpdateFeatures, versions 0 to 2. The updates are applied atomically.
    pub fn plan_feature_updates(
        &mut self,
        request: &UpdateFeaturesRequest,
        version: i16,
        context: &PlanContext<'_>,
    ) -> Plan<UpdateFeaturesResponse> {
        let mut commands = Vec::new();
        for update in &request.feature_updates {
            match self.validate_update(update, version) {
                Ok(()) => {
                    commands.extend(self.set_finalized_feature(&update.feature, update.max_version_level))
                }
                Err(reason) => {
                    let reason = format!(
                        "The update failed for all features since the following feature had an error: Invalid update \
                         version {} for feature {}. {reason}",
                        update.max_version_level, &*update.feature
                    );
                    let response = UpdateFeaturesResponse::default()
                        .with_error_code(ResponseError::InvalidUpdateVersion.code())
                        .with_error_message(Some(StrBytes::from_string(reason)));
                    return self.finish(Vec::new(), response, Vec::new());
                }
            }
        }
        if request.validate_only {
            commands.clear();
        }
        let row = |update: &FeatureUpdateKey| {
            UpdatableFeatureResult::default().with_feature(update.feature.clone()).with_error_message(None)
        };
        let mut response = UpdateFeaturesResponse::default().with_error_message(None);
        if version <= LAST_VERSION_WITH_FEATURE_RESULTS {
            response.results = request.feature_updates.iter().map(row).collect();
        }
        self.finish_request(commands, response, Vec::new(), context.request)
    }

    fn validate_update(&self, update: &FeatureUpdateKey, version: i16) -> Result<(), String> {
        let upgrade_type = match version {
            0 if update.allow_downgrade => UPGRADE + 1,
            0 => UPGRADE,
            _ => update.upgrade_type,
        };
        let (level, is_upgrade) = (update.max_version_level, upgrade_type == UPGRADE);
        if !(UPGRADE..=UNSAFE_DOWNGRADE).contains(&upgrade_type) {
            return Err("The controller does not support the given upgrade type.".to_owned());
        }
        if level < 0 {
            return Err("A feature version cannot be less than 0.".to_owned());
        }
        let (required_feature, level_max) = match &*update.feature {
            TRANSACTION_VERSION => (TRANSACTIONS, TRANSACTION_VERSION_MAX),
            name if name == Kind::Share.feature() && level > 1 => (KAFKA_4_4, DEAD_LETTERS_LEVEL),
            name if Kind::ALL.iter().any(|kind| kind.feature() == name) => (GROUPS, 1),
            _ => return Err("The cluster does not support this feature.".to_owned()),
        };
        if self.speculative.feature_level(required_feature) == 0 {
            return Err(
                "The feature can be changed once every node of the cluster has been upgraded and is up."
                    .to_owned(),
            );
        }
        if level > level_max {
            return Err(format!("The cluster only supports versions 0-{level_max}."));
        }
        let current = self.speculative.feature_level(&update.feature);
        if level < current && is_upgrade {
            return Err("Can't downgrade the version of this feature without setting the upgrade type to either safe or \
                        unsafe downgrade."
                .to_owned());
        }
        if level > current && !is_upgrade {
            return Err("Can't downgrade to a newer version.".to_owned());
        }
        Ok(())
    }

    /// Sets a client-visible feature and increments the features epoch, because clients use the response with
    /// the highest epoch.
    fn set_finalized_feature(&self, name: &str, level: i16) -> Vec<Command> {
        if self.speculative.feature_level(name) == level {
            return Vec::new();
        }
        let epoch = self.speculative.feature_level(FEATURES_EPOCH).saturating_add(1);
        vec![set_feature_command(name, level), set_feature_command(FEATURES_EPOCH, epoch)]
    }
}

/// Returns additional commands that mark a feature as used if `commands` need that feature.
pub(super) fn feature_use_commands(controller: &Controller, commands: &[Command]) -> Vec<Command> {
    let level = |name| controller.speculative.feature_level(name);
    let uses_transactions =
        |command: &Command| matches!(command, Command::CreateTopic { name, .. } if name == TRANSACTION_STATE);
    let uses_security = |command: &Command| {
        matches!(
            command,
            Command::ChangeAcls { .. }
                | Command::SetCredential { .. }
                | Command::ChangeQuotas { .. }
                | Command::ChangeTokens { .. }
        )
    };
    let uses_groups = |command: &Command| match command {
        Command::CreateTopic { name, .. } => name == SHARE_STATE,
        other => matches!(other, Command::ChangeConfigs { scope: ConfigScope::Group(_), .. }),
    };
    let sets_caching = |command: &Command| sets_config(command, is_write_caching);
    let mut marks = Vec::new();
    if level(KAFKA_4_4) < KAFKA_4_4_USED && commands.iter().any(needs_kafka_4_4) {
        marks.push(set_feature_command(KAFKA_4_4, KAFKA_4_4_USED));
    }
    if level(CLIENT_METRICS) < CLIENT_METRICS_USED && commands.iter().any(needs_client_metrics) {
        marks.push(set_feature_command(CLIENT_METRICS, CLIENT_METRICS_USED));
    }
    if level(WRITE_CACHING) < WRITE_CACHING_USED && commands.iter().any(sets_caching) {
        marks.push(set_feature_command(WRITE_CACHING, WRITE_CACHING_USED));
    }
    if level(GROUPS) < GROUPS_USED && commands.iter().any(uses_groups) {
        marks.push(set_feature_command(GROUPS, GROUPS_USED));
    }
    if level(SECURITY) < SECURITY_USED && commands.iter().any(uses_security) {
        marks.push(set_feature_command(SECURITY, SECURITY_USED));
    }
    if level(COMPACTION) < COMPACTION_USED && commands.iter().any(super::enables_compaction) {
        marks.push(set_feature_command(COMPACTION, COMPACTION_USED));
    }
    if level(TRANSACTIONS) < TRANSACTIONS_USED && commands.iter().any(uses_transactions) {
        marks.push(set_feature_command(TRANSACTIONS, TRANSACTIONS_USED));
    }
    marks
}

/// Whether a command sets a config for which `matches_name` is true.
fn sets_config(command: &Command, matches_name: fn(&str) -> bool) -> bool {
    match command {
        Command::CreateTopic { configs, .. } => configs.keys().any(|name| matches_name(name)),
        Command::ChangeConfigs { changes, .. } => {
            changes.iter().any(|(name, value)| matches_name(name) && value.is_some())
        }
        _ => false,
    }
}

/// Whether a command needs the feature [`KAFKA_4_4`].
pub(super) fn needs_kafka_4_4(command: &Command) -> bool {
    match command {
        Command::ChangeAcls { added, .. } => added.iter().any(|binding| binding.has_address_range()),
        other => sets_config(other, is_new_in_kafka_4_4),
    }
}

/// Whether a command needs the feature [`CLIENT_METRICS`].
pub(super) fn needs_client_metrics(command: &Command) -> bool {
    matches!(command, Command::ChangeConfigs { scope: ConfigScope::ClientMetrics(_), .. })
}

fn set_feature_command(name: &str, level: i16) -> Command {
    Command::SetFeature { name: name.to_owned(), level }
}

impl AdminResponse for UpdateFeaturesResponse {
    fn fail(&mut self, code: ResponseError) {
        if self.error_code == 0 {
            self.error_code = code.code();
            self.error_message = Some(StrBytes::from_string(code.to_string()));
            self.results.clear();
        }
    }
}
