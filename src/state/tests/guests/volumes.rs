//! The volumes of services.

use super::*;
use crate::data::volumes::VolumeChangeError;
use hafen_model::spec::storage::{FileSystemId, FileSystemType, InitialContent, VOLUME_AGENT, Volume};

fn define_volume(spec: &mut Spec, name: &str, disk: &str) {
    let location = mirrored_volume("vg0");
    let device = location.device_path(&disk.into());
    let params = [("disk", disk), ("device", &device), ("directory", "/srv/shop"), ("fstype", "ext4")];
    let params = params.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    spec.resources.insert(name.into(), Resource { params, ..Resource::new(VOLUME_AGENT.parse().unwrap()) });
    let disk = Some((disk.into(), GuestDisk { location, size: Some(SizeMib(64)), image: None }));
    spec.volumes.insert(name.into(), Volume { service: "shop".into(), disk, initial: None });
    spec.add_order(name, "shop");
}

fn volume_report(node: &str, report: DiskReport) -> Command {
    Command::Disk(DiskCommand::Report {
        disk: "shop-data".into(),
        node: node.into(),
        boot: incarnation(node, 1, 1).boot,
        report,
    })
}

fn ext4(uuid: &str) -> FileSystemId {
    FileSystemId { kind: FileSystemType::Ext4, uuid: uuid.into() }
}

fn formatting(uuid: &str) -> DiskReport {
    DiskReport::Volume(VolumeReport::Formatting(ext4(uuid)))
}

fn cluster_with_new_volume() -> StateFixture {
    new_volume_at_level(FEATURE_LEVEL)
}

fn new_volume_at_level(feature_level: u32) -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = feature_level;
    fixture.manifests.spec.add_resource("shop");
    define_volume(&mut fixture.manifests.spec, "shop-data", "shop-data");
    fixture.push("2");
    probe_stopped(&mut fixture, "shop-data");
    probe_stopped(&mut fixture, "shop");
    fixture
}

/// A cluster in which `shop` and its volume run on n1, and the reports that have created the volume.
pub fn cluster_with_running_volume(feature_level: u32) -> (StateFixture, Vec<Command>) {
    let mut fixture = new_volume_at_level(feature_level);
    fixture.run("shop-data@n1");
    let usage = DiskReport::Volume(VolumeReport::Usage(VolumeUsage { used_bytes: 1, available_bytes: 2 }));
    let reports = [formatting("a"), DiskReport::Created(SizeMib(64)), usage, DiskReport::ResyncProgress(Some(7))];
    let commands = reports.map(|report| volume_report("n1", report)).to_vec();
    for command in &commands {
        fixture.apply_ok(command.clone());
    }
    fixture.run("shop@n1");
    (fixture, commands)
}

fn spec_without_volume(fixture: &StateFixture) -> Spec {
    let mut spec = fixture.manifests.spec.clone();
    spec.resources.remove("shop-data");
    spec.volumes.clear();
    spec.orders.retain(|_, order| order.then.resource.as_str() != "shop");
    spec
}

#[test]
fn only_the_owner_of_a_new_volume_may_format_it() {
    let mut fixture = cluster_with_new_volume();
    fixture.run("shop-data@n1");
    assert!(fixture.try_apply(volume_report("n2", formatting("a"))).is_err());

    let (mut fixture, _) = cluster_with_running_volume(FEATURE_LEVEL);
    for report in [formatting("a"), DiskReport::Volume(VolumeReport::Found(ext4("b")))] {
        assert_eq!(fixture.try_apply(volume_report("n1", report)), Err(Refusal::StaleObservation));
    }
}

#[test]
fn a_volume_is_not_mounted_below_its_running_service() {
    let mut fixture = cluster_with_new_volume();
    fixture.run("shop@n1");
    fixture.add_assignment("shop-data@n1", Role::Started);
    assert!(matches!(fixture.claim("shop-data@n1"), Err(Refusal::PreconditionNotMet { .. })));
    fixture.stop("shop@n1");
    fixture.claim("shop-data@n1").unwrap();
}

#[test]
fn at_level_5_a_rename_needs_from_and_waits_for_the_previous_mount() {
    let (mut fixture, _) = cluster_with_running_volume(5);
    let mut spec = spec_without_volume(&fixture);
    define_volume(&mut spec, "shop-files", "shop-files");
    assert_not_allowed(
        fixture.state.check_acceptable_as_target(&spec),
        expect![
            "shop-files would start empty, and the data of disk shop-data would be left unused; to keep using it, write `from: shop-data` in the new volume; otherwise remove the previous one in a push of its own"
        ],
    );

    define_volume(&mut spec, "shop-files", "shop-data");
    fixture.manifests.spec = spec;
    fixture.push("3");
    probe_stopped(&mut fixture, "shop-files");
    fixture.stop("shop@n1");
    fixture.add_assignment("shop-files@n2", Role::Started);
    assert!(fixture.claim("shop-files@n2").is_err());
    fixture.stop("shop-data@n1");
    fixture.claim("shop-files@n2").unwrap();
    assert_eq!(fixture.state.disks["shop-data"].file_system(), Some(&ext4("a")));
}

#[test]
fn at_level_5_a_volume_leaves_git_only_together_with_its_service_or_while_that_is_stopped() {
    let (mut fixture, _) = cluster_with_running_volume(5);
    let mut spec = spec_without_volume(&fixture);
    assert_not_allowed(
        fixture.state.check_acceptable_as_target(&spec),
        expect![
            "shop would run without the data that shop-data has at /srv/shop; if you want that, run `hafen stop shop` first"
        ],
    );
    cluster_with_new_volume().state.check_acceptable_as_target(&spec).unwrap();

    spec.resources.get_mut("shop").unwrap().target_role = hafen_model::TargetRole::Stopped;
    fixture.state.check_acceptable_as_target(&spec).unwrap();
    spec.resources.remove("shop");
    fixture.manifests.spec = spec;
    fixture.push("3");
    assert!(fixture.state.disks["shop-data"].created);
}

#[test]
fn volumes_need_a_finished_upgrade() {
    let mut fixture = cluster_with_new_volume();
    fixture.state.feature_level = 4;
    assert_eq!(fixture.state.unsupported_setting(&fixture.manifests.spec), Some(("`volumes`", Feature::Volumes)));
}

#[test]
fn at_level_5_another_path_or_service_is_guarded_like_a_removal() {
    let (fixture, _) = cluster_with_running_volume(5);
    let mut moved = fixture.manifests.spec.clone();
    fixture.state.check_acceptable_as_target(&moved).unwrap();
    moved.resources.get_mut("shop-data").unwrap().params.insert("directory".into(), "/srv/typo".into());
    let mut given_away = fixture.manifests.spec.clone();
    given_away.orders.clear();
    for spec in [moved, given_away] {
        assert!(matches!(fixture.state.volume_change_error(&spec), Some(VolumeChangeError::Removal(_))));
    }
}

/// The volume leaves git after a failed attempt to create it. Returns the spec that had it.
fn abandon_new_volume(location: DiskLocation) -> (StateFixture, Spec) {
    let mut fixture = cluster_with_new_volume();
    let volume = fixture.manifests.spec.volumes.get_mut("shop-data").unwrap();
    volume.disk.as_mut().unwrap().1.location = location.clone();
    volume.initial = Some(InitialContent::CopyFrom("n1".into()));
    fixture.push("3");
    if location.is_device() {
        let decision = OperatorDiskDecision::Format;
        fixture.apply_ok(Command::Disk(DiskCommand::Decision { disk: "shop-data".into(), by: "ann".into(), decision }));
    }
    fixture.run("shop-data@n1");
    fixture.apply_ok(volume_report("n1", formatting("a")));
    fixture.stop("shop-data@n1");
    let spec = fixture.manifests.spec.clone();
    fixture.manifests.spec = spec_without_volume(&fixture);
    fixture.push("4");
    (fixture, spec)
}

#[test]
fn an_abandoned_copy_is_neither_used_nor_repeated_by_itself() {
    let (fixture, spec) = abandon_new_volume(mirrored_volume("vg0"));
    assert!(matches!(fixture.state.volume_change_error(&spec), Some(VolumeChangeError::EarlierCopy { .. })));

    let (fixture, mut spec) = abandon_new_volume(DiskLocation::Device("/dev/lun".into()));
    assert!(!fixture.state.disks["shop-data"].is_format_requested());
    spec.volumes.get_mut("shop-data").unwrap().disk.as_mut().unwrap().0 = "other".into();
    assert!(matches!(fixture.state.volume_change_error(&spec), Some(VolumeChangeError::DeviceOfOtherDisk { .. })));
}

/// Both copies of the running volume are in sync.
fn cluster_with_synced_volume() -> StateFixture {
    let (mut fixture, _) = cluster_with_running_volume(FEATURE_LEVEL);
    for node in ["n1", "n2"] {
        fixture.apply_ok(volume_report(
            node,
            DiskReport::ReplicaState { state: DiskReplicaState::Current, error: String::new() },
        ));
    }
    fixture
}

fn set_nodes(fixture: &mut StateFixture, nodes: &[&str]) -> Result<(), Refusal> {
    let mut spec = fixture.manifests.spec.clone();
    let (id, disk) = spec.volumes.get_mut("shop-data").unwrap().disk.as_mut().unwrap();
    disk.location =
        DiskLocation::Volume { group: "vg0".into(), nodes: nodes.iter().map(|node| (*node).into()).collect() };
    spec.resources.get_mut("shop-data").unwrap().params.insert("device".into(), disk.location.device_path(id));
    fixture.state.check_acceptable_as_target(&spec)?;
    fixture.manifests.spec = spec;
    fixture.push(&format!("nodes-{}", fixture.state.index));
    Ok(())
}

#[test]
fn a_pair_gets_another_node_while_one_current_copy_stays() {
    let mut fixture = cluster_with_synced_volume();
    fixture.apply_ok(volume_report("n1", DiskReport::DrbdNodeId(1)));
    assert_not_allowed(
        set_nodes(&mut fixture, &["n3"]),
        expect![
            "disk shop-data is stored in vg0 on n1 and n2, and one of these nodes must keep it; change one node in each commit"
        ],
    );
    assert_not_allowed(
        set_nodes(&mut fixture, &["n2", "n3"]),
        expect!["n1 is using disk shop-data, and would lose its copy; run `hafen move shop --to n2` first"],
    );
    set_nodes(&mut fixture, &["n1", "n3"]).unwrap();
    let record = &fixture.state.disks["shop-data"];
    assert!(record.outdated_replicas["n3"].must_be_recreated && record.has_left_pair(&"n2".into()));
    assert_eq!(record.drbd_node_ids, [("n1".into(), 1), ("n3".into(), 0)].into());
    assert_not_allowed(
        set_nodes(&mut fixture, &["n2", "n3"]),
        expect!["only n3 would keep disk shop-data, but its copy is not available and in sync; push again when it is"],
    );

    set_nodes(&mut fixture, &["n1", "n2"]).unwrap();
    assert!(
        fixture.state.disks["shop-data"].outdated_replicas["n2"].must_be_recreated,
        "its old copy has missed writes"
    );
}

#[test]
fn a_disk_loses_or_gets_its_second_node_with_the_next_claim_on_the_first() {
    let mut fixture = cluster_with_synced_volume();
    for nodes in [&["n1"][..], &["n1", "n3"]] {
        set_nodes(&mut fixture, nodes).unwrap();
        assert_ne!(fixture.state.disks["shop-data"].location.nodes().len(), nodes.len());
        fixture.stop("shop@n1");
        fixture.stop("shop-data@n1");
        probe_stopped(&mut fixture, "shop-data");
        fixture.add_assignment("shop-data@n3", Role::Started);
        assert!(fixture.claim("shop-data@n3").is_err());
        fixture.run("shop-data@n1");
        fixture.run("shop@n1");
        let record = &fixture.state.disks["shop-data"];
        assert_eq!((record.location.nodes().len(), record.needs_drbd_metadata), (nodes.len(), nodes.len() == 2));
    }
}
