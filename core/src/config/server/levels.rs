//! Log levels as `--log` takes them: `info`, `info,chronik_core=debug`. A wrong word is refused here with the
//! nearest right one; the filter itself would take it for the name of a module and say nothing of all others.

use crate::config::suggest::nearest;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// The crates that log, and the audit log's target.
const CRATES: [&str; 13] = [
    "audit",
    "chronik_core",
    "chronik_net",
    "chronik_raft",
    "chronik_security",
    "chronik_server",
    "chronik_text",
    "chronik_wal",
    "glommio",
    "raft",
    "rustls",
    "ureq",
    "ureq_proto",
];

/// What is wrong with these levels, and how to mend it.
pub(super) fn check(levels: &str) -> Result<(), String> {
    // What stands in brackets names spans and fields; only the filter itself reads it.
    if levels.contains('[') {
        return Ok(());
    }
    for part in levels.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        match part.rsplit_once('=') {
            Some((module, level)) => {
                check_module(module)?;
                if !is_level(level) {
                    return Err(unknown("level", level, &LEVELS));
                }
            }
            None if is_level(part) => {}
            None => match CRATES.contains(&part.split("::").next().unwrap_or(part)) {
                true => {}
                false => return Err(unknown("level", part, &[&LEVELS[..], &CRATES[..]].concat())),
            },
        }
    }
    Ok(())
}

/// A module of another crate may be named: it costs nothing.
fn check_module(module: &str) -> Result<(), String> {
    let name = module.split("::").next().unwrap_or(module);
    let is_ours = name.starts_with("chronik");
    if is_ours && !CRATES.contains(&name) { Err(unknown("module", name, &CRATES)) } else { Ok(()) }
}

fn is_level(text: &str) -> bool {
    let is_name = LEVELS.iter().any(|level| level.eq_ignore_ascii_case(text));
    is_name || matches!(text.as_bytes(), [b'0'..=b'5'])
}

fn unknown(what: &str, word: &str, known: &[&str]) -> String {
    let hint = match nearest(word, known.iter().copied()) {
        Some(meant) => format!("did you mean {meant}?"),
        None => format!("they are {}", known.join(", ")),
    };
    format!("there is no {what} '{word}'; {hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn right_levels_pass_and_wrong_ones_are_told_with_what_was_meant() {
        for right in [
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
            assert_eq!(check(right), Ok(()), "{right}");
        }
        for (wrong, said) in [
            ("inof", "there is no level 'inof'; did you mean info?"),
            ("warning", "there is no level 'warning'; did you mean warn?"),
            (
                "info,chronik_core=verbose",
                "there is no level 'verbose'; they are off, error, warn, info, debug, trace",
            ),
            ("chronik_cor=debug", "there is no module 'chronik_cor'; did you mean chronik_core?"),
            ("chronik=debug", "there is no module 'chronik'; they are"),
            ("chronik-core", "there is no level 'chronik-core'; did you mean chronik_core?"),
        ] {
            let error = check(wrong).unwrap_err();
            assert!(error.starts_with(said), "{wrong}: {error}");
        }
    }

    #[test]
    fn every_crate_of_ours_that_logs_can_be_named() {
        let lock = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.lock")).unwrap();
        let logging = lock.split("\nname = \"").filter(|package| package.contains("\n \"tracing\","));
        let names = logging.filter_map(|package| package.split('"').next());
        let ours: Vec<&str> = names.filter(|name| name.starts_with("chronik-")).collect();
        assert!(ours.contains(&"chronik-security"), "{ours:?}");
        for name in ours.iter().map(|name| name.replace('-', "_")) {
            assert_eq!(check(&format!("{name},{name}::module=debug")), Ok(()));
        }
    }
}
