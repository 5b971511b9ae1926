//! Facts about particular agents of `resource-agents`, `drbd-utils` and Pacemaker that their metadata does not state.

/// Why an agent cannot work without Pacemaker, and what to use instead.
pub fn why_agent_needs_pacemaker(agent: &str) -> Option<(&'static str, &'static str)> {
    Some(match agent.strip_prefix("ocf:")? {
        "heartbeat:ClusterMon" | "pacemaker:ClusterMon" => {
            ("runs `crm_mon` as a daemon", "read `hafen status -o json` or `hafen events -f -o json`")
        }
        "heartbeat:azure-events" | "heartbeat:azure-events-az" => {
            ("reads Pacemaker's plans with `crm_simulate`", "run `hafen drain` from a timer for scheduled events")
        }
        "heartbeat:NodeUtilization" => ("writes the capacity of nodes into the CIB", "set `capacity` in each Node"),
        "heartbeat:storage-mon" => (
            "calls Pacemaker's own `attrd_updater` by its full path",
            "copy the agent to your own provider directory, and set `ATTRDUP=attrd_updater` in the copy",
        ),
        "linbit:drbd-attr" => {
            ("searches the CIB and reports failures to it", "use `ocf:linbit:drbd` in a promotable Clone")
        }
        "pacemaker:controld" | "pacemaker:o2cb" => {
            ("starts a lock manager that needs Corosync", "use a file system that one node mounts at a time")
        }
        _ => return None,
    })
}

/// Whether the action `reload` of this OCF 1.0 agent applies new parameters. In most agents it does not: nginx only
/// gets a signal, and Route keeps the old route.
pub fn reload_applies_parameters(agent: &str) -> bool {
    matches!(agent, "ocf:linbit:drbd" | "ocf:heartbeat:Dummy" | "ocf:pacemaker:Dummy" | "ocf:pacemaker:attribute")
}
