//! The reports in which the nodes of an imagined cluster say whether their config files are up to date.

use super::Hypothesis;
use crate::{ClaimKey, FileReport};
use hafen_model::{FileSetId, FileStatus, OnChange, Spec};

impl Hypothesis<'_> {
    /// Stores what the nodes would report if `spec` became the target. Call it while the previous spec is the target.
    pub(super) fn report_changed_files(&mut self, spec: &Spec) {
        if spec.files.is_empty() {
            return;
        }
        let Some(previous_spec) = self.state.spec().cloned() else { return };
        let claims: Vec<_> = self.state.claims.iter().map(|(key, claim)| (key.clone(), claim.role)).collect();
        for (key, role) in claims {
            let resource = &key.instance.resource;
            let node = &key.node;
            let Some(file_set) = spec.files.of_resource(resource) else { continue };
            if self.state.file_status(spec, &resource.into(), node).is_some() {
                continue;
            }
            let files_differ = match previous_spec.files.of_resource(resource) {
                Some(previous_file_set) => {
                    self.has_pending_files(&previous_spec, &key)
                        || previous_file_set.sample_rendering_digest(node, role)
                            != file_set.sample_rendering_digest(node, role)
                }
                None => file_set.files().next().is_some(),
            };
            let status = if files_differ && file_set.on_change != OnChange::Ignore {
                FileStatus::Outdated
            } else {
                FileStatus::Ready
            };
            self.report_files(spec, &key, status);
        }
    }

    /// Whether an instance may still have the files of an earlier commit. Its node renders none while it is unmanaged.
    fn has_pending_files(&self, previous_spec: &Spec, key: &ClaimKey) -> bool {
        let file_set = FileSetId::from(&key.instance.resource);
        match self.state.last_file_status(previous_spec, &file_set, &key.node) {
            Some(status) => *status == FileStatus::Outdated,
            None => self.state.file_report_record(&file_set, &key.node).is_some(),
        }
    }

    /// Stores what a node would report after it starts or reloads an instance.
    pub(super) fn report_applied_files(&mut self, spec: &Spec, key: &ClaimKey) {
        if self.state.file_reports.contains_key(&FileSetId::from(&key.instance.resource)) {
            self.report_files(spec, key, FileStatus::Ready);
        }
    }

    fn report_files(&mut self, spec: &Spec, key: &ClaimKey, status: FileStatus) {
        let (file_set_stamp, status) = match spec.files.of_resource(&key.instance.resource) {
            Some(file_set) => (file_set.inputs_digest, status),
            None => (Default::default(), FileStatus::Removed),
        };
        let report = FileReport {
            stamp: file_set_stamp,
            epoch: self.state.claims.get(key).map(|claim| claim.epoch),
            status,
            note: String::new(),
        };
        self.state.store_file_report(&(&key.instance.resource).into(), &key.node, report, self.state.index);
    }
}
