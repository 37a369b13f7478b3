//! Writes the cgroup limits that only Docker containers have.

use std::fs;
use std::io;

use super::{Layout, named};
use crate::cri::ExtraLimits;

impl Layout {
    /// Applies the limits that are set. `memory` is the group's memory limit, which must already be in force.
    ///
    /// # Errors
    /// The kernel refuses a value, or lacks the controller.
    pub fn set_extra(&self, path: &str, limits: &ExtraLimits, memory: i64) -> io::Result<()> {
        for (controller, name, value) in self.extra_writes(limits, memory) {
            let file = self.directory(controller, path).map(|directory| directory.join(name));
            let exists = file.as_ref().map_or(Ok(false), util::fs::exists)?;
            match file.filter(|_| exists) {
                Some(file) => fs::write(&file, &value).map_err(|e| named(e, &format!("write {value} to"), &file))?,
                None if name.contains("sw") => {}
                None => return Err(io::Error::other(format!("set {name}: the cgroup controller is not available"))),
            }
        }
        Ok(())
    }

    /// Controller, file and value of each limit.
    fn extra_writes(&self, limits: &ExtraLimits, memory: i64) -> Vec<(&'static str, &'static str, String)> {
        let sets = [("cpuset.cpus", &limits.cpuset_cpus), ("cpuset.mems", &limits.cpuset_mems)];
        let sets = sets.into_iter().filter(|(_, value)| !value.is_empty());
        let mut writes: Vec<_> = sets.map(|(file, value)| ("cpuset", file, value.clone())).collect();
        let is_v1 = matches!(self, Layout::V1 { .. });
        writes.extend(limits.memory_swap.filter(|total| *total != 0).map(|total| match (is_v1, total) {
            (true, _) => ("memory", "memory.memsw.limit_in_bytes", total.max(-1).to_string()),
            (false, ..0) => ("memory", "memory.swap.max", "max".to_owned()),
            (false, _) => ("memory", "memory.swap.max", (total - memory.max(0)).max(0).to_string()),
        }));
        writes.extend(limits.memory_reservation.filter(|bytes| *bytes != 0).map(|bytes| match is_v1 {
            true => ("memory", "memory.soft_limit_in_bytes", bytes.max(-1).to_string()),
            false => ("memory", "memory.low", bytes.max(0).to_string()),
        }));
        let swappiness = limits.memory_swappiness.filter(|_| is_v1);
        writes.extend(swappiness.map(|value| ("memory", "memory.swappiness", value.to_string())));
        writes.extend((limits.oom_kill_disabled && is_v1).then(|| ("memory", "memory.oom_control", "1".to_owned())));
        writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swap_includes_memory_only_on_cgroup_v1() {
        let limits = ExtraLimits { cpuset_cpus: "0".into(), memory_swap: Some(300), ..ExtraLimits::default() };
        let files = |layout: Layout| -> Vec<String> {
            layout.extra_writes(&limits, 100).iter().map(|(_, file, value)| format!("{file}={value}")).collect()
        };
        let v1 = Layout::V1 { controllers: vec![], named: vec![] };
        assert_eq!(files(v1), ["cpuset.cpus=0", "memory.memsw.limit_in_bytes=300"]);
        assert_eq!(files(Layout::V2 { root: "/".into() }), ["cpuset.cpus=0", "memory.swap.max=200"]);
    }
}
