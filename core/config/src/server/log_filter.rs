//! Validates log levels in the format of `--log`: `info`, `info,chronik_core=debug`. An unknown word is
//! rejected with a suggestion. Without this check, the `tracing` filter would treat the word as a module name
//! and silence all other modules.

use crate::suggest::nearest;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// The crates that log, and the audit log's target.
const CRATES: [&str; 28] = [
    "audit",
    "chronik_core",
    "chronik_core_balancer",
    "chronik_core_cli",
    "chronik_core_config",
    "chronik_core_coordinator",
    "chronik_core_metadata",
    "chronik_core_mirror",
    "chronik_core_registry",
    "chronik_core_security",
    "chronik_core_shard",
    "chronik_core_shard_metrics",
    "chronik_core_shard_partition",
    "chronik_core_web",
    "chronik_net",
    "chronik_net_client",
    "chronik_net_codec",
    "chronik_raft",
    "chronik_security",
    "chronik_server",
    "chronik_text",
    "chronik_wal",
    "chronik_wal_format",
    "glommio",
    "raft",
    "rustls",
    "ureq",
    "ureq_proto",
];

/// Module paths that filters may name, and the log target of each one's code.
const ALIASES: [(&str, &str); 14] = [
    ("chronik_core::admin::signpost", "chronik_net_client::signpost"),
    ("chronik_core::config", "chronik_core_config"),
    ("chronik_core::coordinator", "chronik_core_coordinator"),
    ("chronik_core::handlers::configs", "chronik_core::handlers::cluster::configs"),
    ("chronik_core::handlers::metadata_changes", "chronik_core::handlers::cluster::metadata_changes"),
    ("chronik_core::handlers::rights", "chronik_core::handlers::authorization"),
    ("chronik_core::handlers::transaction_admin", "chronik_core::handlers::transactions::transaction_admin"),
    ("chronik_core::metadata", "chronik_core_metadata"),
    ("chronik_core::metrics", "chronik_core_shard::metrics"),
    ("chronik_core::mirror", "chronik_core_mirror"),
    ("chronik_core::security", "chronik_core_security"),
    ("chronik_core::shard", "chronik_core_shard"),
    ("chronik_core::web", "chronik_core_web"),
    ("chronik_net::codec", "chronik_net_codec"),
];

/// Former log targets, and the current target of each one's code.
const RENAMED_TARGETS: [(&str, &str); 13] = [
    ("chronik_core::node::opening", "chronik_core::node::accept_clients"),
    ("chronik_core::node::sparing_disk", "chronik_core::node::disk"),
    ("chronik_core::runtime::links", "chronik_core::runtime::peers"),
    ("chronik_core_coordinator::modern", "chronik_core_coordinator::group::modern"),
    ("chronik_core_security::keepers", "chronik_core_security::reloaders"),
    ("chronik_core_shard::metrics", "chronik_core_shard_metrics"),
    ("chronik_core_shard::partition", "chronik_core_shard_partition"),
    ("chronik_core_shard::space", "chronik_core_shard::disk_space"),
    ("chronik_core_shard::stop", "chronik_core_shard::shutdown"),
    ("chronik_core_shard::turn", "chronik_core_shard::step"),
    ("chronik_net_client::signpost", "chronik_net_client::local_admin"),
    ("chronik_raft::log", "chronik_raft::logger"),
    ("chronik_security::sasl::keeper", "chronik_security::sasl::jwks_refresh"),
];

/// Returns the filter for these log levels, with each aliased or former module path replaced by its log target.
#[must_use]
pub fn log_filter(levels: &str) -> String {
    let parts = levels.split(',').map(|part| translate(&translate(part, &ALIASES), &RENAMED_TARGETS));
    parts.collect::<Vec<_>>().join(",")
}

fn translate(part: &str, targets: &[(&str, &str)]) -> String {
    let replaced = targets.iter().find_map(|(path, target)| {
        let rest = part.trim_start().strip_prefix(path)?;
        (rest.is_empty() || rest.starts_with([':', '=', '[', ' '])).then(|| format!("{target}{rest}"))
    });
    replaced.unwrap_or_else(|| part.to_owned())
}

/// Validates log levels. The error describes the problem and the fix.
pub(super) fn check(levels: &str) -> Result<(), String> {
    // Brackets select spans and fields, which only the filter itself can parse.
    if levels.contains('[') {
        return Ok(());
    }
    for part in levels.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        match part.rsplit_once('=') {
            Some((module, level)) => {
                check_module(module)?;
                if !is_level(level) {
                    return Err(unknown_name_error("level", level, &LEVELS));
                }
            }
            None if is_level(part) => {}
            None => match CRATES.contains(&part.split("::").next().unwrap_or(part)) {
                true => {}
                false => return Err(unknown_name_error("level", part, &[&LEVELS[..], &CRATES[..]].concat())),
            },
        }
    }
    Ok(())
}

/// Validates a module name. Modules of third-party crates are always accepted, since naming one is harmless.
fn check_module(module: &str) -> Result<(), String> {
    let name = module.split("::").next().unwrap_or(module);
    let is_chronik_crate = name.starts_with("chronik");
    if is_chronik_crate && !CRATES.contains(&name) {
        Err(unknown_name_error("module", name, &CRATES))
    } else {
        Ok(())
    }
}

fn is_level(text: &str) -> bool {
    let is_name = LEVELS.iter().any(|level| level.eq_ignore_ascii_case(text));
    is_name || matches!(text.as_bytes(), [b'0'..=b'5'])
}

fn unknown_name_error(what: &str, word: &str, known: &[&str]) -> String {
    let hint = match nearest(word, known.iter().copied()) {
        Some(suggestion) => format!("did you mean {suggestion}?"),
        None => format!("valid values are {}", known.join(", ")),
    };
    format!("there is no {what} '{word}'; {hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_module_name_selects_the_renamed_module() {
        assert_eq!(
            log_filter("chronik_core::shard::turn=debug,chronik_core_shard::stop=off"),
            "chronik_core_shard::step=debug,chronik_core_shard::shutdown=off"
        );
        assert_eq!(
            log_filter(
                "chronik_core::security::keepers=debug,chronik_core::mirror::fetcher,chronik_core::http"
            ),
            "chronik_core_security::reloaders=debug,chronik_core_mirror::fetcher,chronik_core::http"
        );
    }

    #[test]
    fn accepts_valid_levels_and_suggests_fixes_for_invalid_ones() {
        for valid_filter in [
            "info",
            "INFO",
            "",
            "off",
            "3",
            "info,chronik_core=debug",
            "warn, chronik_net::peer=trace",
            "chronik_core",
            "info,chronik_security=debug,audit=off",
            "chronik_security::tls,rustls,ureq,audit",
            "chronik_raft::raft_rs",
            "info,somebody=off",
            "info,[request{api=1}]=debug",
        ] {
            assert_eq!(check(valid_filter), Ok(()), "{valid_filter}");
        }
        for (wrong, expected) in [
            ("inof", "there is no level 'inof'; did you mean info?"),
            ("warning", "there is no level 'warning'; did you mean warn?"),
            (
                "info,chronik_core=verbose",
                "there is no level 'verbose'; valid values are off, error, warn, info, debug, trace",
            ),
            ("chronik_cor=debug", "there is no module 'chronik_cor'; did you mean chronik_core?"),
            ("chronik=debug", "there is no module 'chronik'; valid values are"),
            ("chronik-core", "there is no level 'chronik-core'; did you mean chronik_core?"),
        ] {
            let error = check(wrong).unwrap_err();
            assert!(error.starts_with(expected), "{wrong}: {error}");
        }
    }

    #[test]
    fn module_paths_of_split_crates_are_translated() {
        assert_eq!(
            log_filter(
                "info,chronik_core::shard=debug,chronik_core::metadata::state,chronik_core::metrics[x]=off"
            ),
            "info,chronik_core_shard=debug,chronik_core_metadata::state,chronik_core_shard_metrics[x]=off"
        );
        for same in ["chronik_core=debug", "chronik_core::handlers=trace", "chronik_core::sharding=off", ""] {
            assert_eq!(log_filter(same), same);
        }
    }

    #[test]
    fn every_chronik_crate_that_logs_is_a_valid_target() {
        let lock = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../Cargo.lock")).unwrap();
        let logging = lock.split("\nname = \"").filter(|package| package.contains("\n \"tracing\","));
        let names = logging.filter_map(|package| package.split('"').next());
        let chronik_crates: Vec<&str> =
            names.filter(|name| name.starts_with("chronik-") && *name != "chronik-sim").collect();
        assert!(chronik_crates.contains(&"chronik-security"), "{chronik_crates:?}");
        for name in chronik_crates.iter().map(|name| name.replace('-', "_")) {
            assert_eq!(check(&format!("{name},{name}::module=debug")), Ok(()));
        }
    }
}
