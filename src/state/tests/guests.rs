//! Guests and their disks.

use super::*;
use hafen_model::spec::guest::{Disk, GUEST_AGENT, Guest, Place, Size};
use std::sync::Arc;

fn pair(group: &str) -> Place {
    Place::Volume { group: group.into(), nodes: vec!["n1".into(), "n2".into()] }
}

fn describe(spec: &mut Spec, name: &str, place: Place) {
    let agent = GUEST_AGENT.parse().unwrap();
    spec.resources
        .insert(name.into(), Resource { params: [("uuid".into(), name.into())].into(), ..Resource::new(agent) });
    let disks = [("root".into(), Disk { place, size: Some(Size(8)), image: None })].into();
    spec.guests.all.insert(name.into(), Arc::new(Guest { uuid: name.into(), disks, ..Guest::default() }));
}

fn remove(spec: &mut Spec, name: &str) {
    spec.resources.remove(name);
    spec.guests.all.remove(name);
}

fn probe(case: &mut Case, guest: &str) {
    ["n1", "n2", "n3"].iter().for_each(|node| case.ok(case.probe_command(guest, node, Reading::Stopped)));
}

/// `vm` runs on n1, with the pair `root`.
fn running() -> Case {
    let mut case = Case::new();
    case.state.feature_level = FEATURE_LEVEL;
    describe(&mut case.world.spec, "vm", pair("vg0"));
    case.push("2");
    probe(&mut case, "vm");
    case.run("vm@n1");
    case
}

fn says(case: &mut Case, node: &str, report: DiskReport) -> Result<(), Refusal> {
    let boot = case.state.nodes[node].incarnation.boot.clone();
    case.ask(Command::Disk(DiskCommand::Report { disk: "root".into(), node: node.into(), boot, report }))
}

fn orders(case: &mut Case, order: DiskOrder) -> Result<(), Refusal> {
    case.ask(Command::Disk(DiskCommand::Order { disk: "root".into(), by: "ann".into(), order }))
}

#[test]
fn only_the_guests_node_notes_a_copy_as_behind_and_ends_that_note() {
    let mut case = running();
    assert!(says(&mut case, "n2", DiskReport::Behind("n1".into())).is_err());
    says(&mut case, "n1", DiskReport::Behind("n2".into())).unwrap();
    let caught_up =
        |case: &Case| DiskReport::CaughtUp { node: "n2".into(), note: case.state.disks["root"].behind["n2"].note };
    let old = caught_up(&case);
    says(&mut case, "n1", DiskReport::Behind("n2".into())).unwrap();
    let new = caught_up(&case);
    assert!(says(&mut case, "n1", old).is_err() && says(&mut case, "n2", new.clone()).is_err());
    case.stop("vm@n1");
    case.assign("vm@n2", Role::Started);
    assert!(case.claim("vm@n2").is_err());
    says(&mut case, "n1", new).unwrap();
    case.claim("vm@n2").unwrap();
}

#[test]
fn a_mixture_is_never_accepted() {
    let mut case = running();
    says(&mut case, "n1", DiskReport::Made(Size(8))).unwrap();
    case.stop("vm@n1");
    for (is, accepted) in [(CopyIs::Partial, false), (CopyIs::Unsure, true)] {
        says(&mut case, "n2", DiskReport::Copy { is, trouble: String::new() }).unwrap();
        assert_eq!(orders(&mut case, DiskOrder::Accept("n2".into())).is_ok(), accepted);
    }
    assert_eq!(["n1", "n2"].map(|node| case.state.disks["root"].lack(&node.into())), [Some("is behind"), None]);
}

#[test]
fn a_disk_is_filled_once_and_outlives_its_document() {
    let mut case = running();
    says(&mut case, "n1", DiskReport::Made(Size(8))).unwrap();
    assert!(says(&mut case, "n1", DiskReport::Fills { size: Size(8), percent: 0 }).is_err());
    remove(&mut case.world.spec, "vm");
    describe(&mut case.world.spec, "renamed", pair("vg0"));
    case.push("3");
    probe(&mut case, "renamed");
    case.assign("renamed@n2", Role::Started);
    assert_eq!(case.claim("renamed@n2").unwrap_err().to_string(), "vm still uses a disk of renamed");
    remove(&mut case.world.spec, "renamed");
    case.push("4");
    assert!(orders(&mut case, DiskOrder::Destroy).is_err() && says(&mut case, "n1", DiskReport::Destroys).is_err());
    case.stop("vm@n1");
    orders(&mut case, DiskOrder::Destroy).unwrap();
    for node in ["n1", "n2"] {
        assert!(case.state.disks["root"].made);
        says(&mut case, node, DiskReport::Destroyed).unwrap();
    }
    assert!(case.state.disks.is_empty());
}

#[test]
fn a_commit_corrects_a_disk_only_until_it_is_made() {
    let mut case = running();
    says(&mut case, "n1", DiskReport::Fills { size: Size(1 << 30), percent: 0 }).unwrap();
    case.stop("vm@n1");
    describe(&mut case.world.spec, "vm", pair("vg1"));
    case.push("3");
    assert_eq!((&case.state.disks["root"].place, case.state.disks["root"].size), (&pair("vg1"), None));
    says(&mut case, "n1", DiskReport::Made(Size(8))).unwrap();
    describe(&mut case.world.spec, "vm", pair("vg2"));
    assert!(case.state.harm_to_guests(&case.world.spec).unwrap().contains("does not move it"));
}

#[test]
fn a_commit_that_would_restart_a_guest_is_refused() {
    let case = running();
    let harm = |change: &dyn Fn(&mut Spec)| {
        let mut spec = case.world.spec.clone();
        change(&mut spec);
        case.state.harm_to_guests(&spec).unwrap_or_default()
    };
    assert_eq!(harm(&|spec| remove(spec, "vm")), "");
    assert!(harm(&|spec| spec.resources.get_mut("vm").unwrap().params.clear()).contains("write `uuid: vm`"));
    assert!(harm(&|spec| describe(spec, "db", pair("vg0"))).is_empty());
    let elsewhere = Place::Volume { group: "vg0".into(), nodes: vec!["n3".into()] };
    assert!(harm(&|spec| describe(spec, "vm", elsewhere.clone())).contains("move or stop it first"));
    let replace = |spec: &mut Spec| {
        remove(spec, "vm");
        spec.resources.insert("vm".into(), spec.resources["db"].clone());
    };
    assert!(harm(&replace).contains("would be restarted"));
}

#[test]
fn doubting_one_copy_never_proves_the_other_one_current() {
    let mut case = running();
    says(&mut case, "n1", DiskReport::Made(Size(8))).unwrap();
    // What n1 wrote while n2 was off is not in the log of n2.
    let (off, by) = (vec!["n1".into(), "n3".into()], "ann".into());
    case.ok(Command::Recover { node: "n2".into(), generation: 1, off, by, reason: "a fire".into() });
    case.assign("vm@n2", Role::Started);
    assert!(case.claim("vm@n2").is_err());
    assert!(!case.state.disks["root"].is_peer_behind(&"n2".into()), "n1 must not be overwritten");
    orders(&mut case, DiskOrder::Accept("n2".into())).unwrap();
    assert_eq!(case.state.disks["root"].lack(&"n2".into()), None);
}

#[test]
fn a_disk_that_another_resource_uses_by_its_path_is_not_destroyed() {
    let mut case = running();
    says(&mut case, "n1", DiskReport::Made(Size(8))).unwrap();
    case.stop("vm@n1");
    remove(&mut case.world.spec, "vm");
    case.world.resource("db").params.insert("device".into(), pair("vg0").source(&"root".into()));
    case.push("3");
    assert!(orders(&mut case, DiskOrder::Destroy).unwrap_err().to_string().starts_with("db uses /dev/"));
}

#[test]
fn a_destroy_that_finds_its_disk_in_use_ends() {
    let mut case = running();
    says(&mut case, "n1", DiskReport::Made(Size(8))).unwrap();
    case.stop("vm@n1");
    remove(&mut case.world.spec, "vm");
    case.push("3");
    orders(&mut case, DiskOrder::Destroy).unwrap();
    says(&mut case, "n1", DiskReport::InUse("a backup reads it".into())).unwrap();
    assert!(case.state.disks["root"].made);
    assert_eq!(says(&mut case, "n2", DiskReport::Destroys), Err(Refusal::NothingToDo));
}
