//! Simulates the reports in which nodes say whether their configuration files are up to date. Dry runs need these
//! reports.

use hafen_model::{FileSetId, FileStatus, OnChange, Spec};
use hafen_state::{ClaimKey, FileReport, State};

/// Records the file reports that the nodes would send if `spec` became the target.
pub fn predict_file_reports(spec: &Spec, state: &mut State) {
    if spec.files.is_empty() {
        return;
    }
    let Some(previous_spec) = state.spec().cloned() else { return };
    let claims: Vec<_> = state.claims.iter().map(|(key, claim)| (key.clone(), claim.role)).collect();
    for (key, role) in claims {
        let resource = &key.instance.resource;
        let node = &key.node;
        let Some(file_set) = spec.files.of_resource(resource) else { continue };
        if state.file_status(spec, &resource.into(), node).is_some() {
            continue;
        }
        let files_differ = match previous_spec.files.of_resource(resource) {
            Some(previous_file_set) => {
                previous_file_set.sample_rendering_digest(node, role) != file_set.sample_rendering_digest(node, role)
            }
            None => file_set.files().next().is_some(),
        };
        let status = if files_differ && file_set.on_change != OnChange::Ignore {
            FileStatus::Outdated
        } else {
            FileStatus::Ready
        };
        record_file_report(spec, state, &key, status);
    }
}

/// Records the file report that a node would send after it starts or reloads an instance.
pub fn record_files_applied(spec: &Spec, state: &mut State, key: &ClaimKey) {
    if !state.file_reports.is_empty() && state.file_reports.contains_key(&FileSetId::from(&key.instance.resource)) {
        record_file_report(spec, state, key, FileStatus::Ready);
    }
}

fn record_file_report(spec: &Spec, state: &mut State, key: &ClaimKey, status: FileStatus) {
    let (file_set_stamp, status) = match spec.files.of_resource(&key.instance.resource) {
        Some(file_set) => (file_set.inputs_digest, status),
        None => (Default::default(), FileStatus::Removed),
    };
    let report = FileReport {
        stamp: file_set_stamp,
        epoch: state.claims.get(key).map(|claim| claim.epoch),
        status,
        note: String::new(),
    };
    state.store_file_report(&(&key.instance.resource).into(), &key.node, report, state.index);
}
