//! Restricts the node to the cores of its `cores` setting, and chooses the cores of its shards. Runs on the main
//! thread.
//!
//! ORDER: the restriction precedes the start of all other threads, which inherit it.

use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use chronik_net::rt::executor::{available_cpus, usable_cpu_count};
use chronik_wal::types::NodeId;
use rustix::thread::{CpuSet, sched_setaffinity};

/// The cores to which a node pins its shards. Other nodes on the machine avoid them until this is dropped.
#[derive(Default)]
pub(super) struct ShardCores {
    /// Empty if the choice is left to the executor.
    pub(super) cores: Vec<usize>,
    /// One abstract socket name for each core. Unlike a lock file, it needs no shared directory.
    reservations: Vec<UnixDatagram>,
}

impl ShardCores {
    /// Returns free cores, among the listed ones if any. Linux tends to run an unpinned shard on the core of a local
    /// client, which costs up to a fifth of the throughput.
    pub(super) fn choose(listed: &[usize], shard_count: usize, node: NodeId) -> Self {
        const PREFIX: &str = "chronik-core";
        let available = available_cpus();
        if !listed.is_empty() {
            return Self::reserve_first_free(PREFIX, listed, shard_count).unwrap_or_else(|| {
                if listed.len() >= shard_count {
                    tracing::warn!(
                        cores = ?listed,
                        "another node on this machine has pinned its shards to these cores; give each node \
                         different cores in the setting cores"
                    );
                }
                Self { cores: listed.to_vec(), ..Self::default() }
            });
        }
        // Under a CPU quota, the cores are shared with unknown containers.
        if usable_cpu_count() < available.len() {
            return Self::default();
        }
        Self::reserve_for_node(PREFIX, available, shard_count, node)
    }

    fn reserve_for_node(prefix: &str, mut cores: Vec<usize>, count: usize, node: NodeId) -> Self {
        // Core 0 comes last, because the system's own work favours it. Nodes in containers do not see each other's
        // reservations, so each node id starts elsewhere.
        cores.reverse();
        let start = ((i64::from(node.0) - 1) * count as i64).checked_rem_euclid(cores.len() as i64);
        cores.rotate_left(start.unwrap_or(0) as usize);
        Self::reserve_first_free(prefix, &cores, count).unwrap_or_default()
    }

    fn reserve_first_free(prefix: &str, cores: &[usize], count: usize) -> Option<Self> {
        let mut chosen = Self::default();
        for &core in cores {
            match reserve(prefix, core) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => continue,
                reserved => chosen.reservations.extend(reserved),
            }
            chosen.cores.push(core);
            if chosen.cores.len() == count {
                tracing::info!(cores = ?chosen.cores, "the shards are pinned to cores that no other node uses");
                return Some(chosen);
            }
        }
        None
    }
}

fn reserve(prefix: &str, core: usize) -> std::io::Result<UnixDatagram> {
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("{prefix}-{core}"))?)?;
    socket.shutdown(std::net::Shutdown::Both)?;
    Ok(socket)
}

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
            "the setting cores names core {missing}, but this process may run only on {}: list only core \
             numbers from those (the setting is not a count)",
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
    fn nodes_get_different_cores_until_too_few_are_free() {
        let prefix = format!("chronik-test-{}", std::process::id());
        let choose = |node| ShardCores::reserve_for_node(&prefix, (0..5).collect(), 2, NodeId(node));
        assert_eq!([1, 1, 1].map(choose).map(|chosen| chosen.cores), [vec![4, 3], vec![2, 1], vec![]]);
    }

    #[test]
    fn nodes_that_cannot_see_each_other_get_different_cores_by_their_ids() {
        let choose = |node| {
            let prefix = format!("chronik-test-{}-node{node}", std::process::id());
            ShardCores::reserve_for_node(&prefix, (0..6).collect(), 2, NodeId(node)).cores
        };
        assert_eq!([0, 1, 2].map(choose), [[1, 0], [5, 4], [3, 2]]);
    }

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
