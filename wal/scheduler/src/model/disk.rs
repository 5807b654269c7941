//! A disk in virtual time. It serves operations in the order of their arrival, and each takes time for its bytes.

/// The accounting period of Linux's limits on CPU time and disk operations.
const PERIOD_US: u64 = 100_000;

/// The block layer splits larger operations.
const OPERATION_BYTES_MAX: u64 = 256 << 10;

/// A volatile cache takes data this many times faster than the medium, until it holds this much.
const CACHE_SPEED_MULTIPLE: u64 = 4;
const CACHE_BYTES: u64 = 64 << 20;

/// What is limited in each period. Once the budget is used, everything waits for the next period.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    None,
    Operations(u64),
    CpuUs(u64),
    /// No budget, but a stall of the first length at an interval of the second.
    RareStalls(u64, u64),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Profile {
    pub(super) name: &'static str,
    pub(super) latency_us: u64,
    pub(super) bytes_per_us: u64,
    /// Whether writes complete in a cache, and the next sync pays for them.
    pub(super) has_volatile_cache: bool,
    pub(super) limit: Limit,
}

pub(super) const NVME: Profile = Profile {
    name: "NVMe",
    latency_us: 50,
    bytes_per_us: 2_000,
    has_volatile_cache: false,
    limit: Limit::None,
};
pub(super) const VIRTUAL_DISK: Profile =
    Profile { name: "virtual disk", latency_us: 150, bytes_per_us: 400, has_volatile_cache: true, ..NVME };
pub(super) const VOLUME: Profile =
    Profile { name: "volume", latency_us: 600, bytes_per_us: 125, limit: Limit::Operations(300), ..NVME };
pub(super) const IOPS_LIMIT: Profile =
    Profile { name: "IOPS limit", latency_us: 300, bytes_per_us: 500, limit: Limit::Operations(100), ..NVME };
pub(super) const CPU_QUOTA: Profile =
    Profile { name: "CPU quota", limit: Limit::CpuUs(30_000), ..VIRTUAL_DISK };

pub(super) const BUSY_HOST: Profile =
    Profile { name: "busy host", limit: Limit::RareStalls(12_000, 2_000_000), ..VIRTUAL_DISK };

pub(super) const PROFILES: [Profile; 6] = [NVME, VIRTUAL_DISK, VOLUME, IOPS_LIMIT, CPU_QUOTA, BUSY_HOST];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Operation {
    Read,
    Write,
    SyncedWrite,
}

pub(super) struct Disk {
    profile: Profile,
    busy_until_us: u64,
    cached_bytes: u64,
    period: u64,
    used_budget: u64,
}

impl Disk {
    pub(super) fn new(profile: Profile) -> Self {
        Self { profile, busy_until_us: 0, cached_bytes: 0, period: 0, used_budget: 0 }
    }

    /// Returns when the operation completes.
    pub(super) fn submit(&mut self, now_us: u64, operation: Operation, bytes: u64) -> u64 {
        let is_cached = self.profile.has_volatile_cache && self.cached_bytes + bytes <= CACHE_BYTES;
        let medium_bytes = match operation {
            Operation::Write if is_cached => {
                self.cached_bytes += bytes;
                bytes / CACHE_SPEED_MULTIPLE
            }
            Operation::SyncedWrite => bytes + std::mem::take(&mut self.cached_bytes),
            Operation::Read | Operation::Write => bytes,
        };
        let start_us = self.admit(now_us, operation, bytes).max(self.busy_until_us);
        self.busy_until_us = start_us + medium_bytes / self.profile.bytes_per_us;
        self.busy_until_us + self.profile.latency_us
    }

    /// Returns when the limit lets the operation start.
    fn admit(&mut self, now_us: u64, operation: Operation, bytes: u64) -> u64 {
        let (budget, cost) = match self.profile.limit {
            Limit::None => return now_us,
            Limit::RareStalls(length_us, every_us) => {
                return now_us.max(now_us / every_us * every_us + length_us);
            }
            Limit::Operations(budget) => (budget, bytes.div_ceil(OPERATION_BYTES_MAX)),
            // A WAL write also stands for its requests and responses.
            Limit::CpuUs(budget) if operation == Operation::SyncedWrite => (budget, 200 + bytes / 1_000),
            Limit::CpuUs(budget) => (budget, 50 + bytes / 1_500),
        };
        if now_us / PERIOD_US > self.period {
            (self.period, self.used_budget) = (now_us / PERIOD_US, 0);
        }
        self.period += self.used_budget / budget;
        self.used_budget = self.used_budget % budget + cost;
        now_us.max(self.period * PERIOD_US)
    }
}
