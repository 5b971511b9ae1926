//! Prepares a restart, and predicts whether the service would start again, so that a restart does not leave it down.
//!
//! A running service may keep a node on which it could not start again. For example, a guest keeps the memory with
//! which it was started, although its manifest now asks for more than any host has.

use super::overrides::OverrideRequest;
use super::rolling_restart::{self, needs_rolling_restart};
use super::{PreparedOperation, member_resources, resolve_resource};
use crate::ApiError;
use crate::report::hosts::missing_cdrom_finding;
use crate::report::remedies::{confirm_off_hint, why_command_hint};
use crate::report::verdicts::verdict_views;
use crate::types::{Verdict, WaitFor};
use hafen_model::{Dependencies, ResourceId};
use hafen_plan::{self as plan, DryRun};
use hafen_state::{Command, OverrideKind, OverrideScope, State};

pub(super) fn prepare(request: &OverrideRequest<'_>, service: &str) -> Result<PreparedOperation, ApiError> {
    let state = request.state;
    let name = resolve_resource(state, service)?;
    if needs_rolling_restart(state, &name) {
        return rolling_restart::prepare(state, service, &request.request.reason, request.operator);
    }
    let mut commands = stop_for_restart(request, &name)?;
    commands.push(Command::Restart { resource: name.clone() });
    // If only the stop were applied, nothing would start the service again.
    state.after_commands(&commands)?;

    let members = member_resources(state, &name);
    let dependants = Dependencies::of(state.spec().ok_or_else(ApiError::no_manifests)?).dependants_of(&members);
    let active_resources = members.iter().chain(dependants).filter(|resource| state.has_claims(resource));
    let resources = active_resources.map(ToString::to_string).collect();
    let wait_for = WaitFor::StoppedForRestart { service: name.to_string(), resources };
    Ok(PreparedOperation::new(commands, wait_for, format!("restarting {service}")))
}

/// The commands that stop a service, unless it is being stopped already or would not start again.
pub(super) fn stop_for_restart(request: &OverrideRequest<'_>, name: &ResourceId) -> Result<Vec<Command>, ApiError> {
    let scope = OverrideScope::Resource(name.clone());
    if request.state.overrides.values().any(|stop| stop.kind == OverrideKind::Stop && stop.scope == scope) {
        return Err(ApiError::refused(format!("{name} is being stopped")));
    }
    let commands = request.stop(name.as_str())?.commands;
    match restart_obstacle(request.state, name, &commands) {
        Some(obstacle) => Err(ApiError::refused(obstacle)),
        None => Ok(commands),
    }
}

/// Why `resource` would not run again after `stop_commands` and the end of that stop, with the next step. None if it
/// would run again.
pub fn restart_obstacle(state: &State, resource: &ResourceId, stop_commands: &[Command]) -> Option<String> {
    let spec = state.spec()?;
    let members = spec.primitives_of(resource);
    // The planner does not know what hosts have found about themselves.
    if let Some(finding) = members.iter().find_map(|member| missing_cdrom_finding(state, member)) {
        return Some(finding);
    }

    let mut dry_run = DryRun::new(spec, &state.after_commands(stop_commands).ok()?);
    dry_run.finish();
    if let Some(obstacle) = lost_node_obstacle(state, &members, &dry_run.state) {
        return Some(obstacle);
    }
    let mut restarted_state = dry_run.state;
    let scope = OverrideScope::Resource(resource.clone());
    restarted_state.suppose().ignore_overrides(|_, entry| entry.scope == scope && entry.kind == OverrideKind::Stop);
    plan::assign(spec, &restarted_state).commit(&mut restarted_state);

    let mut blocked_members = verdict_views(spec, &restarted_state, &plan::order(spec, &restarted_state));
    blocked_members.retain(|instance, view| {
        let has_node = restarted_state.assignment.keys().any(|assigned| assigned.resource == instance.resource);
        members.contains(&&instance.resource) && view.verdict == Verdict::Blocked && !has_node
    });
    // If a part of a group runs, the members that are already down do not stand in the way of its restart.
    let is_active = |name: &ResourceId| state.claims_of(name).next().is_some();
    if members.iter().any(|name| is_active(name)) && !blocked_members.keys().any(|id| is_active(&id.resource)) {
        return None;
    }
    // Only the member that is the root cause has a next step.
    let (instance, view) = blocked_members.into_iter().min_by_key(|(_, view)| view.next.is_none())?;
    let next_step = view.next.unwrap_or_else(|| why_command_hint(instance.resource.as_str()));
    Some(format!("{instance} would not start again: {}. Next: {next_step}", view.reason))
}

/// Finds a service that the restart stops, and whose start would wait for a lost node. The dry run that has led to
/// `stopped_state` does not show this obstacle, because it assumes that fencing works.
fn lost_node_obstacle(state: &State, members: &[&ResourceId], stopped_state: &State) -> Option<String> {
    let awaited_nodes = plan::starts_awaiting_lost_nodes(state.spec()?, state);
    let mut stopped_resources = members.to_vec();
    for key in state.claims.keys().filter(|key| state.assignment.contains_key(&key.instance)) {
        if stopped_state.claims_of(&key.instance.resource).next().is_none() {
            stopped_resources.push(&key.instance.resource);
        }
    }
    // A start needs the new primary, so it would end the wait of a switchover.
    for (primary, _) in state.switchovers.iter().filter(|(_, switchover)| switchover.is_postponed) {
        let dependants = running_dependants(state, primary);
        if dependants.iter().any(|dependant| stopped_resources.contains(dependant)) {
            stopped_resources.extend(dependants);
        }
    }
    for resource in stopped_resources {
        if let Some(node) = awaited_nodes.get(resource) {
            let can_be_fenced = state.is_fencing_worth_trying(node);
            let hint = if can_be_fenced { format!("`hafen fence {node}`") } else { confirm_off_hint(node.as_str()) };
            return Some(format!(
                "{resource} would not start again: {node} is lost, and may be running it. Next: {hint}"
            ));
        }
    }
    None
}

fn running_dependants<'a>(state: &'a State, resource: &ResourceId) -> Vec<&'a ResourceId> {
    let mut dependants = Vec::new();
    for (key, claim) in &state.claims {
        if claim.after.iter().any(|instance| instance.resource == *resource) {
            dependants.push(&key.instance.resource);
        }
    }
    dependants
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{group_on_n1, prepare_operation, state_with_target};
    use crate::types::Operation;
    use expect_test::expect;
    use hafen_model::{Strength, TargetRole};
    use hafen_state::testing::TestCluster;
    use hafen_state::{FenceOutcome, HostFault, HostReport};

    fn obstacle_for(cluster: &TestCluster, name: &str) -> Option<String> {
        let stop = prepare_operation(cluster, Operation::Stop { resource: name.into() }).expect("it can be stopped");
        restart_obstacle(&state_with_target(cluster), &name.into(), &stop.commands)
    }

    #[test]
    fn a_lost_node_that_has_not_probed_the_service_is_an_obstacle() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["a", "disk", "other"]).add_order("disk", "a");
        cluster.add_running(&["disk@n1", "a@n1", "other@n1"]).suspect("n3").store_definitions();
        assert_eq!(obstacle_for(&cluster, "a"), None);
        cluster.remove_probe("a", "n2");
        cluster.remove_probe("a", "n3");
        expect!["a would not start again: n3 is lost, and may be running it. Next: `hafen fence n3`"]
            .assert_eq(&obstacle_for(&cluster, "a").unwrap());
        assert_eq!(obstacle_for(&cluster, "disk"), obstacle_for(&cluster, "a"));
        assert_eq!(obstacle_for(&cluster, "other"), None);
        let mut failed_cluster = cluster.clone();
        failed_cluster.add_fence_attempt("n3", 0, "n1").outcome = Some(FenceOutcome::Failed("no route".into()));
        cluster.set_fencing_levels("n3", 0);
        assert_eq!(obstacle_for(&failed_cluster, "a"), obstacle_for(&cluster, "a"));
        expect!["a would not start again: n3 is lost, and may be running it. Next: make sure that n3 is powered off, then run `hafen fence confirm n3 --reason 'unplugged it'`"]
            .assert_eq(&obstacle_for(&cluster, "a").unwrap());
    }

    #[test]
    fn a_restart_is_refused_only_if_the_service_would_stay_down() {
        let mut cluster = group_on_n1();
        cluster.add_location("g", "n1", Strength::Required, 0);
        assert_eq!(obstacle_for(&cluster, "g"), None);
        cluster.drain("n1");
        expect![[r#"ip would not start again: no eligible node: n1 is drained by root, reason "a test"; Location g-n1-0 excludes n2, n3. Next: `hafen undrain n1`"#]].assert_eq(&obstacle_for(&cluster, "g").expect("no node is left"));
    }

    #[test]
    fn a_guest_is_not_restarted_on_a_host_that_lacks_its_cdrom() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["shop", "wiki"]).add_running(&["shop@n1", "wiki@n1"]);
        let faults = vec![HostFault::CdromUnavailable { guest: "shop".into(), error: "wrong checksum".into() }];
        let report = HostReport { faults, ..HostReport::default() };
        cluster.state.guest_records.hosts.insert("n2".into(), report.clone());
        assert_eq!(obstacle_for(&cluster, "shop"), None);
        cluster.state.guest_records.hosts.insert("n1".into(), report);
        assert_eq!(obstacle_for(&cluster, "wiki"), None);
        expect!["n1 cannot fetch a CD-ROM of shop, and so cannot run that guest: wrong checksum. Next: fix the source of the image and run `hafen vm check`, or remove it from `cdrom` of shop"].assert_eq(&obstacle_for(&cluster, "shop").expect("its start would fail"));
    }

    #[test]
    fn a_member_that_is_already_down_does_not_prevent_the_restart_of_its_group() {
        let mut cluster = TestCluster::new(&["n1"]);
        cluster.add_resources(&["ip", "db", "web"]).add_group("g", &["ip", "db", "web"]).add_running(&["ip@n1"]);
        cluster.resource_mut("db").target_role = TargetRole::Stopped;
        assert_eq!(obstacle_for(&cluster, "g"), None);
    }
}
