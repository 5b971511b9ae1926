//! Sections: the named blocks of JSON that storage format 3 appends to stored specs and states.
//!
//! All fields of a section have defaults, so a new field needs no new format. Each section names the feature level that
//! a program needs to read it. A program with a lower level halts, because it would lose the data that it cannot read.
//! A section whose fields all have their defaults is not written.
//!
//! `table` lists the sections, and `contents` converts one from and to JSON. The table borrows its fields mutably, so
//! that it also serves for reading. Writing therefore works on a copy.

mod contents;
mod table;

use super::snapshot::SnapshotError;
use crate::{AlarmCause, FEATURE_LEVEL, Feature, State};
use hafen_model::spec::guest::GuestSpecs;
use hafen_model::{Digest, Scoring, Spec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use table::{Export, Row, spec_rows, state_rows};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JsonSections(BTreeMap<String, Section>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Section {
    /// The feature level that a program needs to read this section.
    level: u32,
    json: Vec<u8>,
}

impl JsonSections {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn from_state(state: &State) -> Self {
        Self::from_rows(state_rows(&mut state.clone(), &mut NestedFields::from_state(state)))
    }

    pub fn restore_into_state(self, state: &mut State) -> Result<(), SnapshotError> {
        let mut nested_fields = NestedFields::default();
        self.restore_into_rows(state_rows(state, &mut nested_fields))?;
        nested_fields.restore_into_state(state)
    }

    /// The sections of a spec: its fields that format 1 does not have.
    pub fn from_spec(spec: &Spec) -> Self {
        Self::from_rows(spec_rows(&mut spec.clone()))
    }

    pub fn restore_into_spec(self, spec: &mut Spec) -> Result<(), SnapshotError> {
        self.restore_into_rows(spec_rows(spec))
    }

    fn from_rows(rows: Vec<Row<'_>>) -> Self {
        let mut sections = BTreeMap::new();
        for row in rows {
            if !row.contents.is_default() {
                let section = Section { level: row.feature.level(), json: row.contents.to_json().into_bytes() };
                sections.insert(row.name.to_owned(), section);
            }
        }
        Self(sections)
    }

    fn restore_into_rows(self, mut rows: Vec<Row<'_>>) -> Result<(), SnapshotError> {
        if let Some((name, section)) = self.0.iter().find(|(_, section)| section.level > FEATURE_LEVEL) {
            return Err(SnapshotError::NewerSection { name: name.clone(), level: section.level });
        }
        for (name, section) in &self.0 {
            read_section(&mut rows, name, &section.json)?;
        }
        Ok(())
    }
}

fn read_section(rows: &mut [Row<'_>], name: &str, json: &[u8]) -> Result<(), SnapshotError> {
    let Some(row) = rows.iter_mut().find(|row| row.name == name) else {
        return Err(SnapshotError::Damaged(format!("unknown section {name}")));
    };
    row.contents.read_json(json).map_err(|error| SnapshotError::Damaged(format!("section {name}: {error}")))
}

/// The newer fields of the alarms and specs in a state. An alarm is known by its index in `State::alarms`.
#[derive(Default)]
struct NestedFields {
    alarm_causes: BTreeMap<usize, AlarmCause>,
    alarm_acknowledgements: BTreeMap<usize, String>,
    spec_sections: BTreeMap<Digest, JsonSections>,
}

impl NestedFields {
    fn from_state(state: &State) -> Self {
        let mut fields = Self::default();
        for (index, alarm) in state.alarms.iter().enumerate() {
            let crate::Alarm { cause, acknowledged_by, raised_at: _, at_ms: _, text: _ } = alarm;
            if let Some(cause) = cause {
                fields.alarm_causes.insert(index, cause.clone());
            }
            if let Some(actor) = acknowledged_by {
                fields.alarm_acknowledgements.insert(index, actor.clone());
            }
        }
        for (digest, spec) in &state.specs {
            let sections = JsonSections::from_spec(spec);
            if !sections.is_empty() {
                fields.spec_sections.insert(*digest, sections);
            }
        }
        fields
    }

    fn restore_into_state(mut self, state: &mut State) -> Result<(), SnapshotError> {
        for (index, alarm) in state.alarms.iter_mut().enumerate() {
            alarm.cause = self.alarm_causes.remove(&index);
            alarm.acknowledged_by = self.alarm_acknowledgements.remove(&index);
        }
        for (digest, sections) in self.spec_sections {
            if let Some(spec) = state.specs.get_mut(&digest) {
                sections.restore_into_spec(Arc::make_mut(spec))?;
            }
        }
        Ok(())
    }
}

/// The sections that plans depend on, as an export shows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ExportedSections {
    state: BTreeMap<String, serde_json::Value>,
    spec: BTreeMap<String, serde_json::Value>,
}

impl ExportedSections {
    pub(super) fn new(state: &State, spec: &Spec) -> Self {
        Self {
            state: export_rows(state_rows(&mut state.clone(), &mut NestedFields::default())),
            spec: export_rows(spec_rows(&mut spec.clone())),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state.is_empty() && self.spec.is_empty()
    }

    pub(super) fn restore_into(&self, state: &mut State, spec: &mut Spec) -> Result<(), SnapshotError> {
        for (name, value) in &self.state {
            read_section(&mut state_rows(state, &mut NestedFields::default()), name, value.to_string().as_bytes())?;
        }
        for (name, value) in &self.spec {
            read_section(&mut spec_rows(spec), name, value.to_string().as_bytes())?;
        }
        Ok(())
    }
}

fn export_rows(rows: Vec<Row<'_>>) -> BTreeMap<String, serde_json::Value> {
    let mut values = BTreeMap::new();
    for row in rows {
        if row.export == Export::AsSection && !row.contents.is_default() {
            values.insert(row.name.to_owned(), serde_json::from_str(&row.contents.to_json()).expect("it is JSON"));
        }
    }
    values
}

impl State {
    /// The first setting of a spec that this cluster cannot store yet, as a phrase, and the feature that it needs.
    /// [`clear_unsupported_fields`] deals with the settings that are as old as sections.
    pub fn unsupported_setting(&self, spec: &Spec) -> Option<(&'static str, Feature)> {
        if !self.has(Feature::Volumes) && spec.resources.values().any(|resource| resource.agent.is_reservation()) {
            return Some(("a reservation", Feature::Volumes));
        }
        for row in spec_rows(&mut spec.clone()) {
            if row.feature.level() > Feature::Sections.level() && !self.has(row.feature) && !row.contents.is_default() {
                return Some((row.setting.unwrap_or(row.name), row.feature));
            }
        }
        None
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
    use hafen_model::{DeepMonitor, MonitorDepths};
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
        let mut decoded_spec: Spec = postcard::from_bytes(&postcard::to_vec(&spec).unwrap()).unwrap();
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
