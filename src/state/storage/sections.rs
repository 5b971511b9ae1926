//! Sections: the named blocks of JSON that storage format 3 appends to stored specs and states.
//!
//! A section is the JSON of a struct whose fields all have defaults, so a new field needs no new format. Each section
//! names the feature level that a program needs to read it. A program with a lower level halts, because it would lose
//! the data that it cannot read. A section whose fields all have their defaults is not written.

use super::snapshot::SnapshotError;
use crate::{
    AlarmCause, BootWithDiskRollback, DiskRecord, FEATURE_LEVEL, Feature, FileReports, PrimaryRecord, Rollout, State,
};
use hafen_model::spec::guest::{Guest, GuestSpecs};
use hafen_model::{DeviceId, Digest, DiskId, LogIndex, MonitorDepths, NodeId, ResourceId, Scoring, Spec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JsonSections(BTreeMap<String, Section>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Section {
    /// The feature level that a program needs to read this section.
    level: u32,
    json: Vec<u8>,
}

/// The stored form of the state's records of nodes whose disk lost data, of fencing devices that wrongly reported
/// "off", and of resources that must be probed again.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct FencingEvidenceSection {
    #[serde(rename = "condemned")]
    disk_rollbacks: BTreeMap<NodeId, BootWithDiskRollback>,
    distrusted: BTreeMap<NodeId, BTreeMap<DeviceId, String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "asked_anew")]
    reprobe_since: BTreeMap<ResourceId, LogIndex>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    once_distrusted: BTreeSet<DeviceId>,
}

/// The stored form of the cluster-wide attributes and the numeric ids of nodes.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct AgentAttributesSection {
    attributes: BTreeMap<String, String>,
    node_numbers: BTreeMap<NodeId, u32>,
}

/// The stored form of the causes and acknowledgements of alarms. The keys are indexes into `State::alarms`.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct AlarmsSection {
    causes: BTreeMap<usize, AlarmCause>,
    acknowledged: BTreeMap<usize, String>,
}

/// The stored form of the state's file reports and records of primaries.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct FilesSection {
    #[serde(rename = "fits")]
    file_reports: FileReports,
    primaries: BTreeMap<ResourceId, PrimaryRecord>,
}

/// The stored form of the disks of guests, and of the settings with which guests were started.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct GuestsSection {
    disks: BTreeMap<DiskId, DiskRecord>,
    started: BTreeMap<ResourceId, Arc<Guest>>,
}

/// The stored form of the fields of [`Rollout`] that format 2 does not have.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct RolloutSection {
    #[serde(rename = "untried")]
    excused_until_effective: Option<BTreeSet<ResourceId>>,
    deadline_pending: bool,
    #[serde(rename = "taken_over")]
    found_running: BTreeSet<ResourceId>,
}

/// The stored form of `State::awaited_monitors`.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct MaintenanceSection {
    awaited_monitors: BTreeMap<ResourceId, BTreeMap<NodeId, hafen_model::LogIndex>>,
}

/// The stored form of `State::fenced_for_stop`.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct FencingSection {
    fenced_for_stop: BTreeMap<ResourceId, NodeId>,
}

/// The stored form of `State::last_disk_win`.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct PairSection {
    last_disk_win: u64,
}

/// The stored form of a spec's cluster settings that format 1 does not have.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct ClusterSection {
    scoring: Scoring,
}

/// The stored form of the monitor depths (`OCF_CHECK_LEVEL`) of a spec's resources.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct MonitorsSection {
    depths: BTreeMap<ResourceId, MonitorDepths>,
}

/// The stored form of the newer fields of each spec in a state, by the digest of the spec.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct SpecsSection {
    sections: BTreeMap<Digest, JsonSections>,
}

impl JsonSections {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Stores a value as a section, unless it is the default.
    fn insert_unless_default<T: Serialize + Default + PartialEq>(&mut self, name: &str, level: u32, value: &T) {
        if *value != T::default() {
            let json = serde_json::to_vec(value).expect("plain data always serialises");
            self.0.insert(name.to_owned(), Section { level, json });
        }
    }

    /// Removes a section and returns its value, or the default if there is no such section.
    fn take<T: DeserializeOwned + Default>(&mut self, name: &str) -> Result<T, SnapshotError> {
        let Some(section) = self.0.remove(name) else { return Ok(T::default()) };
        serde_json::from_slice(&section.json)
            .map_err(|error| SnapshotError::Damaged(format!("section {name}: {error}")))
    }

    /// Refuses sections that only a newer program can read.
    fn check_feature_levels(&self) -> Result<(), SnapshotError> {
        match self.0.iter().find(|(_, section)| section.level > FEATURE_LEVEL) {
            Some((name, section)) => Err(SnapshotError::NewerSection { name: name.clone(), level: section.level }),
            None => Ok(()),
        }
    }

    /// Refuses sections with unknown names. Call it after all known sections were taken.
    fn check_no_unknown_sections(&self) -> Result<(), SnapshotError> {
        match self.0.keys().next() {
            Some(name) => Err(SnapshotError::Damaged(format!("unknown section {name}"))),
            None => Ok(()),
        }
    }

    pub fn from_state(state: &State) -> Self {
        let mut sections = Self::default();
        let evidence = FencingEvidenceSection {
            disk_rollbacks: state.disk_rollbacks.clone(),
            distrusted: state.distrusted_devices.clone(),
            reprobe_since: state.reprobe_since.clone(),
            once_distrusted: state.previously_distrusted.clone(),
        };
        sections.insert_unless_default("evidence", Feature::Sections.level(), &evidence);
        let agents = AgentAttributesSection {
            attributes: state.cluster_attributes.clone(),
            node_numbers: state.node_numbers.clone(),
        };
        sections.insert_unless_default("agents", Feature::Sections.level(), &agents);
        let mut alarms = AlarmsSection::default();
        for (index, alarm) in state.alarms.iter().enumerate() {
            if let Some(cause) = &alarm.cause {
                alarms.causes.insert(index, cause.clone());
            }
            if let Some(actor) = &alarm.acknowledged_by {
                alarms.acknowledged.insert(index, actor.clone());
            }
        }
        sections.insert_unless_default("alarms", Feature::Sections.level(), &alarms);
        // From feature level 4 on, the sections `files` and `guests` have fields that an older hafen version would
        // drop. So they require that level too.
        let files_and_guests_level =
            state.feature_level.clamp(Feature::Sections.level(), Feature::ReplicaTracking.level());
        sections.insert_unless_default(
            "files",
            files_and_guests_level,
            &FilesSection { file_reports: state.file_reports.clone(), primaries: state.primaries.clone() },
        );
        sections.insert_unless_default("sessions", Feature::Sections.level(), &state.sessions);
        sections.insert_unless_default(
            "guests",
            files_and_guests_level,
            &GuestsSection { disks: state.disks.clone(), started: state.started_guests.clone() },
        );
        let Rollout { excused_until_effective, deadline_pending, found_running, .. } = state.rollout.clone();
        sections.insert_unless_default(
            "rollout",
            Feature::ReplicaTracking.level(),
            &RolloutSection { excused_until_effective, deadline_pending, found_running },
        );
        sections.insert_unless_default(
            "maintenance",
            Feature::ReplicaTracking.level(),
            &MaintenanceSection { awaited_monitors: state.awaited_monitors.clone() },
        );
        sections.insert_unless_default(
            "fencing",
            Feature::ReplicaTracking.level(),
            &FencingSection { fenced_for_stop: state.fenced_for_stop.clone() },
        );
        sections.insert_unless_default(
            "pair",
            Feature::Pairs.level(),
            &PairSection { last_disk_win: state.last_disk_win },
        );
        sections.insert_unless_default("updates", Feature::ReplicaTracking.level(), &state.updates);
        sections.insert_unless_default("tokens", Feature::ReplicaTracking.level(), &state.token_details);
        sections.insert_unless_default("guest_records", Feature::ReplicaTracking.level(), &state.guest_records);
        sections.insert_unless_default("keys", Feature::KeyPinning.level(), &state.keys);
        sections.insert_unless_default("notifications", Feature::ReplicaTracking.level(), &state.notifications);
        sections.insert_unless_default("switchovers", Feature::Switchovers.level(), &state.switchovers);
        sections.insert_unless_default("fencing_latencies", Feature::MeasuredTurns.level(), &state.fencing_latencies);
        sections.insert_unless_default("replacements", Feature::Replacements.level(), &state.replacements);
        let specs = state.specs.iter().map(|(digest, spec)| (*digest, Self::from_spec(spec)));
        let specs = SpecsSection { sections: specs.filter(|(_, sections)| !sections.is_empty()).collect() };
        sections.insert_unless_default("specs", Feature::Sections.level(), &specs);
        sections
    }

    pub fn restore_into_state(mut self, state: &mut State) -> Result<(), SnapshotError> {
        self.check_feature_levels()?;
        let evidence: FencingEvidenceSection = self.take("evidence")?;
        state.disk_rollbacks = evidence.disk_rollbacks;
        state.distrusted_devices = evidence.distrusted;
        state.reprobe_since = evidence.reprobe_since;
        state.previously_distrusted = evidence.once_distrusted;
        let agents: AgentAttributesSection = self.take("agents")?;
        state.cluster_attributes = agents.attributes;
        state.node_numbers = agents.node_numbers;
        let mut alarms: AlarmsSection = self.take("alarms")?;
        for (index, alarm) in state.alarms.iter_mut().enumerate() {
            alarm.cause = alarms.causes.remove(&index);
            alarm.acknowledged_by = alarms.acknowledged.remove(&index);
        }
        let files: FilesSection = self.take("files")?;
        state.file_reports = files.file_reports;
        state.primaries = files.primaries;
        state.sessions = self.take("sessions")?;
        let guests: GuestsSection = self.take("guests")?;
        state.disks = guests.disks;
        state.started_guests = guests.started;
        let RolloutSection { excused_until_effective, deadline_pending, found_running } = self.take("rollout")?;
        state.rollout =
            Rollout { excused_until_effective, deadline_pending, found_running, ..std::mem::take(&mut state.rollout) };
        state.awaited_monitors = self.take::<MaintenanceSection>("maintenance")?.awaited_monitors;
        state.fenced_for_stop = self.take::<FencingSection>("fencing")?.fenced_for_stop;
        state.last_disk_win = self.take::<PairSection>("pair")?.last_disk_win;
        state.updates = self.take("updates")?;
        state.token_details = self.take("tokens")?;
        state.guest_records = self.take("guest_records")?;
        state.keys = self.take("keys")?;
        state.notifications = self.take("notifications")?;
        state.switchovers = self.take("switchovers")?;
        state.fencing_latencies = self.take("fencing_latencies")?;
        state.replacements = self.take("replacements")?;
        let specs: SpecsSection = self.take("specs")?;
        for (digest, sections) in specs.sections {
            if let Some(spec) = state.specs.get_mut(&digest) {
                sections.restore_into_spec(Arc::make_mut(spec))?;
            }
        }
        self.check_no_unknown_sections()
    }

    /// The sections of a spec: its fields that format 1 does not have.
    pub fn from_spec(spec: &Spec) -> Self {
        let mut sections = Self::default();
        sections.insert_unless_default(
            "cluster",
            Feature::Sections.level(),
            &ClusterSection { scoring: spec.cluster.scoring },
        );
        sections.insert_unless_default(
            "monitors",
            Feature::Sections.level(),
            &MonitorsSection { depths: spec.depths.clone() },
        );
        let files_level = match spec.files.feature_of_level_4() {
            Some(_) => Feature::ReplicaTracking.level(),
            None => Feature::Sections.level(),
        };
        sections.insert_unless_default("files", files_level, &spec.files);
        let guests_level = match spec.guests.feature_of_level_4() {
            Some(_) => Feature::ReplicaTracking.level(),
            None => Feature::Sections.level(),
        };
        sections.insert_unless_default("guests", guests_level, &spec.guests);
        sections.insert_unless_default("pair", Feature::Pairs.level(), &spec.cluster.pair);
        sections.insert_unless_default("updates", Feature::ReplicaTracking.level(), &spec.updates);
        sections.insert_unless_default("balancing", Feature::ReplicaTracking.level(), &spec.balancing);
        sections.insert_unless_default("tls", Feature::ReplicaTracking.level(), &spec.cluster.tls);
        sections.insert_unless_default("notify", Feature::ReplicaTracking.level(), &spec.cluster.notify);
        sections
    }

    pub fn restore_into_spec(mut self, spec: &mut Spec) -> Result<(), SnapshotError> {
        self.check_feature_levels()?;
        let settings: ClusterSection = self.take("cluster")?;
        spec.cluster.scoring = settings.scoring;
        let monitors: MonitorsSection = self.take("monitors")?;
        spec.depths = monitors.depths;
        spec.files = self.take("files")?;
        spec.guests = self.take("guests")?;
        spec.cluster.pair = self.take("pair")?;
        spec.updates = self.take("updates")?;
        spec.balancing = self.take("balancing")?;
        spec.cluster.tls = self.take("tls")?;
        spec.cluster.notify = self.take("notify")?;
        self.check_no_unknown_sections()
    }
}

/// Clears the fields of a spec that a cluster of this feature level cannot store. Otherwise nodes with an older version
/// would refuse the target, while the others accept it.
pub fn clear_unsupported_fields(spec: &mut Spec, feature_level: u32) {
    if feature_level < Feature::Sections.level() {
        spec.cluster.scoring = Scoring::default();
        spec.depths.clear();
        spec.guests = GuestSpecs::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::DeepMonitor;
    use std::time::Duration;

    fn evidence_section(level: u32) -> JsonSections {
        let json = br#"{"condemned":{"n1":{"boot":"b1","why":"old","later":1}}}"#.to_vec();
        JsonSections([("evidence".to_owned(), Section { level, json })].into())
    }

    #[test]
    fn a_section_of_a_newer_program_halts_this_one() {
        let mut state = State::default();
        let result = evidence_section(FEATURE_LEVEL + 1).restore_into_state(&mut state);
        assert_eq!(result, Err(SnapshotError::NewerSection { name: "evidence".into(), level: FEATURE_LEVEL + 1 }));
        assert_eq!(state, State::default());
        let mut spec = crate::testing::TestCluster::new(&["n1"]).spec;
        assert!(evidence_section(FEATURE_LEVEL + 1).restore_into_spec(&mut spec).is_err());
    }

    #[test]
    fn fields_that_a_section_lacks_take_their_defaults() {
        let mut state = State::default();
        evidence_section(Feature::Sections.level()).restore_into_state(&mut state).unwrap();
        assert_eq!(state.disk_rollbacks["n1"].reason, "old");
        assert!(state.distrusted_devices.is_empty());
    }

    #[test]
    fn stored_sessions_files_and_guests_are_read_back() {
        let digest = serde_json::to_string(&Digest::default()).unwrap();
        let session = r#"{"user":"ann","node":"n1","author":"Ann <a@b>","may_act":true,"made_ms":1,"link_ends_ms":null,"ends_ms":9}"#;
        let file_report =
            format!(r#"{{"fit":{{"stamp":{digest},"epoch":3,"is":"Ready","note":""}},"since":4,"voided":null}}"#);
        let primary = r#"{"node":"n2","since":5,"demoted":false,"in_sync":["n1"],"joined":[]}"#;
        let location_json = r#"{"Volume":{"group":"vg0","nodes":["n1","n2"]}}"#;
        let disk = format!(
            r#"{{"guest":"vm","place":{location_json},"port":7900,"size":8,"made":true,"filled":0,"adopted":false,"kept_since_ms":null,"doomed":[],"last_node":"n1","behind":{{"n2":{{"note":7,"since_ms":1,"doubted":false}}}},"copies":{{"n1":{{"boot":"b","is":"Current","trouble":""}}}},"changed_at":7}}"#
        );
        let guest = format!(
            r#"{{"uuid":"u","memory":64,"cpus":1,"disks":{{"root":{{"place":{location_json},"size":8,"image":{{"from":"/i","sha256":"5b"}}}}}},"bridges":[],"cdroms":[],"cloud_init":false,"tpm":null,"own_domain":false,"shutdown_timeout":{{"secs":9,"nanos":0}},"domain":{digest}}}"#
        );
        let stored_sections = [
            ("guests", format!(r#"{{"disks":{{"root":{disk}}},"started":{{"vm":{guest}}}}}"#)),
            ("sessions", format!(r#"{{"all":{{{digest}:{session}}}}}"#)),
            ("files", format!(r#"{{"fits":{{"Resource/db":{{"n1":{file_report}}}}},"primaries":{{"db":{primary}}}}}"#)),
        ];
        let section = |(name, json): (&str, String)| (name.to_owned(), Section { level: 3, json: json.into() });
        let sections = JsonSections(stored_sections.map(section).into());
        let mut state = State::default();
        sections.clone().restore_into_state(&mut state).unwrap();
        assert!(state.sessions.get(&Digest::default(), 8).is_some_and(|session| session.may_act));
        assert_eq!(JsonSections::from_state(&state), sections);
    }

    #[test]
    fn a_spec_keeps_the_fields_of_its_sections() {
        let mut spec = crate::testing::TestCluster::new(&["n1"]).spec;
        assert!(JsonSections::from_spec(&spec).is_empty(), "older programs can read a spec without newer settings");
        spec.cluster.scoring = Scoring::Pacemaker;
        let deep_monitor =
            DeepMonitor { interval: Duration::from_secs(300), timeout: Duration::from_secs(60), depth: 20 };
        spec.depths.insert(
            "db".into(),
            MonitorDepths { monitor: Some(0), monitor_promoted: None, deep_monitor: Some(deep_monitor) },
        );
        let mut decoded_spec: Spec = postcard::from_bytes(&postcard::to_stdvec(&spec).unwrap()).unwrap();
        JsonSections::from_spec(&spec).restore_into_spec(&mut decoded_spec).unwrap();
        assert_eq!(decoded_spec, spec);
        clear_unsupported_fields(&mut spec, Feature::Sections.level() - 1);
        assert!(JsonSections::from_spec(&spec).is_empty());
    }

    #[test]
    fn a_section_with_an_unknown_name_is_rejected() {
        let unknown_section = JsonSections(
            [("other".to_owned(), Section { level: Feature::Sections.level(), json: b"{}".to_vec() })].into(),
        );
        assert!(matches!(unknown_section.restore_into_state(&mut State::default()), Err(SnapshotError::Damaged(_))));
        assert!(JsonSections::from_state(&State::default()).is_empty());
    }
}
