//! Decides when the warm-up of a side (chronik or Kafka) is over: when its throughput has stopped rising, or
//! when the maximum number of warm-up runs is reached.

use std::time::Duration;

use super::Plan;

/// A side is warm when this many consecutive runs have not beaten the earlier best run by more than
/// [`BEST_GAIN_MAX`]. Two similar runs are not enough, because a JVM gets faster in steps.
const STEADY_RUNS: usize = 3;
const BEST_GAIN_MAX: f64 = 0.05;

/// Number of runs per window in the additional rule for a Kafka cluster. The cluster is warm only if the mean
/// of the last window exceeds the mean of the previous window by at most [`MEAN_GAIN_MAX`].
///
/// The rule is needed because three JVMs that share a few cores with the client keep compiling for minutes.
/// Their gain over three runs is smaller than the variation between runs.
const CLUSTER_WINDOW_RUNS: usize = 6;
const MEAN_GAIN_MAX: f64 = 0.02;
/// Duration of each warm-up run of a Kafka cluster. It is fixed, so that [`CLUSTER_WINDOW_RUNS`] runs add up
/// to a minute of load even with a short `--seconds`.
const CLUSTER_RUN_TIME: Duration = Duration::from_secs(10);

/// Maximum number of warm-up runs. A side that never becomes steady is still measured, with a note below the
/// table.
const RUNS_MAX: usize = 20;
const CLUSTER_RUNS_MAX: usize = 48;

/// The warm-up rule of one side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WarmUpRule {
    /// One node, or nodes without a JVM.
    Short,
    /// Three nodes of Apache Kafka.
    KafkaCluster,
}

impl WarmUpRule {
    /// Duration of one warm-up run.
    pub(super) fn run_time(self, plan: &Plan) -> Duration {
        match self {
            Self::Short => plan.load_duration,
            Self::KafkaCluster => CLUSTER_RUN_TIME,
        }
    }

    /// Limit on the number of warm-up runs.
    pub(super) fn runs_max(self) -> usize {
        match self {
            Self::Short => RUNS_MAX,
            Self::KafkaCluster => CLUSTER_RUNS_MAX,
        }
    }

    /// Whether the rates of the runs so far have stopped rising.
    pub(super) fn is_warm(self, rates: &[f64]) -> bool {
        best_is_steady(rates) && (self == Self::Short || mean_is_steady(rates))
    }
}

fn best_is_steady(rates: &[f64]) -> bool {
    let best = |rates: &[f64]| rates.iter().copied().fold(0.0, f64::max);
    rates.len().checked_sub(STEADY_RUNS).is_some_and(|before| {
        let (before, last) = rates.split_at(before);
        !before.is_empty() && best(last) <= best(before) * (1.0 + BEST_GAIN_MAX)
    })
}

fn mean_is_steady(rates: &[f64]) -> bool {
    let mut sums = rates.rchunks_exact(CLUSTER_WINDOW_RUNS).map(|window| window.iter().sum::<f64>());
    matches!((sums.next(), sums.next()), (Some(last), Some(before)) if last <= before * (1.0 + MEAN_GAIN_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_side_is_warm_once_it_gets_no_faster() {
        let is_warm = |rates: &[f64]| WarmUpRule::Short.is_warm(rates);
        assert!(!is_warm(&[]));
        assert!(!is_warm(&[100.0, 100.0, 100.0]));
        assert!(is_warm(&[100.0, 100.0, 104.0, 90.0]));
        // The first runs have similar rates by chance, and then JIT compilation raises the rate.
        assert!(!is_warm(&[100.0, 100.0, 99.0, 150.0]));
        assert!(is_warm(&[100.0, 150.0, 99.0, 140.0, 151.0]));
    }

    #[test]
    fn a_kafka_cluster_is_not_warm_while_its_rate_rises_slowly() {
        let mut rates: Vec<f64> = (100..120).map(f64::from).collect();
        assert!(WarmUpRule::Short.is_warm(&rates));
        assert!(!WarmUpRule::KafkaCluster.is_warm(&rates));
        rates.extend([120.0; 9]);
        assert!(WarmUpRule::KafkaCluster.is_warm(&rates));
        assert!(!WarmUpRule::KafkaCluster.is_warm(&[100.0; 11]));
    }
}
