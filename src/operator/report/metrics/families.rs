//! The names, labels and meanings of all metrics. The table in docs/monitoring.md is generated from them.

#[derive(Debug, Clone, Copy)]
pub struct Family {
    pub name: &'static str,
    pub kind: MetricKind,
    /// The labels besides `cluster`, which every sample has.
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

#[derive(Debug, Clone, Copy)]
pub enum MetricKind {
    Gauge,
    Counter,
}

/// A family with `N` labels. The compiler thus checks that each sample has a value for each label.
pub(super) struct Metric<const N: usize>(pub Family);

macro_rules! families {
    ($($constant:ident: $kind:ident $name:literal [$($label:literal),*] $help:literal)*) => {
        $(
            pub(super) const $constant: Metric<{ <[&str]>::len(&[$($label),*]) }> =
                Metric(Family { name: $name, kind: MetricKind::$kind, labels: &[$($label),*], help: $help });
        )*
        pub const FAMILIES: &[Family] = &[$($constant.0),*];
    };
}

families! {
    QUORUM: Gauge "hafen_quorum" []
        "1 if this node has a quorum. Without one, its other metrics may be outdated."
    LEADER: Gauge "hafen_leader" []
        "1 if this node is the leader."
    VOTERS: Gauge "hafen_voters" []
        "The number of nodes with a vote."
    HEALTH: Gauge "hafen_health" ["state"]
        "1 for the current state: healthy, converging, unconfigured, degraded or no_quorum."
    PROBLEMS: Gauge "hafen_problems" []
        "The number of problems in the status, without its warnings."
    PROBLEM: Gauge "hafen_problem" ["severity", "subject"]
        "The number of problems about one subject. The severity is warning, degraded or critical."
    SURVIVABLE_LOSSES: Gauge "hafen_survivable_losses" []
        "How many nodes may fail now without the loss of the quorum or of a service."
    OVERRIDE_AGE: Gauge "hafen_override_age_seconds" ["id", "kind", "scope"]
        "The age of a drain, move, stop, maintenance or other override."

    NODE_ONLINE: Gauge "hafen_node_online" ["node"]
        "1 if the node is online."
    NODE_LOST: Gauge "hafen_node_lost" ["node"]
        "1 if the node is silent, suspect or fenced. A node that was shut down is not lost."
    NODE_VERSION: Gauge "hafen_node_version" ["node", "version"]
        "1 for the version of hafen that the node runs."
    LINK_UP: Gauge "hafen_link_up" ["node", "link"]
        "1 if this node receives the heartbeats of the other node on the link."

    RESOURCE_WANTED: Gauge "hafen_resource_instances_wanted" ["resource"]
        "How many instances should run. 0 if the resource is stopped on purpose."
    RESOURCE_RUNNING: Gauge "hafen_resource_instances_running" ["resource"]
        "How many instances are known to run."
    RESOURCE_DOWN: Gauge "hafen_resource_down" ["resource"]
        "1 if the resource should run, but has no running instance or no primary."
    RESOURCE_LOCATION: Gauge "hafen_resource_location" ["resource", "node", "role"]
        "1 for each node that runs the resource. The role is running or promoted."
    RESOURCE_FAILURES: Gauge "hafen_resource_failures" ["resource", "node"]
        "The number of failures that have neither expired nor been cleaned up."
    ACTION_DURATION: Gauge "hafen_action_duration_seconds" ["resource", "action"]
        "The duration of the last successful start, stop, promotion, demotion, reload or migration."
    REPLICA_IN_SYNC: Gauge "hafen_replica_in_sync" ["resource", "node"]
        "1 if the replica of a resource with promoteIf or sync has all writes of its primary."
    REPLICATION_SYNCHRONOUS: Gauge "hafen_replication_synchronous" ["resource"]
        "1 if each commit waits for the replicas that are in sync."
    REPLICA_LAG: Gauge "hafen_replica_lag_bytes" ["resource", "node"]
        "How much a connected replica of a synchronous primary has not received."
    DISK_IN_SYNC: Gauge "hafen_disk_in_sync" ["disk", "node"]
        "1 if this replica of a disk on DRBD has all writes."
    DISK_RESYNC: Gauge "hafen_disk_resync_ratio" ["disk"]
        "How far a running resync of DRBD has got, from 0 to 1."
    VOLUME_USED: Gauge "hafen_volume_used_bytes" ["disk"]
        "The used space of a mounted volume, exact to one percent of its size."
    VOLUME_AVAILABLE: Gauge "hafen_volume_available_bytes" ["disk"]
        "The space that is left on a mounted volume."
    BACKUP_AGE: Gauge "hafen_guest_backup_age_seconds" ["guest"]
        "The time since the last complete backup of a guest began. There is no sample before the first one."
    BACKUP_FAILED: Gauge "hafen_guest_backup_failed" ["guest"]
        "1 if the last backup of a guest has failed or was aborted."
    JOB_FAILED: Gauge "hafen_job_failed" ["resource"]
        "1 if the last run of a job has failed or was interrupted. There is no sample before the first one."
    JOB_AGE: Gauge "hafen_job_age_seconds" ["resource"]
        "The time since the last run that has ended began."
    JOB_DURATION: Gauge "hafen_job_duration_seconds" ["resource"]
        "The duration of that run."
    BALANCER_BACKENDS: Gauge "hafen_balancer_backends" ["balancer", "health"]
        "The number of backends that are up, out, down or unknown."
    CERTIFICATE_REMAINING: Gauge "hafen_certificate_remaining_seconds" ["balancer", "certificate", "node"]
        "The time until a certificate expires. The first one in `tls` has the number 1."

    FENCING_ATTEMPTS: Counter "hafen_fencing_attempts_total" []
        "The number of fencing attempts that a leader has begun."
    DEVICE_FAILING: Gauge "hafen_fencing_device_failing" ["device"]
        "1 if the device has failed its last check on any node."
    DEVICE_CHECK_AGE: Gauge "hafen_fencing_device_check_age_seconds" ["device"]
        "The time since this node has last checked the device."
    LEVEL_VERIFIED: Gauge "hafen_fencing_level_verified" ["node", "level"]
        "1 if the fencing level has powered its node off, or an operator has marked it as verified."
    LEVEL_PROOF_AGE: Gauge "hafen_fencing_level_proof_age_seconds" ["node", "level"]
        "The time since the fencing level was last verified."
}
