//! Sections: what format 3 adds to stored specs and states. Each section has a name.
//!
//! A section is the JSON of a struct whose fields all have defaults, so a new field needs no new format. Each section
//! names the feature level that a program needs to read it. A program with a lower level halts, because it would lose
//! the data that it cannot read. A section whose fields all have their defaults is not written.

use super::snapshot::SnapshotError;
use crate::{Cause, Condemned, DiskRecord, FEATURE_LEVEL, Fits, Primary, Rollout, STRICT_LEVEL, State};
use hafen_model::spec::guest::{Guest, Guests};
use hafen_model::{Depths, DeviceId, Digest, DiskId, LogIndex, NodeId, ResourceId, Scoring, Spec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Programs of this feature level can read format 3.
pub const SECTIONS_LEVEL: u32 = 3;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sections(BTreeMap<String, Section>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Section {
    level: u32,
    json: Vec<u8>,
}

/// The section `evidence` of a state.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Evidence {
    condemned: BTreeMap<NodeId, Condemned>,
    distrusted: BTreeMap<NodeId, BTreeMap<DeviceId, String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    asked_anew: BTreeMap<ResourceId, LogIndex>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    once_distrusted: BTreeSet<DeviceId>,
}

/// The section `agents` of a state.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Agents {
    attributes: BTreeMap<String, String>,
    node_numbers: BTreeMap<NodeId, u32>,
}

/// The section `alarms` of a state, by the position of each alarm.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Alarms {
    causes: BTreeMap<usize, Cause>,
    acknowledged: BTreeMap<usize, String>,
}

/// The section `files` of a state.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Files {
    fits: Fits,
    primaries: BTreeMap<ResourceId, Primary>,
}

/// The section `guests` of a state.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Hosted {
    disks: BTreeMap<DiskId, DiskRecord>,
    started: BTreeMap<ResourceId, Arc<Guest>>,
}

/// The section `rollout` of a state.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct RolloutProgress {
    untried: Option<BTreeSet<ResourceId>>,
    deadline_pending: bool,
    taken_over: BTreeSet<ResourceId>,
}

/// The section `maintenance` of a state.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Maintenance {
    awaited_monitors: BTreeMap<ResourceId, BTreeMap<NodeId, hafen_model::LogIndex>>,
}

/// The section `fencing` of a state.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Fencing {
    fenced_for_stop: BTreeMap<ResourceId, NodeId>,
}

/// The section `cluster` of a spec.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct ClusterSettings {
    scoring: Scoring,
}

/// The section `monitors` of a spec.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Monitors {
    depths: BTreeMap<ResourceId, Depths>,
}

/// The section `specs` of a state: the sections of each of its specs.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Specs {
    sections: BTreeMap<Digest, Sections>,
}

impl Sections {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Stores a value as a section, unless it is the default.
    fn put<T: Serialize + Default + PartialEq>(&mut self, name: &str, level: u32, value: &T) {
        if *value != T::default() {
            let json = serde_json::to_vec(value).expect("plain data always serialises");
            self.0.insert(name.to_owned(), Section { level, json });
        }
    }

    fn take<T: DeserializeOwned + Default>(&mut self, name: &str) -> Result<T, SnapshotError> {
        let Some(section) = self.0.remove(name) else { return Ok(T::default()) };
        serde_json::from_slice(&section.json)
            .map_err(|error| SnapshotError::Damaged(format!("section {name}: {error}")))
    }

    /// Refuses sections that only a newer program can read.
    fn check(&self) -> Result<(), SnapshotError> {
        match self.0.iter().find(|(_, section)| section.level > FEATURE_LEVEL) {
            Some((name, section)) => Err(SnapshotError::NewerSection { name: name.clone(), level: section.level }),
            None => Ok(()),
        }
    }

    /// Refuses sections with unknown names. Call it after all known sections were taken.
    fn check_rest(&self) -> Result<(), SnapshotError> {
        match self.0.keys().next() {
            Some(name) => Err(SnapshotError::Damaged(format!("no section is called {name}"))),
            None => Ok(()),
        }
    }

    pub fn of_state(state: &State) -> Self {
        let mut sections = Self::default();
        let evidence = Evidence {
            condemned: state.condemned.clone(),
            distrusted: state.distrusted.clone(),
            asked_anew: state.asked_anew.clone(),
            once_distrusted: state.once_distrusted.clone(),
        };
        sections.put("evidence", SECTIONS_LEVEL, &evidence);
        let agents = Agents { attributes: state.cluster_attributes.clone(), node_numbers: state.node_numbers.clone() };
        sections.put("agents", SECTIONS_LEVEL, &agents);
        let alarms = || state.alarms.iter().enumerate();
        let alarms = Alarms {
            causes: alarms().filter_map(|(at, alarm)| Some((at, alarm.cause.clone()?))).collect(),
            acknowledged: alarms().filter_map(|(at, alarm)| Some((at, alarm.acknowledged.clone()?))).collect(),
        };
        sections.put("alarms", SECTIONS_LEVEL, &alarms);
        // An older program would drop the newer fields of these records.
        let records_level = state.feature_level.clamp(SECTIONS_LEVEL, STRICT_LEVEL);
        sections.put("files", records_level, &Files { fits: state.fits.clone(), primaries: state.primaries.clone() });
        sections.put("sessions", SECTIONS_LEVEL, &state.sessions);
        sections.put("guests", records_level, &Hosted { disks: state.disks.clone(), started: state.started.clone() });
        let Rollout { untried, deadline_pending, taken_over, .. } = state.rollout.clone();
        sections.put("rollout", STRICT_LEVEL, &RolloutProgress { untried, deadline_pending, taken_over });
        sections.put("maintenance", STRICT_LEVEL, &Maintenance { awaited_monitors: state.awaited_monitors.clone() });
        sections.put("fencing", STRICT_LEVEL, &Fencing { fenced_for_stop: state.fenced_for_stop.clone() });
        let specs = state.specs.iter().map(|(digest, spec)| (*digest, Self::of_spec(spec)));
        let specs = Specs { sections: specs.filter(|(_, sections)| !sections.is_empty()).collect() };
        sections.put("specs", SECTIONS_LEVEL, &specs);
        sections
    }

    pub fn enter_state(mut self, state: &mut State) -> Result<(), SnapshotError> {
        self.check()?;
        let evidence: Evidence = self.take("evidence")?;
        (state.condemned, state.distrusted) = (evidence.condemned, evidence.distrusted);
        (state.asked_anew, state.once_distrusted) = (evidence.asked_anew, evidence.once_distrusted);
        let agents: Agents = self.take("agents")?;
        (state.cluster_attributes, state.node_numbers) = (agents.attributes, agents.node_numbers);
        let mut alarms: Alarms = self.take("alarms")?;
        for (at, alarm) in state.alarms.iter_mut().enumerate() {
            (alarm.cause, alarm.acknowledged) = (alarms.causes.remove(&at), alarms.acknowledged.remove(&at));
        }
        let files: Files = self.take("files")?;
        (state.fits, state.primaries) = (files.fits, files.primaries);
        state.sessions = self.take("sessions")?;
        let hosted: Hosted = self.take("guests")?;
        (state.disks, state.started) = (hosted.disks, hosted.started);
        let RolloutProgress { untried, deadline_pending, taken_over } = self.take("rollout")?;
        state.rollout = Rollout { untried, deadline_pending, taken_over, ..std::mem::take(&mut state.rollout) };
        state.awaited_monitors = self.take::<Maintenance>("maintenance")?.awaited_monitors;
        state.fenced_for_stop = self.take::<Fencing>("fencing")?.fenced_for_stop;
        let specs: Specs = self.take("specs")?;
        for (digest, sections) in specs.sections {
            if let Some(spec) = state.specs.get_mut(&digest) {
                sections.enter_spec(Arc::make_mut(spec))?;
            }
        }
        self.check_rest()
    }

    /// The sections of a spec: its fields that format 1 does not have.
    pub fn of_spec(spec: &Spec) -> Self {
        let mut sections = Self::default();
        sections.put("cluster", SECTIONS_LEVEL, &ClusterSettings { scoring: spec.cluster.scoring });
        sections.put("monitors", SECTIONS_LEVEL, &Monitors { depths: spec.depths.clone() });
        sections.put("files", SECTIONS_LEVEL, &spec.files);
        sections.put("guests", SECTIONS_LEVEL, &spec.guests);
        sections
    }

    pub fn enter_spec(mut self, spec: &mut Spec) -> Result<(), SnapshotError> {
        self.check()?;
        let settings: ClusterSettings = self.take("cluster")?;
        spec.cluster.scoring = settings.scoring;
        let monitors: Monitors = self.take("monitors")?;
        spec.depths = monitors.depths;
        spec.files = self.take("files")?;
        spec.guests = self.take("guests")?;
        self.check_rest()
    }
}

/// Clears the fields of a spec that a cluster of this feature level cannot store. A program that does not know a
/// section would refuse the target, while others accept it.
pub fn clear_newer(spec: &mut Spec, feature_level: u32) {
    if feature_level < SECTIONS_LEVEL {
        spec.cluster.scoring = Scoring::default();
        spec.depths.clear();
        spec.guests = Guests::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::DeepMonitor;
    use std::time::Duration;

    fn section(level: u32) -> Sections {
        let json = br#"{"condemned":{"n1":{"boot":"b1","why":"old","later":1}}}"#.to_vec();
        Sections([("evidence".to_owned(), Section { level, json })].into())
    }

    #[test]
    fn a_section_of_a_newer_program_halts_this_one() {
        let mut state = State::default();
        let newer = section(FEATURE_LEVEL + 1).enter_state(&mut state);
        assert_eq!(newer, Err(SnapshotError::NewerSection { name: "evidence".into(), level: FEATURE_LEVEL + 1 }));
        assert_eq!(state, State::default());
        let mut spec = crate::testing::World::new(&["n1"]).spec;
        assert!(section(FEATURE_LEVEL + 1).enter_spec(&mut spec).is_err());
    }

    #[test]
    fn fields_that_a_section_lacks_take_their_defaults() {
        let mut state = State::default();
        section(SECTIONS_LEVEL).enter_state(&mut state).unwrap();
        assert_eq!(state.condemned["n1"].why, "old");
        assert!(state.distrusted.is_empty());
    }

    #[test]
    fn stored_sessions_files_and_guests_are_read_back() {
        let digest = serde_json::to_string(&Digest::default()).unwrap();
        let session = r#"{"user":"ann","node":"n1","author":"Ann <a@b>","may_act":true,"made_ms":1,"link_ends_ms":null,"ends_ms":9}"#;
        let fit = format!(r#"{{"fit":{{"stamp":{digest},"epoch":3,"is":"Ready","note":""}},"since":4,"voided":null}}"#);
        let primary = r#"{"node":"n2","since":5,"demoted":false,"in_sync":["n1"],"joined":[]}"#;
        let place = r#"{"Volume":{"group":"vg0","nodes":["n1","n2"]}}"#;
        let disk = format!(
            r#"{{"guest":"vm","place":{place},"port":7900,"size":8,"made":true,"filled":0,"adopted":false,"kept_since_ms":null,"doomed":[],"last_node":"n1","behind":{{"n2":{{"note":7,"since_ms":1,"doubted":false}}}},"copies":{{"n1":{{"boot":"b","is":"Current","trouble":""}}}},"changed_at":7}}"#
        );
        let guest = format!(
            r#"{{"uuid":"u","memory":64,"cpus":1,"disks":{{"root":{{"place":{place},"size":8,"image":{{"from":"/i","sha256":"5b"}}}}}},"bridges":[],"cdroms":[],"cloud_init":false,"tpm":null,"own_domain":false,"shutdown_timeout":{{"secs":9,"nanos":0}},"domain":{digest}}}"#
        );
        let stored = [
            ("guests", format!(r#"{{"disks":{{"root":{disk}}},"started":{{"vm":{guest}}}}}"#)),
            ("sessions", format!(r#"{{"all":{{{digest}:{session}}}}}"#)),
            ("files", format!(r#"{{"fits":{{"Resource/db":{{"n1":{fit}}}}},"primaries":{{"db":{primary}}}}}"#)),
        ];
        let section = |(name, json): (&str, String)| (name.to_owned(), Section { level: 3, json: json.into() });
        let (sections, mut state) = (Sections(stored.map(section).into()), State::default());
        sections.clone().enter_state(&mut state).unwrap();
        assert!(state.sessions.get(&Digest::default(), 8).is_some_and(|session| session.may_act));
        assert_eq!(Sections::of_state(&state), sections);
    }

    #[test]
    fn a_spec_keeps_the_fields_of_its_sections() {
        let mut spec = crate::testing::World::new(&["n1"]).spec;
        assert!(Sections::of_spec(&spec).is_empty(), "older programs can read a spec without newer settings");
        spec.cluster.scoring = Scoring::Pacemaker;
        let deep = DeepMonitor { interval: Duration::from_secs(300), timeout: Duration::from_secs(60), depth: 20 };
        spec.depths.insert("db".into(), Depths { monitor: Some(0), monitor_promoted: None, deep: Some(deep) });
        let mut read: Spec = postcard::from_bytes(&postcard::to_stdvec(&spec).unwrap()).unwrap();
        Sections::of_spec(&spec).enter_spec(&mut read).unwrap();
        assert_eq!(read, spec);
        clear_newer(&mut spec, SECTIONS_LEVEL - 1);
        assert!(Sections::of_spec(&spec).is_empty());
    }

    #[test]
    fn a_section_without_a_meaning_is_no_section() {
        let unknown = Sections([("other".to_owned(), Section { level: SECTIONS_LEVEL, json: b"{}".to_vec() })].into());
        assert!(matches!(unknown.enter_state(&mut State::default()), Err(SnapshotError::Damaged(_))));
        assert!(Sections::of_state(&State::default()).is_empty());
    }
}
