//! Restricts the node to the cores of its `cores` setting. Runs on the main thread.
//!
//! ORDER: this precedes the start of all other threads, which inherit the restriction.

use chronik_net::rt::executor::available_cpus;
use rustix::thread::{CpuSet, sched_setaffinity};

/// Applies the setting. An empty list leaves all cores.
pub(super) fn restrict_to(cores: &[usize]) -> Result<(), String> {
    if cores.is_empty() {
        return Ok(());
    }
    let available = available_cpus();
    if let Some(missing) = cores.iter().find(|core| !available.contains(core)) {
        let ranges = available.chunk_by(|core, next| core + 1 == *next).map(|range| match range {
            [first, .., last] => format!("{first}-{last}"),
            _ => range[0].to_string(),
        });
        return Err(format!(
            "the setting cores names core {missing}, but this process may run only on {}: list core numbers \
             from those",
            ranges.collect::<Vec<_>>().join(",")
        ));
    }
    let mut set = CpuSet::new();
    cores.iter().for_each(|core| set.set(*core));
    sched_setaffinity(None, &set)
        .map_err(|error| format!("cannot apply the setting cores: {error}; remove it"))?;
    tracing::info!(?cores, "this node runs only on the listed cores");
    Ok(())
}

/// Returns a warning if the setting looks like a count, or leaves fewer cores than the node has shards.
pub(super) fn warning(cores: &[usize], shard_count: usize) -> Option<String> {
    match cores {
        [core] if *core > 1 => Some(format!(
            "the setting cores restricts this node to the single core {core}; for {core} cores, set it to \"0-{}\"",
            core - 1
        )),
        [_, ..] if cores.len() < shard_count => Some(format!(
            "this node has {shard_count} shards, but the setting cores lists only {}; list one core for each shard",
            cores.len()
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_and_too_few_cores_cause_a_warning() {
        assert!(warning(&[4], 1).unwrap().ends_with("\"0-3\""));
        assert!(warning(&[0, 1], 3).unwrap().contains("3 shards"));
        assert_eq!([warning(&[], 8), warning(&[1], 1), warning(&[2, 3], 2)], [None, None, None]);
    }

    #[test]
    fn later_threads_inherit_the_cores_and_a_missing_core_is_named() {
        let last = *available_cpus().last().unwrap();
        restrict_to(&[last]).unwrap();
        assert_eq!(std::thread::spawn(available_cpus).join().unwrap(), [last]);
        let error = restrict_to(&[last, last + 1]).unwrap_err();
        assert!(
            error.contains(&format!("core {}, but this process may run only on {last}:", last + 1)),
            "{error}"
        );
    }
}
