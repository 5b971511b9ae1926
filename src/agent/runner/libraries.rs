//! Finds the programs and libraries that a service still runs although a package upgrade has replaced them.

use super::AgentRunner;
use crate::cgroup::pids_in_cgroup;
use hafen_model::text::output::ProgramOutput;
use hafen_model::{AgentRef, InstanceId};
use std::collections::BTreeSet;

/// Packages install below these directories. Executable memory elsewhere is mostly that of just-in-time compilers.
const PACKAGE_DIRECTORIES: [&str; 6] = ["/usr/", "/lib/", "/lib64/", "/bin/", "/sbin/", "/opt/"];
/// How many processes of a cgroup are read, the lowest pids first. The workers of a server have the libraries of
/// their parent, and reading the maps of a process stalls it for a moment.
const MAX_PROCESSES_PER_CGROUP: usize = 16;

impl AgentRunner {
    /// The deleted files whose code the processes of an instance have mapped.
    pub async fn deleted_libraries(&self, instance: &InstanceId, agent: &AgentRef) -> BTreeSet<String> {
        let cgroups = match agent {
            AgentRef::Systemd { unit } => self.inner.systemd.cgroups_with_parts(unit).await,
            AgentRef::Ocf { .. } | AgentRef::Foreign { .. } => Vec::from_iter(self.inner.cgroups.run_dir(instance)),
        };
        let task = tokio::task::spawn_blocking(move || {
            let mut paths = BTreeSet::new();
            for pid in
                cgroups.iter().flat_map(|cgroup| pids_in_cgroup(cgroup).into_iter().take(MAX_PROCESSES_PER_CGROUP))
            {
                // A process that has just exited has no libraries.
                let maps = std::fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
                paths.extend(
                    ProgramOutput::from_bytes(&maps).expose().lines().filter_map(deleted_code_file).map(str::to_owned),
                );
            }
            paths
        });
        task.await.unwrap_or_default()
    }
}

/// The path in a line of `/proc/PID/maps` (proc(5)), if it maps the code of a package's file that was deleted.
fn deleted_code_file(line: &str) -> Option<&str> {
    let mut fields = line.strip_suffix(" (deleted)")?.splitn(6, ' ');
    let is_executable = fields.nth(1)?.contains('x');
    let path = fields.nth(3)?.trim_start();
    (is_executable && PACKAGE_DIRECTORIES.iter().any(|directory| path.starts_with(directory))).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_code_of_packages_counts() {
        for (permissions, file, expected) in [
            ("r-xp", "/usr/lib/libssl.so.3 (deleted)", Some("/usr/lib/libssl.so.3")),
            ("r-xp", "/opt/my app/server (deleted)", Some("/opt/my app/server")),
            ("r-xp", "/usr/lib/libssl.so.3", None),
            ("r--p", "/usr/lib/locale/locale-archive (deleted)", None),
            ("r-xs", "/memfd:jit (deleted)", None),
            ("rw-s", "/dev/zero (deleted)", None),
            ("r-xp", "/tmp/libjna.so (deleted)", None),
        ] {
            let line = format!("7f00-7f10 {permissions} 00026000 fe:00 1234          {file}");
            assert_eq!(deleted_code_file(&line), expected, "{line}");
        }
    }
}
