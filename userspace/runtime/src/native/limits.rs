//! A task's limits as the files of its cgroups, in both versions.
//!
//! Source: the kernel's `Documentation/admin-guide/cgroup-v2.rst` and `cgroup-v1/memory.rst`.

use shoal_api::ResourceRequirements;

use crate::ExecutorError;

/// Period of the CPU quota: Docker's.
const PERIOD_US: u64 = 100_000;
/// The kernel takes no shorter quota; the period grows where it would be.
const QUOTA_MIN_US: u64 = 1_000;
/// Billionths in a CPU.
const NANO: u64 = 1_000_000_000;

/// Which kind of tree a controller is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    One,
    Two,
}

/// One file to write.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) file: &'static str,
    pub(super) value: String,
    /// The user asked for it: without the file the task must not run. Else a kernel may lack it.
    pub(super) needed: bool,
}

/// What of a task is limited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Limits {
    nano_cpus: u64,
    memory_bytes: u64,
    pids: u64,
    /// Beside the memory; -1 means no limit, `None` as much as memory.
    swap_bytes: Option<i64>,
    swappiness: Option<i64>,
}

impl Limits {
    /// Reads a spec.
    pub(super) fn of(resources: Option<&ResourceRequirements>) -> Result<Self, ExecutorError> {
        let Some(resources) = resources else { return Ok(Self::default()) };
        let limits = resources.limits.unwrap_or_default();
        let limits = Self {
            nano_cpus: limits.nano_cpus,
            memory_bytes: limits.memory_bytes,
            pids: limits.pids,
            swap_bytes: resources.swap_bytes,
            swappiness: resources.memory_swappiness,
        };
        if limits.swap_bytes.is_some_and(|bytes| bytes != 0) && limits.memory_bytes == 0 {
            return Err(ExecutorError(
                "You should always set the Memory limit when using Memoryswap limit, see usage"
                    .into(),
            ));
        }
        Ok(limits)
    }

    /// The controllers that are needed.
    pub(super) fn controllers(&self) -> Vec<&'static str> {
        let memory = self.memory_bytes > 0 || self.swappiness.is_some();
        [("cpu", self.nano_cpus > 0), ("memory", memory), ("pids", self.pids > 0)]
            .into_iter()
            .filter_map(|(controller, needed)| needed.then_some(controller))
            .collect()
    }

    /// What is written for one of them, in this order.
    pub(super) fn settings(
        &self,
        controller: &str,
        version: Version,
    ) -> Result<Vec<Setting>, ExecutorError> {
        let needed = |file, value: String| Setting { file, value, needed: true };
        Ok(match (controller, version) {
            ("cpu", version) => {
                let (quota, period) = quota(self.nano_cpus);
                match version {
                    Version::One => vec![
                        needed("cpu.cfs_period_us", period.to_string()),
                        needed("cpu.cfs_quota_us", quota.to_string()),
                    ],
                    Version::Two => vec![needed("cpu.max", format!("{quota} {period}"))],
                }
            }
            ("pids", _) => vec![needed("pids.max", self.pids.to_string())],
            (_, version) => self.memory(version)?,
        })
    }

    fn memory(&self, version: Version) -> Result<Vec<Setting>, ExecutorError> {
        let mut settings = Vec::new();
        let mut set = |file, value: String, needed| settings.push(Setting { file, value, needed });
        let swap = self.swap_bytes;
        if self.memory_bytes > 0 {
            let bytes = self.memory_bytes;
            let same = i64::try_from(bytes).unwrap_or(i64::MAX);
            let beside = u64::try_from(swap.unwrap_or(same)).ok();
            match version {
                Version::One => {
                    let both = beside.map(|swap| bytes.saturating_add(swap));
                    let both = both.map_or_else(|| "-1".to_owned(), |both| both.to_string());
                    set("memory.limit_in_bytes", bytes.to_string(), true);
                    set("memory.memsw.limit_in_bytes", both, swap.is_some());
                }
                Version::Two => {
                    let beside = beside.map_or_else(|| "max".to_owned(), |swap| swap.to_string());
                    set("memory.max", bytes.to_string(), true);
                    set("memory.swap.max", beside, swap.is_some());
                }
            }
        }
        match (self.swappiness, version) {
            // Docker's word for the host's own.
            (None | Some(-1), _) => {}
            (Some(value), Version::One) => set("memory.swappiness", value.to_string(), true),
            (Some(_), Version::Two) => {
                return Err(ExecutorError(
                    "native executor: cgroup v2 does not support memory swappiness".into(),
                ));
            }
        }
        Ok(settings)
    }
}

/// Quota and period in microseconds.
fn quota(nano_cpus: u64) -> (u64, u64) {
    let of =
        |period: u64| u64::try_from(u128::from(nano_cpus) * u128::from(period) / u128::from(NANO));
    let quota = of(PERIOD_US).unwrap_or(u64::MAX);
    if quota >= QUOTA_MIN_US {
        return (quota, PERIOD_US);
    }
    // A second is the kernel's longest period: a thousandth of a CPU, Docker's least, just fits.
    let long = 1_000_000;
    (of(long).unwrap_or(u64::MAX).max(QUOTA_MIN_US), long)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::ResourceLimits;

    fn written(limits: Limits, controller: &str, version: Version) -> Vec<(&'static str, String)> {
        let settings = limits.settings(controller, version).unwrap();
        settings.into_iter().map(|setting| (setting.file, setting.value)).collect()
    }

    fn check(limits: Limits, controller: &str, one: &[(&str, &str)], two: &[(&str, &str)]) {
        for (version, expected) in [(Version::One, one), (Version::Two, two)] {
            let got = written(limits, controller, version);
            let got: Vec<_> = got.iter().map(|(file, value)| (*file, value.as_str())).collect();
            assert_eq!(got, expected, "{limits:?}");
        }
    }

    #[test]
    fn each_limit_is_written_to_the_file_of_its_version() {
        let cpu = Limits { nano_cpus: 1_500_000_000, ..Limits::default() };
        let one = [("cpu.cfs_period_us", "100000"), ("cpu.cfs_quota_us", "150000")];
        check(cpu, "cpu", &one, &[("cpu.max", "150000 100000")]);
        let pids = Limits { pids: 20, ..Limits::default() };
        check(pids, "pids", &[("pids.max", "20")], &[("pids.max", "20")]);
        let memory = Limits { memory_bytes: 64, ..Limits::default() };
        let one = [("memory.limit_in_bytes", "64"), ("memory.memsw.limit_in_bytes", "128")];
        check(memory, "memory", &one, &[("memory.max", "64"), ("memory.swap.max", "64")]);
        let unlimited = Limits { swap_bytes: Some(-1), ..memory };
        let one = [("memory.limit_in_bytes", "64"), ("memory.memsw.limit_in_bytes", "-1")];
        check(unlimited, "memory", &one, &[("memory.max", "64"), ("memory.swap.max", "max")]);
    }

    #[test]
    fn a_thousandth_of_a_cpu_is_a_quota_that_the_kernel_takes() {
        assert_eq!(quota(1_000_000), (1_000, 1_000_000));
        assert_eq!(quota(9_000_000), (9_000, 1_000_000));
        assert_eq!(quota(10_000_000), (1_000, 100_000));
    }

    #[test]
    fn only_what_is_limited_needs_a_controller() {
        let all = ResourceLimits { nano_cpus: 1, memory_bytes: 1, pids: 1 };
        let of = |limits| {
            let resources = ResourceRequirements { limits, ..ResourceRequirements::default() };
            Limits::of(Some(&resources)).unwrap().controllers()
        };
        assert_eq!(of(Some(all)), ["cpu", "memory", "pids"]);
        assert!(of(None).is_empty() && Limits::of(None).unwrap().controllers().is_empty());
    }

    #[test]
    fn swap_without_memory_and_swappiness_of_version_2_are_refused() {
        let resources = ResourceRequirements { swap_bytes: Some(5), ..Default::default() };
        assert!(Limits::of(Some(&resources)).is_err());
        let limits = Limits { swappiness: Some(10), ..Limits::default() };
        assert_eq!(written(limits, "memory", Version::One), [("memory.swappiness", "10".into())]);
        assert!(limits.settings("memory", Version::Two).is_err());
    }
}
