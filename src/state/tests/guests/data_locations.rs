//! No commit hides what a service has written, whichever way it comes.

use super::*;
use crate::{DataLocation, DataLocationChange, DataLocationSwitch};
use hafen_model::spec::storage::{InitialContent, VOLUME_AGENT, Volume};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const PATHS: [&str; 2] = ["/srv/a", "/srv/b"];
const ANY_STORE: &str = "*";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Storage {
    /// With the `from` of the volume.
    Disk(Option<&'static str>),
    Share(&'static str),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct VolumeEntry {
    key: &'static str,
    path: &'static str,
    storage: Storage,
    initial: Option<InitialContent>,
}

/// The manifests of one service. Its unit is the same under each name.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Commit {
    service: Option<&'static str>,
    volume: Option<VolumeEntry>,
}

fn shop_with(key: &'static str, storage: Storage, initial: Option<InitialContent>) -> Commit {
    Commit { service: Some("shop"), volume: Some(VolumeEntry { key, path: PATHS[0], storage, initial }) }
}

const WITHOUT_VOLUME: Commit = Commit { service: Some("shop"), volume: None };
const WITHOUT_SERVICE: Commit = Commit { service: None, volume: None };
const NEW_DISK: Storage = Storage::Disk(None);
const EMPTY: Option<InitialContent> = Some(InitialContent::Empty);

fn copy_from_n1() -> Option<InitialContent> {
    Some(InitialContent::CopyFrom("n1".into()))
}

impl Commit {
    fn volume_name(&self) -> Option<String> {
        Some(format!("{}-{}", self.service?, self.volume.as_ref()?.key))
    }

    fn volume_at(&self, path: &str) -> Option<&VolumeEntry> {
        self.service.and(self.volume.as_ref()).filter(|volume| volume.path == path)
    }

    /// Names what keeps the files of a path. That of the node's own directory is the path.
    fn store(&self, path: &str) -> String {
        match self.volume_at(path).map(|volume| volume.storage) {
            Some(Storage::Disk(Some(store)) | Storage::Share(store)) => store.to_owned(),
            Some(Storage::Disk(None)) => self.volume_name().unwrap(),
            None => path.to_owned(),
        }
    }

    fn add_to(&self, spec: &mut Spec) {
        let Some(service) = self.service else { return };
        spec.resources.insert(service.into(), Resource::new("systemd:shop".parse().unwrap()));
        let (Some(name), Some(volume)) = (self.volume_name(), &self.volume) else { return };
        let store = self.store(volume.path);
        let location = DiskLocation::Rbd("pool".into());
        let (agent, device, disk) = match volume.storage {
            Storage::Disk(_) => {
                let device = location.device_path(&store.as_str().into());
                (
                    VOLUME_AGENT,
                    device,
                    Some((store.as_str().into(), GuestDisk { location, size: Some(SizeMib(8)), image: None })),
                )
            }
            Storage::Share(_) => ("ocf:heartbeat:Filesystem", store.clone(), None),
        };
        let params = [("disk", store.as_str()), ("device", &device), ("directory", volume.path), ("fstype", "ext4")];
        let params = params.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        spec.resources.insert(name.as_str().into(), Resource { params, ..Resource::new(agent.parse().unwrap()) });
        spec.volumes
            .insert(name.as_str().into(), Volume { service: service.into(), disk, initial: volume.initial.clone() });
        spec.add_order(&name, service);
    }
}

/// A cluster in which n1 does all the work, and a model of the files.
struct Site {
    fixture: StateFixture,
    base_spec: Spec,
    /// The last one is the target.
    commits: Vec<Commit>,
    /// The commit under which the volume was mounted, and that under which the service was started.
    mounted: Option<Commit>,
    running: Option<Commit>,
    is_stopped: bool,
    maintenance: Option<OverrideId>,
    files: BTreeMap<String, BTreeSet<u64>>,
    /// For each path, the writes that nobody has given up, and the commit under which the last one was made.
    needed: BTreeMap<&'static str, (BTreeSet<u64>, Commit)>,
    /// For each path, the stores that somebody has chosen since the last write.
    decisions: BTreeSet<(&'static str, String)>,
    used_stores: BTreeSet<(&'static str, String)>,
}

impl Site {
    fn new(commit: &Commit) -> Self {
        let mut fixture = StateFixture::new();
        fixture.state.feature_level = FEATURE_LEVEL;
        let mut site = Self {
            base_spec: fixture.manifests.spec.clone(),
            fixture,
            commits: vec![WITHOUT_SERVICE],
            mounted: None,
            running: None,
            is_stopped: false,
            maintenance: None,
            files: BTreeMap::new(),
            needed: BTreeMap::new(),
            decisions: BTreeSet::new(),
            used_stores: BTreeSet::new(),
        };
        site.push(commit).unwrap();
        site
    }

    fn target(&self) -> Commit {
        self.commits.last().unwrap().clone()
    }

    fn spec_of(&self, commit: &Commit) -> Spec {
        let mut spec = self.base_spec.clone();
        commit.add_to(&mut spec);
        spec
    }

    fn is_created(&self, store: &str) -> bool {
        self.fixture.state.disks.get(store).is_some_and(|disk| disk.created)
    }

    /// What the checks on the nodes and the manifests' own rules refuse, and what needs `-o abandon`.
    fn is_refused_outside_the_log(&self, commit: &Commit) -> bool {
        let target = self.target();
        if self.maintenance.is_some()
            && (commit.service != target.service || commit.volume_name() != target.volume_name())
        {
            return true;
        }
        let Some(volume) = commit.service.and(commit.volume.as_ref()) else { return false };
        let is_share = |volume: &VolumeEntry| matches!(volume.storage, Storage::Share(_));
        let replaces_mount = target
            .volume_at(volume.path)
            .is_some_and(|mounted| is_share(mounted) || self.is_created(&target.store(volume.path)));
        match volume.initial {
            None => {
                let needs_files = self.fixture.state.needs_local_files(&commit.service.unwrap().into(), volume.path);
                needs_files.unwrap_or(!replaces_mount) && !replaces_mount && self.files.contains_key(volume.path)
            }
            Some(InitialContent::CopyFrom(_)) => {
                is_share(volume) || (replaces_mount && !self.is_created(&commit.store(volume.path)))
            }
            Some(InitialContent::Empty) => false,
        }
    }

    /// A decision names a store that the path has never had, with words that were not there at the last write.
    fn note_decision_of_manifest(&mut self, commit: &Commit) {
        let Some(volume) = commit.service.and(commit.volume.as_ref()) else { return };
        let choice = (volume.path, commit.store(volume.path));
        let last_volume = self.needed.get(volume.path).and_then(|(_, commit)| commit.volume_at(volume.path));
        let is_new_empty = volume.initial == EMPTY && last_volume.is_none_or(|last| last.initial != EMPTY);
        let has_from = matches!(volume.storage, Storage::Disk(Some(_))) && self.is_created(&choice.1);
        if (is_new_empty || has_from) && !self.used_stores.contains(&choice) {
            self.decide(choice.0, choice.1);
        }
    }

    /// A decision to hide the files of the node's own directory applies to any volume.
    fn decide(&mut self, path: &'static str, store: String) {
        if self.needed.get(path).is_some_and(|(_, commit)| commit.volume_at(path).is_none()) {
            self.decisions.insert((path, ANY_STORE.to_owned()));
        }
        self.decisions.insert((path, store));
    }

    fn push(&mut self, commit: &Commit) -> Result<(), Refusal> {
        let spec = self.spec_of(commit);
        self.fixture.state.check_acceptable_as_target(&spec)?;
        self.note_decision_of_manifest(commit);
        self.fixture.manifests.spec = spec;
        self.commits.push(commit.clone());
        self.fixture.push(&format!("c{}", self.commits.len()));
        self.converge();
        Ok(())
    }

    /// Does what the refusal of this commit prints.
    fn follow_advice(&mut self, commit: &Commit) {
        self.set_stopped(true);
        self.set_maintenance(false);
        while let Some(conflict) = self.fixture.state.data_location_conflict(&self.spec_of(commit)) {
            for DataLocationChange { switch, .. } in conflict.changes {
                let path = PATHS.into_iter().find(|path| *path == switch.path).unwrap();
                self.decisions.insert((path, ANY_STORE.to_owned()));
                self.fixture.apply_ok(Command::Disk(DiskCommand::Switch { switch, by: "ann".into() }));
            }
        }
    }

    fn set_stopped(&mut self, is_stopped: bool) {
        self.is_stopped = is_stopped;
        self.converge();
    }

    fn set_maintenance(&mut self, is_on: bool) {
        match self.maintenance {
            None if is_on => {
                let (scope, kind) = (OverrideScope::Cluster, OverrideKind::Maintenance);
                self.fixture.apply_ok(Command::SetOverride {
                    scope,
                    kind,
                    by: "ann".into(),
                    reason: String::new(),
                    expires_ms: None,
                });
                self.maintenance = Some(self.fixture.state.last_override);
            }
            Some(id) if !is_on => {
                self.fixture.apply_ok(Command::ClearOverride { id, by: "ann".into() });
                self.maintenance = None;
                if let Some(name) = self.mounted.as_ref().and_then(Commit::volume_name) {
                    self.fixture.monitor(&format!("{name}@n1"), MonitorResult::Running).unwrap();
                }
                self.converge();
            }
            Some(_) | None => {}
        }
    }

    fn converge(&mut self) {
        if self.maintenance.is_none() {
            self.stop_what_has_changed();
            self.start_what_is_missing();
        }
        let Some(commit) = self.running.clone() else { return };
        for path in PATHS {
            let number = self.fixture.state.index.0;
            self.files.entry(commit.store(path)).or_default().insert(number);
            let writes = self.needed.remove(path).map(|(writes, _)| writes).unwrap_or_default();
            // A commit that changes only `initial` restarts nothing.
            let deployed = if self.target().store(path) == commit.store(path) { self.target() } else { commit.clone() };
            self.needed.insert(path, (&writes | &BTreeSet::from([number]), deployed));
            if commit.volume_at(path).is_some() {
                self.used_stores.insert((path, commit.store(path)));
            }
        }
    }

    fn stop_what_has_changed(&mut self) {
        let target = self.target();
        let is_outdated = |commit: &mut Commit| {
            (commit.service, commit.volume_name()) != (target.service, target.volume_name())
                || PATHS.iter().any(|path| commit.store(path) != target.store(path))
        };
        if let Some(commit) = self.running.take_if(|commit| self.is_stopped || is_outdated(commit)) {
            self.fixture.stop(&format!("{}@n1", commit.service.unwrap()));
        }
        if let Some(commit) = self.mounted.take_if(is_outdated) {
            self.fixture.stop(&format!("{}@n1", commit.volume_name().unwrap()));
        }
    }

    fn start(&mut self, name: &str) {
        for node in ["n1", "n2", "n3"] {
            let _ = self.fixture.try_apply(self.fixture.probe_command(name, node, MonitorResult::Stopped));
        }
        self.fixture.run(&format!("{name}@n1"));
    }

    fn start_what_is_missing(&mut self) {
        let target = self.target();
        let Some(service) = target.service else { return };
        if let (None, Some(name), Some(volume)) = (&self.mounted, target.volume_name(), &target.volume) {
            probe_stopped(&mut self.fixture, service);
            self.start(&name);
            self.create_disk_if_new(&target.store(volume.path), volume);
            self.mounted = Some(target.clone());
        }
        if self.running.is_some() || self.is_stopped {
            return;
        }
        self.start(service);
        for (path, (writes, _)) in &mut self.needed {
            let visible = self.files.get(&target.store(path)).cloned().unwrap_or_default();
            if [target.store(path), ANY_STORE.to_owned()]
                .into_iter()
                .any(|store| self.decisions.contains(&(*path, store)))
            {
                writes.retain(|write| visible.contains(write));
            }
            assert!(writes.is_subset(&visible), "{path} hides writes after {:#?}", self.commits);
        }
        self.decisions.clear();
        self.running = Some(target);
    }

    fn create_disk_if_new(&mut self, store: &str, volume: &VolumeEntry) {
        if matches!(volume.storage, Storage::Share(_)) || self.is_created(store) {
            return;
        }
        let boot = self.fixture.state.nodes["n1"].incarnation.boot.clone();
        let report = DiskReport::Created(SizeMib(8));
        self.fixture.apply_ok(Command::Disk(DiskCommand::Report {
            disk: store.into(),
            node: "n1".into(),
            boot,
            report,
        }));
        if volume.initial == copy_from_n1() {
            self.files.insert(store.to_owned(), self.files.get(volume.path).cloned().unwrap_or_default());
        }
    }

    #[track_caller]
    fn refusal_of(&mut self, commit: &Commit) -> String {
        self.push(commit).unwrap_err().to_string() + "\n"
    }
}

#[derive(Debug, Clone)]
enum Step {
    Push(Commit),
    /// Goes back by this many commits, as a revert or a rollback does.
    Revert(usize),
    PushWithAdvice(Commit),
    Stopped(bool),
    Maintenance(bool),
}

fn any_commit() -> impl Strategy<Value = Commit> {
    let storages = vec![
        NEW_DISK,
        NEW_DISK,
        Storage::Disk(Some("shop-data")),
        Storage::Disk(Some("shop-new")),
        Storage::Share("nas:/1"),
        Storage::Share("nas:/2"),
    ];
    let volume = (
        prop::sample::select(vec!["data", "new"]),
        prop::sample::select(vec![PATHS[0], PATHS[0], PATHS[0], PATHS[1]]),
        prop::sample::select(storages),
        prop::sample::select(vec![None, EMPTY, copy_from_n1()]),
    );
    let volume = volume.prop_map(|(key, path, storage, initial)| VolumeEntry { key, path, storage, initial });
    let service = prop::sample::select(vec![Some("shop"), Some("shop"), Some("shop"), Some("store"), None]);
    (service, prop::option::weighted(0.8, volume)).prop_map(|(service, volume)| Commit { service, volume })
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => any_commit().prop_map(Step::Push),
        3 => (1..4_usize).prop_map(Step::Revert),
        1 => any_commit().prop_map(Step::PushWithAdvice),
        2 => any::<bool>().prop_map(Step::Stopped),
        1 => prop::bool::weighted(0.3).prop_map(Step::Maintenance),
    ]
}

proptest! {
    #[test]
    fn no_accepted_sequence_hides_a_write_without_a_decision(steps in prop::collection::vec(any_step(), 1..30)) {
        let mut site = Site::new(&WITHOUT_SERVICE);
        for step in steps {
            match step {
                Step::Push(commit) | Step::PushWithAdvice(commit) if site.is_refused_outside_the_log(&commit) => {}
                Step::Push(commit) => _ = site.push(&commit),
                Step::PushWithAdvice(commit) => {
                    site.follow_advice(&commit);
                    _ = site.push(&commit);
                }
                Step::Revert(count) => {
                    let commit = site.commits.iter().rev().nth(count).cloned().unwrap_or(WITHOUT_SERVICE);
                    if !site.is_refused_outside_the_log(&commit) {
                        _ = site.push(&commit);
                    }
                }
                Step::Stopped(is_stopped) => site.set_stopped(is_stopped),
                Step::Maintenance(is_on) => site.set_maintenance(is_on),
            }
        }
    }
}

#[test]
fn a_refusal_names_both_locations_and_the_next_step() {
    let mut site = Site::new(&shop_with("data", NEW_DISK, None));
    let mut refusals = site.refusal_of(&WITHOUT_VOLUME) + &site.refusal_of(&shop_with("new", NEW_DISK, None));
    site.follow_advice(&WITHOUT_VOLUME);
    site.push(&WITHOUT_VOLUME).unwrap();
    site.set_stopped(false);
    site.set_stopped(true);
    refusals += &site.refusal_of(&shop_with("data", NEW_DISK, copy_from_n1()));
    expect![[r#"
        shop last wrote /srv/a to disk shop-data, and would now use the node's own directory; to keep the data, keep its mount; to continue without its last writes, run `hafen stop shop && hafen disk switch shop /srv/a --from disk:shop-data --to local`, and try again
        shop last wrote /srv/a to disk shop-data, and would now use disk shop-new; to keep the data, give the volume its previous storage and `from: shop-data`; to continue without its last writes, run `hafen stop shop && hafen disk switch shop /srv/a --from disk:shop-data --to disk:shop-new`, and try again
        shop last wrote /srv/a to the node's own directory, and would now use disk shop-data, which has an earlier copy of the files; to lose that and copy again, run `hafen disk destroy shop-data`; to continue without its last writes, run `hafen disk switch shop /srv/a --from local --to disk:shop-data`, and try again
    "#]].assert_eq(&refusals);
}

#[test]
fn from_and_initial_decide_only_once() {
    let first = shop_with("files", Storage::Disk(Some("shop-data")), None);
    let mut site = Site::new(&shop_with("data", NEW_DISK, None));
    site.push(&first).unwrap();
    site.push(&shop_with("new", NEW_DISK, EMPTY)).unwrap();
    site.refusal_of(&first);
    site.refusal_of(&shop_with("newer", NEW_DISK, EMPTY));
}

hafen_model::found_by!(planted_revert_to_old_disk, RevertReturnsToOldDisk, from_and_initial_decide_only_once);

#[test]
fn a_service_is_recognised_after_its_removal_under_another_name() {
    let mut site = Site::new(&shop_with("data", Storage::Share("nas:/1"), None));
    site.push(&WITHOUT_SERVICE).unwrap();
    site.refusal_of(&Commit { service: Some("store"), volume: None });
    site.push(&Commit { service: Some("store"), ..shop_with("data", Storage::Share("nas:/1"), None) }).unwrap();
}

/// The group has `api` and an address after `shop`, which has the volume.
fn site_with_running_group() -> Site {
    let commit = shop_with("data", NEW_DISK, None);
    let mut site = Site::new(&commit);
    site.base_spec.resources.insert("api".into(), Resource::new("systemd:api".parse().unwrap()));
    site.base_spec.resources.insert("address".into(), Resource::new("ocf:heartbeat:IPaddr2".parse().unwrap()));
    set_group_members(&mut site, &["shop", "api", "address"]);
    site.push(&commit).unwrap();
    for node in ["n1", "n2", "n3"] {
        site.fixture.apply_ok(site.fixture.probe_command("api", node, MonitorResult::Stopped));
    }
    site.fixture.run("api@n1");
    site
}

fn set_group_members(site: &mut Site, members: &[&str]) {
    let members = members.iter().map(|member| (*member).into()).collect();
    site.base_spec.groups.insert("site".into(), hafen_model::Group { members, rank: 0 });
}

#[test]
fn a_later_member_of_a_group_keeps_the_volume_that_it_has_started_on() {
    let mut site = site_with_running_group();
    set_group_members(&mut site, &["api", "address"]);
    let refusal = site.refusal_of(&WITHOUT_SERVICE);
    assert!(refusal.contains("`hafen stop api && hafen disk switch api /srv/a --from disk:shop-data --to local`"));
    set_group_members(&mut site, &["shop", "address"]);
    assert_eq!(site.refusal_of(&site.target()), refusal);
    set_group_members(&mut site, &["shop", "api"]);
    site.push(&site.target()).expect("an address writes nothing");
}

#[test]
fn one_switch_covers_a_group() {
    let mut site = site_with_running_group();
    assert!(site.refusal_of(&WITHOUT_VOLUME).starts_with("shop last wrote"));
    site.fixture.stop("api@n1");
    site.set_stopped(true);
    let conflict = site.fixture.state.data_location_conflict(&site.spec_of(&WITHOUT_VOLUME)).unwrap();
    let switch = conflict.changes[0].switch.clone();
    site.fixture.apply_ok(Command::Disk(DiskCommand::Switch { switch, by: "ann".into() }));
    site.push(&WITHOUT_VOLUME).unwrap();
}

#[test]
fn a_volume_that_its_service_has_not_used_can_be_undone() {
    let mut site = Site::new(&WITHOUT_VOLUME);
    site.set_stopped(true);
    site.push(&shop_with("data", NEW_DISK, copy_from_n1())).unwrap();
    site.refusal_of(&shop_with("data", Storage::Share("nas:/1"), None));

    site.fixture.manifests.spec = site.spec_of(&WITHOUT_VOLUME);
    site.fixture.push("undone");
    site.fixture.add_assignment("shop@n1", Role::Started);
    assert!(matches!(site.fixture.claim("shop@n1"), Err(Refusal::PreconditionNotMet { .. })), "it is still mounted");
    site.fixture.stop("shop-data@n1");
    site.fixture.claim("shop@n1").unwrap();
}

#[test]
fn a_switch_needs_the_right_location_and_ends_with_the_next_start() {
    let mut site = Site::new(&shop_with("data", NEW_DISK, None));
    let switch = |site: &mut Site, from: &str| {
        let from = DataLocation::parse(from).unwrap();
        let switch =
            DataLocationSwitch { service: "shop".into(), path: PATHS[0].into(), from, to: DataLocation::Local };
        site.fixture.try_apply(Command::Disk(DiskCommand::Switch { switch, by: "ann".into() }))
    };
    assert_not_allowed(
        switch(&mut site, "disk:shop-data"),
        expect!["shop is still writing; run `hafen stop shop` first"],
    );
    site.set_stopped(true);
    assert_not_allowed(
        switch(&mut site, "share:nas:/1"),
        expect!["shop last wrote /srv/a to disk shop-data; write `--from disk:shop-data`"],
    );
    switch(&mut site, "disk:shop-data").unwrap();
    site.set_stopped(false);
    site.refusal_of(&WITHOUT_VOLUME);
}

#[test]
fn an_upgraded_cluster_takes_its_target_as_the_record() {
    let mut site = Site::new(&shop_with("data", NEW_DISK, None));
    site.set_stopped(true);
    site.fixture.state.data_locations.clear();
    site.fixture.state.feature_level = 5;
    site.fixture.state.nodes.values_mut().for_each(|node| node.feature_level = 6);
    site.fixture.apply_ok(Command::RaiseLevel { level: 6 });
    site.refusal_of(&WITHOUT_VOLUME);
}

#[test]
fn after_a_maintenance_a_service_waits_for_the_monitor_of_its_volume() {
    let mut site = Site::new(&shop_with("data", NEW_DISK, None));
    site.set_stopped(true);
    site.set_maintenance(true);
    let fixture = &mut site.fixture;
    fixture.apply_ok(Command::ClearOverride { id: fixture.state.last_override, by: "ann".into() });
    probe_stopped(fixture, "shop");
    fixture.add_assignment("shop@n1", Role::Started);
    assert!(matches!(fixture.claim("shop@n1"), Err(Refusal::NotProbed { .. })));
    fixture.monitor("shop-data@n1", MonitorResult::Running).unwrap();
    fixture.claim("shop@n1").unwrap();
}

#[test]
fn a_mount_that_was_written_by_hand_counts_as_a_location() {
    let by_hand = shop_with("mount", Storage::Share("nas:/1"), None);
    let mut site = Site::new(&WITHOUT_SERVICE);
    site.fixture.manifests.spec = site.spec_of(&by_hand);
    site.fixture.manifests.spec.volumes.clear();
    site.fixture.push("by-hand");
    site.refusal_of(&shop_with("data", Storage::Share("nas:/2"), None));
    let same_share = site.spec_of(&shop_with("data", Storage::Share("nas:/1"), None));
    site.fixture.state.check_acceptable_as_target(&same_share).unwrap();
}

#[test]
fn a_volume_that_is_mounted_in_a_maintenance_may_have_been_written() {
    let first = shop_with("data", NEW_DISK, None);
    let mut site = Site::new(&first);
    site.set_stopped(true);
    site.push(&shop_with("new", NEW_DISK, EMPTY)).unwrap();
    site.fixture.state.check_acceptable_as_target(&site.spec_of(&first)).unwrap();
    site.set_maintenance(true);
    site.set_maintenance(false);
    site.refusal_of(&first);
}
