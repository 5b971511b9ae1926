//! Facts about particular agents that their metadata does not state.

use crate::AgentRef;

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

/// The calls of Pacemaker's tools that belong to an agent which runs, but that hafen does not answer, with advice.
pub fn unanswered_calls(agent: &AgentRef) -> &'static [&'static str] {
    let AgentRef::Ocf { provider, name } = agent else { return &[] };
    match (provider.as_str(), name.as_str()) {
        (_, "SAPHana" | "SAPHanaController") => &[
            "HANA's replication hook calls `/usr/sbin/crm_attribute`: once Pacemaker has stopped, make that a link \
             to /run/hafen/shims/crm_attribute, or a secondary that is behind may take over",
            "the hook `susTkOver` and `SAPHanaSR-showAttr` read the configuration with `cibadmin`, and get none: \
             remove the hook",
            "the hook `susChkSrv` cannot fence by the attribute `terminate`: give it `action_on_lost = kill`",
        ],
        ("mssql", "agv2") => &["the calls of its service `mssql-pcsag` are not known: use `ocf:mssql:ag`"],
        _ => &[],
    }
}

/// The package of a widely used agent that `resource-agents` lacks, although it has the provider `heartbeat`.
pub fn separate_package(agent: &str) -> Option<&'static str> {
    match agent.strip_prefix("ocf:heartbeat:")? {
        "pgsqlms" => Some("resource-agents-paf"),
        "SAPHana" | "SAPHanaTopology" => Some("resource-agents-sap-hana"),
        "SAPHanaController" => Some("sap-hana-ha"),
        _ => None,
    }
}

/// Whether the action `reload` of this OCF 1.0 agent applies new parameters. In most agents it does not: nginx only
/// gets a signal, and Route keeps the old route.
pub fn reload_applies_parameters(agent: &str) -> bool {
    matches!(agent, "ocf:linbit:drbd" | "ocf:heartbeat:Dummy" | "ocf:pacemaker:Dummy" | "ocf:pacemaker:attribute")
}
