//! Flags for resource limits and reservations.

use shoal_api::TaskSpec;

use crate::parse;

/// Limits and reservations.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// CPU limit per task, such as 0.5; 0 for no limit.
    #[arg(long, value_name = "CPUS", value_parser = parse::cpus)]
    limit_cpu: Option<u64>,
    /// Memory limit per task, such as 64m; 0 for no limit.
    #[arg(long, value_name = "BYTES", value_parser = parse::bytes)]
    limit_memory: Option<u64>,
    /// Process limit per task; 0 for no limit.
    #[arg(long, value_name = "N")]
    limit_pids: Option<u64>,
    /// CPUs to reserve on the node for each task.
    #[arg(long, value_name = "CPUS", value_parser = parse::cpus)]
    reserve_cpu: Option<u64>,
    /// Memory to reserve on the node for each task.
    #[arg(long, value_name = "BYTES", value_parser = parse::bytes)]
    reserve_memory: Option<u64>,
    /// Swap limit, in addition to the memory limit; -1 for no limit.
    #[arg(long, value_name = "BYTES", value_parser = parse::bytes_or_unlimited,
        allow_negative_numbers = true)]
    memory_swap: Option<i64>,
    /// Swappiness, from 0 to 100; -1 for the host's setting.
    #[arg(long, value_name = "N", value_parser = parse::swappiness,
        allow_negative_numbers = true)]
    memory_swappiness: Option<i64>,
}

impl Flags {
    /// Writes what was given into a spec.
    pub fn apply(&self, task: &mut TaskSpec) {
        if *self == Self::default() {
            return;
        }
        let resources = task.resources.get_or_insert_default();
        if self.limit_cpu.is_some() || self.limit_memory.is_some() || self.limit_pids.is_some() {
            let limits = resources.limits.get_or_insert_default();
            limits.nano_cpus = self.limit_cpu.unwrap_or(limits.nano_cpus);
            limits.memory_bytes = self.limit_memory.unwrap_or(limits.memory_bytes);
            limits.pids = self.limit_pids.unwrap_or(limits.pids);
        }
        if self.reserve_cpu.is_some() || self.reserve_memory.is_some() {
            let reserved = resources.reservations.get_or_insert_default();
            reserved.nano_cpus = self.reserve_cpu.unwrap_or(reserved.nano_cpus);
            reserved.memory_bytes = self.reserve_memory.unwrap_or(reserved.memory_bytes);
        }
        resources.swap_bytes = self.memory_swap.or(resources.swap_bytes);
        if let Some(swappiness) = self.memory_swappiness {
            resources.memory_swappiness = (swappiness >= 0).then_some(swappiness);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_limit_leaves_the_others_alone() {
        let mut task = TaskSpec::default();
        Flags::default().apply(&mut task);
        assert_eq!(task.resources, None);
        let flags = Flags {
            limit_cpu: Some(5),
            limit_pids: Some(7),
            memory_swap: Some(-1),
            memory_swappiness: Some(10),
            ..Flags::default()
        };
        flags.apply(&mut task);
        Flags { limit_cpu: Some(0), memory_swappiness: Some(-1), ..Flags::default() }
            .apply(&mut task);
        let resources = task.resources.unwrap();
        let limits = resources.limits.unwrap();
        assert_eq!((limits.nano_cpus, limits.pids, limits.memory_bytes), (0, 7, 0));
        assert_eq!((resources.swap_bytes, resources.memory_swappiness), (Some(-1), None));
        assert_eq!(resources.reservations, None);
    }
}
