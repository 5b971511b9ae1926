//! Says which protections are still off, because they need a higher feature level than the cluster has.

use super::text::join_first_names;
use crate::types::Operation;
use hafen_model::{ResourceId, Spec};
use hafen_plan::{PredictedAction, PredictedKind};
use hafen_state::{Feature, State};

/// A rule against lost data, a double start or a needless outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protection {
    Switchovers,
    ReplicaTracking,
    FirstPrimary,
    Replacements,
    NoFencingInMaintenance,
    DisksInUse,
    DrbdPeers,
    WatchedDisks,
    DataLocations,
    RestoredDisks,
    DistrustedDevices,
    RevokedKeys,
    PairTurns,
    LostLinks,
}

impl Protection {
    const ALL: [Self; 14] = [
        Self::Switchovers,
        Self::ReplicaTracking,
        Self::FirstPrimary,
        Self::Replacements,
        Self::NoFencingInMaintenance,
        Self::DisksInUse,
        Self::DrbdPeers,
        Self::WatchedDisks,
        Self::DataLocations,
        Self::RestoredDisks,
        Self::DistrustedDevices,
        Self::RevokedKeys,
        Self::PairTurns,
        Self::LostLinks,
    ];

    fn feature(self) -> Feature {
        match self {
            Self::Switchovers => Feature::Switchovers,
            Self::ReplicaTracking => Feature::ReplicaTracking,
            Self::FirstPrimary => Feature::FirstPositions,
            Self::Replacements => Feature::Replacements,
            Self::NoFencingInMaintenance => Feature::MaintenanceRefusesFencing,
            Self::DisksInUse => Feature::DiskProtection,
            Self::DrbdPeers => Feature::DrbdPeers,
            Self::WatchedDisks => Feature::WatchedDisks,
            Self::DataLocations => Feature::DataLocations,
            Self::RestoredDisks => Feature::DiskRollbackFencing,
            Self::DistrustedDevices => Feature::DistrustedDevices,
            Self::RevokedKeys => Feature::KeyPinning,
            Self::PairTurns => Feature::MeasuredTurns,
            Self::LostLinks => Feature::Observations,
        }
    }

    /// What can happen without the protection. None if this cluster has nothing that it protects.
    fn risk(self, spec: &Spec, state: &State) -> Option<String> {
        let replicated_resources = || {
            join_first_names(
                spec.resources.keys().filter(|name| spec.files.tracks_replicas(name)).map(ResourceId::as_str),
            )
        };
        let risk = match self {
            Self::Switchovers => {
                format!("a drain or move of the primary of {} can lose acknowledged writes", replicated_resources()?)
            }
            Self::ReplicaTracking => {
                format!("a replica of {} that has missed writes can be promoted", replicated_resources()?)
            }
            Self::FirstPrimary => {
                "a new database that finds data on several nodes can start from the older data".into()
            }
            Self::Replacements => "what a commit adds can start before what it removes has stopped".into(),
            Self::NoFencingInMaintenance => "a node that fails just before its maintenance can still be fenced".into(),
            Self::DisksInUse if state.disks.is_empty() => return None,
            Self::DisksInUse => "a disk can be adopted twice, or deleted while it is in use".into(),
            Self::DrbdPeers | Self::WatchedDisks if !state.disks.values().any(|disk| disk.location.is_drbd_pair()) => {
                return None;
            }
            Self::DrbdPeers => "DRBD has no shared secret, and an adopted disk can start from its older copy".into(),
            Self::WatchedDisks => "a disk that fails while no daemon runs can later overwrite its newer copy".into(),
            Self::DataLocations if spec.volumes.is_empty() => return None,
            Self::DataLocations => "a commit or a rollback can give a service older data than it last wrote".into(),
            Self::RestoredDisks => "a node whose disk was restored to an older state is not fenced".into(),
            Self::DistrustedDevices => {
                "a fencing device that reads \"off\" for a running node is still believed".into()
            }
            Self::RevokedKeys => "the key of a replaced node stays valid".into(),
            Self::PairTurns if spec.cluster.pair.is_none() => return None,
            Self::PairTurns => "a slow fencing device can switch both nodes off".into(),
            Self::LostLinks => "a service stays on a node that has lost its link".into(),
        };
        Some(risk)
    }

    fn warning(self, state: &State) -> Option<String> {
        if state.is_new_cluster() || state.has(self.feature()) {
            return None;
        }
        Some(format!("until `hafen upgrade --finish`, {}", self.risk(state.spec()?, state)?))
    }
}

fn warnings(protections: &[Protection], state: &State) -> Vec<String> {
    let concerned = Protection::ALL.into_iter().filter(|protection| protections.contains(protection));
    concerned.filter_map(|protection| protection.warning(state)).collect()
}

/// One warning for each protection that is off, the most important first.
pub fn missing_protections(state: &State) -> Vec<String> {
    warnings(&Protection::ALL, state)
}

/// The warnings for an operation that would rely on a protection that is off.
pub fn missing_protections_of_operation(state: &State, operation: &Operation) -> Vec<String> {
    let protections: &[Protection] = match operation {
        Operation::Drain { .. }
        | Operation::Undrain { .. }
        | Operation::Move { .. }
        | Operation::Unmove { .. }
        | Operation::Ban { .. }
        | Operation::Promote { .. }
        | Operation::Restart { .. }
        | Operation::RollingRestart { .. } => &[Protection::Switchovers, Protection::ReplicaTracking],
        Operation::Rollback => &[Protection::Switchovers, Protection::Replacements, Protection::DataLocations],
        Operation::Maintenance { .. } => &[Protection::NoFencingInMaintenance, Protection::WatchedDisks],
        Operation::DestroyDisk { .. } => &[Protection::DisksInUse],
        Operation::AdoptDisk { .. } => &[Protection::DisksInUse, Protection::DrbdPeers],
        Operation::Stop { .. }
        | Operation::Start { .. }
        | Operation::EndMaintenance { .. }
        | Operation::Suspend
        | Operation::Resume
        | Operation::Cleanup { .. }
        | Operation::Acknowledge { .. }
        | Operation::Confirm { .. }
        | Operation::ConfirmOff { .. }
        | Operation::Rejoin { .. }
        | Operation::RebootGuest { .. }
        | Operation::PowerOffGuest { .. }
        | Operation::BackUpGuest { .. }
        | Operation::CheckHosts
        | Operation::RunJob { .. }
        | Operation::FormatDisk { .. }
        | Operation::SwitchDisk { .. }
        | Operation::AcceptDisk { .. } => &[],
    };
    warnings(protections, state)
}

/// The warnings for a plan that leads from the deployed manifests to `spec`.
pub(super) fn missing_protections_of_plan(state: &State, spec: &Spec, actions: &[PredictedAction]) -> Vec<String> {
    let mut protections = Vec::new();
    for action in actions {
        let is_replicated = action.instance.as_ref().is_some_and(|id| spec.files.tracks_replicas(&id.resource));
        if action.kind == PredictedKind::Promote && is_replicated {
            let is_first = action.instance.as_ref().is_some_and(|id| !state.primaries.contains_key(&id.resource));
            if is_first {
                protections.push(Protection::FirstPrimary);
            } else {
                protections.extend([Protection::Switchovers, Protection::ReplicaTracking]);
            }
        }
    }
    let has_action = |kind: PredictedKind| actions.iter().any(|action| action.kind == kind);
    if state.spec().is_some_and(|deployed| **deployed != *spec)
        && has_action(PredictedKind::Stop)
        && has_action(PredictedKind::Start)
    {
        protections.push(Protection::Replacements);
    }
    warnings(&protections, state)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::planned::plan_view;
    use crate::testing::{give_files, state_with_target};
    use expect_test::expect;
    use hafen_model::{FileSet, Promotable};
    use hafen_state::FEATURE_LEVEL;
    use hafen_state::testing::TestCluster;

    const LOST_WRITES: &str =
        "until `hafen upgrade --finish`, a drain or move of the primary of db can lose acknowledged writes";

    fn database_cluster(feature_level: u32) -> TestCluster {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db", "web"]).add_clone("dbs", "db").promotable =
            Some(Promotable { max: 1, per_node: 1 });
        let file_set = FileSet { promotable: true, promote_if: Some(vec!["true".into()]), ..FileSet::default() };
        give_files(&mut cluster, "db", file_set);
        cluster.state.feature_level = feature_level;
        cluster
    }

    #[test]
    fn the_status_names_what_is_off_and_concerns_this_cluster() {
        assert_eq!(missing_protections(&state_with_target(&database_cluster(FEATURE_LEVEL))), Vec::<String>::new());
        expect![[r#"
            until `hafen upgrade --finish`, a drain or move of the primary of db can lose acknowledged writes
            until `hafen upgrade --finish`, a new database that finds data on several nodes can start from the older data
            until `hafen upgrade --finish`, what a commit adds can start before what it removes has stopped
            until `hafen upgrade --finish`, a node that fails just before its maintenance can still be fenced
            until `hafen upgrade --finish`, a service stays on a node that has lost its link"#]].assert_eq(&missing_protections(&state_with_target(&database_cluster(4))).join("\n"));
    }

    #[test]
    fn a_drain_warns_only_while_it_can_lose_writes() {
        let drain = Operation::Drain { node: "n1".into() };
        let state = state_with_target(&database_cluster(4));
        assert_eq!(missing_protections_of_operation(&state, &drain), [LOST_WRITES]);
        assert_eq!(missing_protections_of_operation(&state, &Operation::Suspend), Vec::<String>::new());
        let state = state_with_target(&database_cluster(5));
        assert_eq!(missing_protections_of_operation(&state, &drain), Vec::<String>::new());
    }

    #[test]
    fn the_plan_of_a_commit_that_replaces_a_service_warns() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["old"]).probe_all().add_running(&["old@n1"]);
        cluster.state.feature_level = 4;
        let state = state_with_target(&cluster);
        assert_eq!(plan_view(&cluster.spec, &state).warnings, Vec::<String>::new());
        cluster.spec.resources.clear();
        cluster.add_resources(&["new"]).resource_mut("new").params.insert("size".into(), "2".into());
        let warning = "until `hafen upgrade --finish`, what a commit adds can start before what it removes has stopped";
        assert_eq!(plan_view(&cluster.spec, &state).warnings, [warning]);
    }
}
