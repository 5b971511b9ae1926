//! The names that earlier releases gave to the entry points of this crate, and to their types.

pub use crate::{
    AssignedPlacement as Assigned, AssignmentChange as AssignChange, CloneNotification as Notice,
    FenceAttempt as Attempt, FileReport as Fit, FileReportRecord as FitRecord, NodeJoinInfo as JoinFacts,
    Precondition as Fact,
};

use crate::*;
use hafen_model::*;
use std::time::Duration;

impl State {
    renamed_methods! {
        define_all => store_spec_definitions(self: &mut Self, spec: &Spec);
        define => store_definition(self: &mut Self, definition: InstanceDefinition) -> Digest;
        notifies => has_notify(self: &Self, resource: &ResourceId) -> bool;
        notice_of => clone_notification_for(
            self: &Self, operation: ActionKind, key: &ClaimKey
        ) -> Option<(Epoch, &CloneNotification)>;
        tip => git_tip(self: &Self) -> Option<&Revision>;
        put_fit => store_file_report(
            self: &mut Self, file_set: &FileSetId, node: &NodeId, report: FileReport, since: LogIndex
        );
        fit_record => file_report_record(self: &Self, file_set: &FileSetId, node: &NodeId) -> Option<&FileReportRecord>;
        fitness => file_status(self: &Self, spec: &Spec, file_set_id: &FileSetId, node: &NodeId) -> Option<&FileStatus>;
        last_fitness => last_file_status(
            self: &Self, spec: &Spec, file_set_id: &FileSetId, node: &NodeId
        ) -> Option<&FileStatus>;
        files_turn => next_node_to_reload_files(self: &Self, spec: &Spec, resource: &ResourceId) -> Option<NodeId>;
        leaves_files_alone => are_files_unmanaged(
            self: &Self, spec: &Spec, file_set_id: &FileSetId, node: &NodeId
        ) -> bool;
        unsettled_files => out_of_date_file_sets(self: &Self) -> Vec<OutOfDateFileSet<'_>>;
        places => resource_placements(self: &Self) -> ServicePlacements;
        holds => is_satisfied(self: &Self, condition: &Precondition) -> bool;
        check_cluster_attributes => check_cluster_attributes_supported(self: &Self) -> Result<(), Refusal>;
        is_vacant => is_node_name_vacant(self: &Self, name: &NodeId) -> bool;
        watchdog_of => watchdog_device_of(self: &Self, name: &NodeId) -> Option<DeviceId>;
        is_leased => uses_watchdog_fencing(self: &Self, name: &NodeId) -> bool;
        may_be_proven_off => can_fencing_succeed(self: &Self, name: &NodeId) -> bool;
        is_disarmed => is_watchdog_disarmed(self: &Self, name: &NodeId) -> bool;
        is_maintained => is_node_in_maintenance(self: &Self, name: &NodeId) -> bool;
        report_to => git_hosting_config(self: &Self) -> Option<&ForgeStatusDestination>;
        owes_rejoin => needs_rejoin(self: &Self, file_set: &FileSet, resource: &ResourceId, node: &NodeId) -> bool;
        serving => healthy_primary<'a>(self: &'a Self, resource: &'a ResourceId) -> Option<(&'a ClaimKey, &'a Claim)>;
        follow_role => record_role_change(self: &mut Self, spec: &Spec, key: &ClaimKey, action: ActionKind);
        fence_asked => fence_request_reason(self: &Self, node: &NodeId) -> Option<String>;
        forget_asked_fence => clear_fence_requests(self: &mut Self, node: &NodeId);
        absent_doubters => absent_false_off_reporters(self: &Self, device: &DeviceId) -> impl Iterator<Item = &NodeId>;
        untrusted_devices => unreliable_fence_devices(self: &Self) -> BTreeMap<DeviceId, String>;
        current_identity => current_identity_digest(self: &Self, resource: &ResourceId) -> Option<Digest>;
        runs_as_told => is_instance_running_and_idle(self: &Self, instance: &InstanceId) -> bool;
        unprobed => first_unprobed_node(self: &Self, resource: &ResourceId) -> Option<&NodeId>;
        open_attempt => open_fence_attempt(self: &Self, node: &NodeId) -> Option<(AttemptId, &FenceAttempt)>;
        drained => drain_override(self: &Self, node: &NodeId) -> Option<&Override>;
        level_digest => fencing_level_digest(node: &NodeState, level: u32) -> Option<Digest>;
        suspended => deploy_suspension_reason(self: &Self) -> Option<String>;
        foresee_new_beginning => preview_target_change(self: &mut Self, next_spec: &Spec);
        guest => effective_guest_settings(self: &Self, name: &ResourceId) -> Option<&Arc<Guest>>;
        awaited => pending_guest_changes(self: &Self, spec: &Spec, name: &ResourceId) -> Option<String>;
        is_moving => is_migrating(self: &Self, resource: &ResourceId) -> bool;
        is_hands_off => is_unmanaged_on(self: &Self, resource: &ResourceId, node: &NodeId) -> bool;
        moves_to_old_copy => is_migrating_to_stale_disk(self: &Self, name: &ResourceId) -> bool;
        lets_move => disks_allow_migration(self: &Self, name: &ResourceId, from: &NodeId, to: &NodeId) -> bool;
        is_in_use => is_disk_in_use(self: &Self, disk: &DiskId) -> bool;
        has_data => has_usable_disk_replica(self: &Self, disk_record: &DiskRecord, node: &NodeId) -> bool;
        reload_of => applicable_reload(self: &Self, key: &ClaimKey, claim: &Claim) -> Option<(Digest, &ReloadSupport)>;
        reloading => reloading_definition(self: &Self, key: &ClaimKey) -> Option<&Arc<InstanceDefinition>>;
        migration => active_migration<'a>(
            self: &'a Self, instance: &'a InstanceId
        ) -> Option<(&'a ClaimKey, &'a ClaimKey)>;
        has_left => has_migrate_to_succeeded(self: &Self, instance: &InstanceId) -> bool;
        took => longest_duration(self: &Self, resource: &ResourceId, action: ActionKind) -> Option<Duration>;
        took_to_fence => longest_fence_duration(self: &Self, node: &NodeId) -> Option<Duration>;
        is_to_be_looked_at => needs_migration_source_probe(self: &Self, key: &ClaimKey) -> bool;
        may_have_left => may_have_been_moved_by_hand(self: &Self, key: &ClaimKey, claim: &Claim) -> bool;
        may_be_elsewhere => is_manually_migratable(self: &Self, claim: &Claim) -> bool;
    }

    #[deprecated = "no rule depends on this; see `State::origin`"]
    pub fn is_from_live_cluster(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.term > 0)
    }

    #[deprecated = "use `alarm_end_reason`"]
    pub fn end_of_alarm(&self, alarm: &Alarm) -> Option<String> {
        self.alarm_end_reason(alarm).map(|reason| reason.to_string())
    }

    #[deprecated = "use `watchdog_lease_expiry_wait`"]
    pub fn lease_evidence(&self, node: &NodeId) -> Result<Duration, String> {
        self.watchdog_lease_expiry_wait(node).map_err(|error| error.to_string())
    }

    #[deprecated = "use `exceeded_limit`"]
    pub fn exceeded(&self, resource: &ResourceId) -> Option<String> {
        self.exceeded_limit(resource).map(|limit| limit.to_string())
    }

    #[deprecated = "use `replica_behind_reason`"]
    pub fn behind(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> Option<&'static str> {
        self.replica_behind_reason(spec, resource, node).map(|reason| reason.as_str())
    }

    #[deprecated = "use `check_acceptable_as_target`"]
    pub fn harm_to_guests(&self, spec: &Spec) -> Option<String> {
        self.guest_change_error(spec).map(|error| error.to_string())
    }

    #[deprecated = "use `Resource::identity_digest`"]
    pub fn identity(definition: &InstanceDefinition) -> Digest {
        definition.resource.identity_digest()
    }
}
