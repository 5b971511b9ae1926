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
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.manifests.spec.add_resource("shop");
    define_volume(&mut fixture.manifests.spec, "shop-data", "shop-data");
    fixture.push("2");
    probe_stopped(&mut fixture, "shop-data");
    probe_stopped(&mut fixture, "shop");
    fixture
}

/// A cluster in which `shop` and its volume run on n1, and the reports that have created the volume.
pub fn cluster_with_running_volume() -> (StateFixture, Vec<Command>) {
    let mut fixture = cluster_with_new_volume();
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

    let (mut fixture, _) = cluster_with_running_volume();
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
fn a_rename_needs_from_and_waits_for_the_previous_mount() {
    let (mut fixture, _) = cluster_with_running_volume();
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
fn a_volume_leaves_git_only_together_with_its_service_or_while_that_is_stopped() {
    let (mut fixture, _) = cluster_with_running_volume();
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
fn another_path_or_service_is_guarded_like_a_removal() {
    let (fixture, _) = cluster_with_running_volume();
    let mut moved = fixture.manifests.spec.clone();
    fixture.state.check_acceptable_as_target(&moved).unwrap();
    moved.resources.get_mut("shop-data").unwrap().params.insert("directory".into(), "/srv/typo".into());
    let mut given_away = fixture.manifests.spec.clone();
    given_away.orders.clear();
    for spec in [moved, given_away] {
        assert!(matches!(fixture.state.volume_change_error(&spec), Some(VolumeChangeError::RemovedFromService { .. })));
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
