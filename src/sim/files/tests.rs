//! Stories about files and roles.

use super::*;
use crate::Schedule;
use crate::build::Builder;
use hafen_model::{NodeRole, Role};
use hafen_state::{OverrideKind, Scope};

/// A cluster at rest.
fn cluster(nodes: usize) -> Sim {
    let mut builder = Builder::new(&[]);
    for number in 1..=nodes {
        builder.node(&format!("n{number:02}"), if number <= 5 { NodeRole::Voter } else { NodeRole::Agent });
    }
    let spec = add(builder.spec);
    let mut sim =
        Sim::new(&Schedule { seed: 1, cluster: 1, early: false, spec, levels: BTreeMap::new(), faults: Vec::new() });
    until(&mut sim, |sim| {
        sim.newest().primaries.values().any(|primary| !primary.in_sync.is_empty()) && sim.unsettled().is_none()
    });
    sim
}

#[track_caller]
fn until(sim: &mut Sim, mut done: impl FnMut(&mut Sim) -> bool) {
    let end = sim.now + 60_000;
    while !done(sim) {
        assert!(sim.now < end, "{:?}", sim.unsettled());
        sim.run_until(sim.now + 10).unwrap();
    }
}

fn host_with(sim: &Sim, role: Role) -> Option<usize> {
    let name = "dir".into();
    let copy = sim.newest().claims_of(&name).find(|(_, claim)| claim.role == role && claim.is_running());
    copy.map(|(key, _)| sim.host_of(&key.node))
}

#[test]
fn fifty_nodes_follow_the_primary_once_and_not_all_at_once() {
    let mut sim = cluster(50);
    let (old, new) = (host_with(&sim, Role::Promoted).unwrap(), host_with(&sim, Role::Unpromoted).unwrap());
    let [before, after] = [old, new].map(|host| format!("first\n{}\n", sim.hosts[host].name));
    sim.hosts[old].stays_off = true;
    sim.power_off(old);
    let mut reacted = BTreeMap::new();
    until(&mut sim, |sim| {
        for (place, host) in sim.hosts.iter().enumerate() {
            let text = &host.disk.memory.reacted[&SetId::Files("hosts".into())];
            if *text != before {
                assert_eq!((text, host_with(sim, Role::Promoted)), (&after, Some(new)));
                reacted.entry(place).or_insert(sim.now);
            }
        }
        reacted.len() == 49
    });
    let most =
        reacted.values().map(|from| reacted.values().filter(|at| (*from..from + 1_000).contains(*at)).count()).max();
    assert!(most <= Some(12), "{most:?} nodes reacted within one second");
}

#[test]
fn copies_take_a_change_one_after_the_other_and_none_follows_one_that_failed() {
    let mut sim = cluster(3);
    let (primary, secondary) = (host_with(&sim, Role::Promoted).unwrap(), host_with(&sim, Role::Unpromoted).unwrap());
    let has = |sim: &Sim, host: usize, edition| sim.hosts[host].disk.read["dir"].starts_with(edition);
    sim.now_happens(Fault::Edition("second".into()));
    until(&mut sim, |sim| {
        assert!(sim.hosts.iter().any(|host| host.services.contains_key("/run/dir")));
        assert!(has(sim, secondary, "second") || !has(sim, primary, "second"));
        sim.unsettled().is_none()
    });
    assert!(has(&sim, primary, "second\nprimary"));

    for (bad, starts) in [(FAILS_CHECK, 0), (FAILS_READER, 1)] {
        let before = sim.stats.starts;
        sim.now_happens(Fault::Edition(bad.into()));
        sim.run_until(sim.now + 30_000).unwrap();
        assert_eq!(sim.stats.starts - before, starts, "{bad}");
        assert!(has(&sim, primary, "second\nprimary") && has(&sim, secondary, "second\nsecondary"));
        assert!(sim.newest().unsettled_files().iter().any(|files| files.to_string().contains(bad)));
    }
}

#[test]
fn a_second_failover_waits_for_the_copy_that_has_the_data() {
    let mut sim = cluster(5);
    let (old, new) = (host_with(&sim, Role::Promoted).unwrap(), host_with(&sim, Role::Unpromoted).unwrap());
    sim.power_off(old);
    until(&mut sim, |sim| host_with(sim, Role::Promoted) == Some(new));
    sim.hosts[new].stays_off = true;
    sim.power_off(new);
    sim.run_until(sim.now + 40_000).unwrap();
    assert!(sim.hosts[old].up);
    assert_eq!(host_with(&sim, Role::Promoted), None);

    sim.hosts[new].stays_off = false;
    sim.power_on(new);
    until(&mut sim, |sim| host_with(sim, Role::Promoted) == Some(new));
}

#[test]
fn a_copy_that_dies_right_after_a_change_holds_the_primary_back() {
    let mut sim = cluster(3);
    let (primary, secondary) = (host_with(&sim, Role::Promoted).unwrap(), host_with(&sim, Role::Unpromoted).unwrap());
    sim.now_happens(Fault::Edition("second".into()));
    until(&mut sim, |sim| {
        sim.hosts[secondary].disk.read["dir"].starts_with("second") && host_with(sim, Role::Unpromoted).is_some()
    });
    sim.run_until(sim.now + 200).unwrap();
    sim.hosts[secondary].services.remove("/run/dir");
    sim.run_until(sim.now + 30_000).unwrap();
    assert_eq!(
        [primary, secondary].map(|host| &sim.hosts[host].disk.read["dir"]),
        ["first\nprimary\n", "first\nsecondary\n"]
    );
}

#[test]
fn a_resource_that_returns_to_git_is_promoted_where_its_data_is() {
    let mut sim = cluster(3);
    let (old, new) = (host_with(&sim, Role::Promoted).unwrap(), host_with(&sim, Role::Unpromoted).unwrap());
    sim.power_off(old);
    until(&mut sim, |sim| host_with(sim, Role::Promoted) == Some(new) && sim.unsettled().is_none());
    let whole = sim.spec.clone();
    (sim.spec.resources, sim.spec.clones, sim.spec.locations, sim.spec.files) = Default::default();
    sim.push();
    until(&mut sim, |sim| sim.newest().claims.is_empty());
    sim.spec = whole;
    sim.push();
    until(&mut sim, |sim| host_with(sim, Role::Promoted).is_some());
    assert_eq!(host_with(&sim, Role::Promoted), Some(new));
}

#[test]
fn a_copy_that_was_promoted_by_hand_in_a_maintenance_becomes_the_primary() {
    // The short maintenance ends before any monitor has seen the change.
    for ms in [10_000, 1_020] {
        let mut sim = cluster(3);
        let (old, new) = (host_with(&sim, Role::Promoted).unwrap(), host_with(&sim, Role::Unpromoted).unwrap());
        sim.now_happens(Fault::Wish { scope: Scope::Cluster, kind: OverrideKind::Maintenance, ms });
        sim.run_until(sim.now + 1_000).unwrap();
        sim.hosts[old].services.remove("/run/dir");
        sim.hosts[new].services.get_mut("/run/dir").unwrap().promoted = true;
        sim.run_until(sim.now + ms + 5_000).unwrap();
        sim.allow_rejoins();
        until(&mut sim, |sim| sim.newest().overrides.is_empty() && sim.unsettled().is_none());
        assert_eq!(host_with(&sim, Role::Promoted), Some(new));
        assert_eq!(sim.newest().primaries[&ResourceId::new("dir")].node.as_ref(), Some(&sim.hosts[new].name));
    }
}
