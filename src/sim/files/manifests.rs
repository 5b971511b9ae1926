//! Adds services with rendered configuration files to a simulated cluster, and generates faults that affect those
//! files.
//!
//! There are three file sets. `dir` belongs to a promotable clone with two replicas. `site` belongs to a single service
//! that reloads on changes. `hosts` is installed on every node, and contains the name of the node with the primary of
//! `dir`.

use super::file_set_dir;
use crate::faults::Fault;
use crate::rng::Rng;
use crate::schedule::{PlannedFault, shorten_timeouts};
use hafen_files::memory::{MARKER_THAT_FAILS_CHECK, MARKER_THAT_FAILS_SERVICE};
use hafen_files::{analyze_file_sets, template_nodes_and_services};
use hafen_model::*;
use hafen_state::State;
use std::collections::BTreeMap;
use std::sync::Arc;

const TEMPLATES: [(&str, &str); 3] = [
    ("dir", "{{ 'primary' if promoted else 'secondary' }}"),
    ("site", "{{ node.name }}"),
    ("hosts", "{{ service('dir').node.name }}"),
];
/// The name of the template that all file sets use. Simulated commits change its text.
const SHARED_TEMPLATE: &str = "edition";
/// In one of this many schedules with file sets, two primaries fail shortly after each other.
const TWO_FAILOVERS_ONE_IN: u64 = 5;

pub fn file_set_ids() -> [FileSetId; 3] {
    [FileSetId::Resource("dir".into()), FileSetId::Resource("site".into()), FileSetId::Files("hosts".into())]
}

pub fn add_services_with_config_files(mut spec: Spec) -> Spec {
    for name in ["dir", "site"] {
        let resource = spec.add_resource(name);
        resource.agent = AgentRef::Systemd { unit: name.into() };
        shorten_timeouts(resource);
    }
    let clone = spec.add_clone("dirs", "dir");
    clone.max = Some(2);
    clone.promotable = Some(Promotable { max: 1, per_node: 1 });
    let any_node = Location::new("dirs", NodeSelector::Labels(BTreeMap::new()));
    let promoted_location =
        Location { role: Some(Role::Promoted), strength: Strength::Preferred, weight: 10, ..any_node };
    spec.locations.insert("dir-begins".into(), promoted_location);
    set_shared_template_text(&mut spec, "first");
    spec
}

/// Rebuilds the file sets of `spec` with a new text for the shared template. This changes one file in every file set.
pub fn set_shared_template_text(spec: &mut Spec, shared_text: &str) {
    let mut file_sets = template_nodes_and_services(spec, &BTreeMap::new());
    file_sets.templates = TEMPLATES
        .iter()
        .chain([&(SHARED_TEMPLATE, shared_text)])
        .map(|(name, text)| ((*name).into(), format!("{text}\n")))
        .collect();
    for id in file_set_ids() {
        let eligible_nodes = match id.resource() {
            Some(resource) => file_sets.services.get(resource).map(|service| service.eligible_nodes.clone()),
            None => Some(spec.nodes.keys().cloned().collect()),
        };
        let Some(eligible_nodes) = eligible_nodes else { continue };
        let dir = file_set_dir(&id);
        let files =
            [(format!("{dir}1"), file_source(SHARED_TEMPLATE)), (format!("{dir}2"), file_source(id.name()))].into();
        let command = vec![dir];
        let is_promotable = id.name() == "dir";
        let role_command = if is_promotable { Some(command.clone()) } else { None };
        let file_set = FileSet {
            parts: vec![FileSetPart { files, check: Some(command.clone()), ..FileSetPart::default() }],
            promotable: is_promotable,
            promote_if: role_command.clone(),
            rejoin: role_command,
            on_change: if is_promotable { OnChange::Restart } else { OnChange::Command(command) },
            eligible_nodes: eligible_nodes.into_iter().map(|node| (node, Vec::new())).collect(),
            ..FileSet::default()
        };
        file_sets.sets.insert(id, file_set);
    }
    assert!(analyze_file_sets(&mut file_sets).values().all(Result::is_ok), "the templates are right");
    spec.files = Arc::new(file_sets);
}

fn file_source(template: &str) -> FileSource {
    FileSource { template: template.into(), ..FileSource::default() }
}

/// Rebuilds the file sets after other parts of the spec have changed, such as its nodes or resources.
pub fn refresh_file_sets(spec: &mut Spec) {
    if let Some(shared_text) = spec.files.templates.get(SHARED_TEMPLATE).cloned() {
        set_shared_template_text(spec, shared_text.trim_end());
    }
}

/// Gives the shared template another good text. None if the spec has no templates.
pub fn change_shared_template(spec: &mut Spec) -> Option<()> {
    let text = format!("{}+", spec.files.templates.get(SHARED_TEMPLATE)?.trim_end());
    set_shared_template_text(spec, &text);
    Some(())
}

pub fn has_templates(spec: &Spec) -> bool {
    spec.files.templates.contains_key(SHARED_TEMPLATE)
}

pub fn has_bad_template(spec: &Spec) -> bool {
    spec.files
        .templates
        .get(SHARED_TEMPLATE)
        .is_some_and(|text| text.contains(MARKER_THAT_FAILS_CHECK) || text.contains(MARKER_THAT_FAILS_SERVICE))
}

/// The expected content of a file set on a node, computed independently of the template renderer. `None` if the file
/// set refers to a primary and there is none.
pub fn expected_content(spec: &Spec, state: &State, id: &FileSetId, node: &NodeId) -> Option<String> {
    if spec.files.sets.get(id).is_none_or(|set| !set.eligible_nodes.contains_key(node)) {
        return Some(String::new());
    }
    let primary_node = state.healthy_primary(&"dir".into()).map(|(key, _)| key.node.clone());
    let node_specific_line = match id.name() {
        "dir" if primary_node.as_ref() == Some(node) => "primary",
        "dir" => "secondary",
        "site" => node.as_str(),
        _ => primary_node.as_ref()?.as_str(),
    };
    Some(format!("{}{node_specific_line}\n", spec.files.templates[SHARED_TEMPLATE]))
}

/// Picks random faults that affect file sets, at times between `earliest_ms` and `latest_ms`.
pub fn random_file_faults(host_count: usize, (earliest_ms, latest_ms): (u64, u64), rng: &mut Rng) -> Vec<PlannedFault> {
    let mut faults = Vec::new();
    for fault_number in 0..rng.range(1, 7) {
        let host = rng.index_below(host_count);
        let at_ms = rng.range(earliest_ms, latest_ms);
        let fault = match rng.range(0, 10) {
            0 => Fault::TemplateChange(format!("{MARKER_THAT_FAILS_CHECK} {fault_number}")),
            1 => Fault::TemplateChange(format!("{MARKER_THAT_FAILS_SERVICE} {fault_number}")),
            2 => Fault::TemplateChange("first".into()),
            3 => Fault::DiskFull { host, duration_ms: rng.range(500, 9_000) },
            4 => Fault::Move { resource: rng.pick(&["dir", "site"]).to_string().into(), host },
            5 => Fault::PowerCut { host, duration_ms: rng.range(200, 4_000) },
            _ => {
                let crash_fault = Fault::CrashWhileWriting {
                    host,
                    file_operation_count: rng.range(1, 40) as u32,
                    cuts_power: rng.one_in(3),
                };
                faults.push(PlannedFault { at_ms, fault: crash_fault });
                Fault::TemplateChange(format!("good {fault_number}"))
            }
        };
        faults.push(PlannedFault { at_ms, fault });
    }
    if rng.one_in(TWO_FAILOVERS_ONE_IN) {
        // Cut the power of the primary twice in quick succession, so that the new primary is lost before the old one
        // has caught up as its replica.
        let first_at_ms = rng.range(earliest_ms, latest_ms);
        let second_at_ms = first_at_ms + rng.range(1_500, 5_000);
        for at_ms in [first_at_ms, second_at_ms] {
            faults.push(PlannedFault { at_ms, fault: Fault::PrimaryPowerCut { duration_ms: rng.range(2_000, 9_000) } });
        }
    }
    faults
}
