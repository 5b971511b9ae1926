//! Tests rendered configuration files and the roles of replicas on simulated clusters.

use super::*;
use crate::Schedule;
use hafen_model::{NodeRole, Role, Spec};
use hafen_state::{OverrideKind, OverrideScope};

/// A cluster with file sets that has reached its planned state, and in which a replica is in sync.
fn converged_sim(node_count: usize) -> Sim {
    let mut spec = Spec::with_voters(&[]);
    for number in 1..=node_count {
        spec.add_node(&format!("n{number:02}"), if number <= 5 { NodeRole::Voter } else { NodeRole::Agent });
    }
    let spec = add_services_with_config_files(spec);
    let mut sim = Sim::new(&Schedule::without_faults(1, spec));
    run_until_condition(&mut sim, |sim| {
        sim.newest_state().primaries.values().any(|primary| !primary.in_sync.is_empty())
            && sim.convergence_problem().is_none()
    });
    sim
}

#[track_caller]
fn run_until_condition(sim: &mut Sim, mut is_done: impl FnMut(&mut Sim) -> bool) {
    let deadline_ms = sim.now_ms + 60_000;
    while !is_done(sim) {
        assert!(sim.now_ms < deadline_ms, "{:?}", sim.convergence_problem());
        sim.run_until(sim.now_ms + 10).unwrap();
    }
}

fn host_with_role(sim: &Sim, role: Role) -> Option<usize> {
    let name = "dir".into();
    let running_claim = sim.newest_state().claims_of(&name).find(|(_, claim)| claim.role == role && claim.is_running());
    running_claim.map(|(key, _)| sim.host_index(&key.node))
}

#[test]
fn fifty_nodes_follow_the_primary_once_and_not_all_at_once() {
    let mut sim = converged_sim(50);
    let old_primary = host_with_role(&sim, Role::Promoted).unwrap();
    let new_primary = host_with_role(&sim, Role::Unpromoted).unwrap();
    let [old_content, new_content] =
        [old_primary, new_primary].map(|host| format!("first\n{}\n", sim.hosts[host].name));
    sim.hosts[old_primary].stays_off = true;
    sim.power_off(old_primary);
    let mut reacted_at_ms = BTreeMap::new();
    run_until_condition(&mut sim, |sim| {
        for (index, host) in sim.hosts.iter().enumerate() {
            let text = &host.disk.memory.last_on_change_input[&FileSetId::Files("hosts".into())];
            if *text != old_content {
                assert_eq!((text, host_with_role(sim, Role::Promoted)), (&new_content, Some(new_primary)));
                reacted_at_ms.entry(index).or_insert(sim.now_ms);
            }
        }
        reacted_at_ms.len() == 49
    });
    let max_reactions_per_second = reacted_at_ms
        .values()
        .map(|from| reacted_at_ms.values().filter(|at| (*from..from + 1_000).contains(*at)).count())
        .max();
    assert!(max_reactions_per_second <= Some(12), "{max_reactions_per_second:?} nodes reacted within one second");
}

/// Whether the configuration that the service `dir` last read on a host begins with `prefix`.
fn has_loaded(sim: &Sim, host: usize, prefix: &str) -> bool {
    sim.hosts[host].disk.config_last_read_by_service["dir"].starts_with(prefix)
}

#[test]
fn replicas_take_a_change_in_turn_and_stop_after_a_failure() {
    let mut sim = converged_sim(3);
    let primary = host_with_role(&sim, Role::Promoted).unwrap();
    let secondary = host_with_role(&sim, Role::Unpromoted).unwrap();
    sim.inject_fault(Fault::TemplateChange("second".into()));
    run_until_condition(&mut sim, |sim| {
        assert!(sim.hosts.iter().any(|host| host.services.contains_key("/run/dir")));
        assert!(has_loaded(sim, secondary, "second") || !has_loaded(sim, primary, "second"));
        sim.convergence_problem().is_none()
    });
    assert!(has_loaded(&sim, primary, "second\nprimary"));

    for (bad_marker, expected_start_count) in [(MARKER_THAT_FAILS_CHECK, 0), (MARKER_THAT_FAILS_SERVICE, 1)] {
        let start_count_before = sim.stats.start_count;
        sim.inject_fault(Fault::TemplateChange(bad_marker.into()));
        sim.run_until(sim.now_ms + 30_000).unwrap();
        assert_eq!(sim.stats.start_count - start_count_before, expected_start_count, "{bad_marker}");
        assert!(has_loaded(&sim, primary, "second\nprimary") && has_loaded(&sim, secondary, "second\nsecondary"));
        assert!(sim.newest_state().out_of_date_file_sets().iter().any(|files| files.to_string().contains(bad_marker)));
    }
}

#[test]
fn second_failover_waits_for_the_replica_that_has_the_data() {
    let mut sim = converged_sim(5);
    let old_primary = host_with_role(&sim, Role::Promoted).unwrap();
    let new_primary = host_with_role(&sim, Role::Unpromoted).unwrap();
    sim.power_off(old_primary);
    run_until_condition(&mut sim, |sim| host_with_role(sim, Role::Promoted) == Some(new_primary));
    sim.hosts[new_primary].stays_off = true;
    sim.power_off(new_primary);
    sim.run_until(sim.now_ms + 40_000).unwrap();
    assert!(sim.hosts[old_primary].is_up);
    assert_eq!(host_with_role(&sim, Role::Promoted), None);

    sim.hosts[new_primary].stays_off = false;
    sim.power_on(new_primary);
    run_until_condition(&mut sim, |sim| host_with_role(sim, Role::Promoted) == Some(new_primary));
}

#[test]
fn replica_that_dies_after_a_change_keeps_it_from_the_primary() {
    let mut sim = converged_sim(3);
    let primary = host_with_role(&sim, Role::Promoted).unwrap();
    let secondary = host_with_role(&sim, Role::Unpromoted).unwrap();
    sim.inject_fault(Fault::TemplateChange("second".into()));
    run_until_condition(&mut sim, |sim| {
        sim.hosts[secondary].disk.config_last_read_by_service["dir"].starts_with("second")
            && host_with_role(sim, Role::Unpromoted).is_some()
    });
    sim.run_until(sim.now_ms + 200).unwrap();
    sim.hosts[secondary].services.remove("/run/dir");
    sim.run_until(sim.now_ms + 30_000).unwrap();
    assert_eq!(
        [primary, secondary].map(|host| &sim.hosts[host].disk.config_last_read_by_service["dir"]),
        ["first\nprimary\n", "first\nsecondary\n"]
    );
}

fn host_running_site(sim: &Sim) -> Option<usize> {
    let name = "site".into();
    let running_claim = sim.newest_state().claims_of(&name).find(|(_, claim)| claim.is_running());
    running_claim.map(|(key, _)| sim.host_index(&key.node))
}

#[test]
fn a_crash_after_a_failover_does_not_restore_files_that_have_passed_their_trial() {
    let mut sim = converged_sim(3);
    let old_host = host_running_site(&sim).unwrap();
    sim.inject_fault(Fault::TemplateChange("second".into()));
    // The trial takes 3 s, and the next periodic check of a standby would come after 10 s.
    sim.run_until(sim.now_ms + 6_000).unwrap();
    for host in &sim.hosts {
        assert!(!host.disk.memory.records[&FileSetId::Resource("site".into())].ledger.is_on_trial());
    }
    sim.power_off(old_host);
    run_until_condition(&mut sim, |sim| host_running_site(sim).is_some_and(|host| host != old_host));
    let new_host = host_running_site(&sim).unwrap();
    sim.run_until(sim.now_ms + 200).unwrap();
    assert!(sim.hosts[new_host].services.remove("/run/site").is_some());
    sim.run_until(sim.now_ms + 30_000).unwrap();
    let config = &sim.hosts[new_host].disk.config_last_read_by_service["site"];
    assert!(config.starts_with("second"), "{config}");
}

hafen_model::found_by!(
    planted_standby_keeps_previous_files,
    StandbyKeepsPreviousFiles,
    a_crash_after_a_failover_does_not_restore_files_that_have_passed_their_trial
);

#[test]
fn a_resource_that_returns_to_git_is_promoted_where_its_data_is() {
    let mut sim = converged_sim(3);
    let old_primary = host_with_role(&sim, Role::Promoted).unwrap();
    let new_primary = host_with_role(&sim, Role::Unpromoted).unwrap();
    sim.power_off(old_primary);
    run_until_condition(&mut sim, |sim| {
        host_with_role(sim, Role::Promoted) == Some(new_primary) && sim.convergence_problem().is_none()
    });
    let full_spec = sim.spec.clone();
    sim.spec.resources.clear();
    sim.spec.clones.clear();
    sim.spec.locations.clear();
    sim.spec.files = Default::default();
    sim.push();
    run_until_condition(&mut sim, |sim| sim.newest_state().claims.is_empty());
    sim.spec = full_spec;
    sim.push();
    run_until_condition(&mut sim, |sim| host_with_role(sim, Role::Promoted).is_some());
    assert_eq!(host_with_role(&sim, Role::Promoted), Some(new_primary));
}

#[test]
fn replica_promoted_by_hand_during_maintenance_becomes_the_primary() {
    // The shorter of these two maintenances ends before any monitor has seen the change.
    for maintenance_ms in [10_000, 1_020] {
        let mut sim = converged_sim(3);
        let old_primary = host_with_role(&sim, Role::Promoted).unwrap();
        let new_primary = host_with_role(&sim, Role::Unpromoted).unwrap();
        sim.inject_fault(Fault::Override {
            scope: OverrideScope::Cluster,
            kind: OverrideKind::Maintenance,
            duration_ms: maintenance_ms,
        });
        sim.run_until(sim.now_ms + 1_000).unwrap();
        sim.hosts[old_primary].services.remove("/run/dir");
        sim.hosts[new_primary].services.get_mut("/run/dir").unwrap().is_promoted = true;
        sim.run_until(sim.now_ms + maintenance_ms + 5_000).unwrap();
        sim.operator_allows_replica_rejoins();
        run_until_condition(&mut sim, |sim| {
            sim.newest_state().overrides.is_empty() && sim.convergence_problem().is_none()
        });
        assert_eq!(host_with_role(&sim, Role::Promoted), Some(new_primary));
        assert_eq!(
            sim.newest_state().primaries[&ResourceId::new("dir")].node.as_ref(),
            Some(&sim.hosts[new_primary].name)
        );
    }
}
