//! Names that earlier releases exported, kept for existing callers. Each module here is mounted in the module whose
//! path it spells. Only re-exports and wrappers, which chronik's own code does not use.

pub(crate) mod root {
    pub use crate::commands::{
        cluster, cluster as cluster_command, config as config_command, store as store_command,
    };
    pub use crate::former::partition;
    pub use chronik_core_cli::{console, security as security_command};
    pub use chronik_core_mirror::command as mirror_command;
}

pub(crate) mod handlers_cluster {
    pub use crate::shard::controller::quorum::{
        QuorumMember, QuorumView, describe as describe_quorum, for_version as quorum_for_version,
    };
}

pub(crate) mod handlers_dispatch {
    pub use crate::handlers::dispatch::frame_or_close as frame_or_leave;
}

pub(crate) mod handlers_service {
    pub use crate::handlers::context::{HandlerContext as Broker, resolve, resolve_key, resolve_name};
}
