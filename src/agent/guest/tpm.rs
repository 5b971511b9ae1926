//! Keeps the state of an emulated TPM. It holds the keys of encrypted disks, and libvirt deletes it when a transient
//! domain ends, unless the domain says `persistent_state`.

use super::{
    HostResult, LocalGuestHost, MUTATING_COMMAND_TIMEOUT, create_world_readable_dir, remove_if_exists,
    with_path_context,
};
use crate::child::safe_paths::PathAction;
use hafen_model::spec::guest::Guest;
use std::fs;
use std::os::unix::fs::symlink;

/// The directory in which libvirt keeps the state of each guest's emulated TPM.
const TPM_STATE_DIR: &str = "/var/lib/libvirt/swtpm";

impl LocalGuestHost {
    /// Makes libvirt keep the state of the guest's TPM below `dir`.
    pub(super) fn link_tpm_state(&self, guest: &Guest, dir: &str) -> HostResult {
        let state_dir = format!("{dir}/{}.tpm", self.guest_name());
        let link_path = format!("{TPM_STATE_DIR}/{}", guest.uuid);
        self.run_in_directory(PathAction::CreateAndEnter, &state_dir, &["true"], MUTATING_COMMAND_TIMEOUT)?;
        create_world_readable_dir(TPM_STATE_DIR)?;
        // If the guest existed before hafen managed it, its TPM state is in libvirt's own directory. Copy the state,
        // and keep the original directory under another name.
        if fs::symlink_metadata(&link_path).is_ok_and(|metadata| metadata.is_dir()) {
            self.run_in(&state_dir, &["cp", "--archive", "--backup=numbered", &format!("{link_path}/."), "."])?;
            with_path_context(&link_path, fs::rename(&link_path, format!("{link_path}.taken-over")))?;
        }
        // swtpm runs as another user, and must reach the subdirectory that libvirt gives to it.
        self.run_in(&state_dir, &["chmod", "711", "."])?;
        remove_if_exists(&link_path)?;
        with_path_context(&link_path, symlink(&state_dir, &link_path))
    }
}

/// Finds an emulated TPM without `persistent_state` in a domain's XML. Returns the byte offset right after its
/// `<backend`, where the attribute can be inserted.
fn nonpersistent_tpm_backend_offset(xml: &str) -> Option<usize> {
    let document = roxmltree::Document::parse(xml).ok()?;
    let backend = document.descendants().find(is_nonpersistent_tpm_backend)?;
    Some(backend.range().start + "<backend".len())
}

fn is_nonpersistent_tpm_backend(node: &roxmltree::Node<'_, '_>) -> bool {
    node.has_tag_name("backend")
        && node.parent().is_some_and(|parent| parent.has_tag_name("tpm"))
        && node.attribute("type") == Some("emulator")
        && !node.has_attribute("persistent_state")
}

/// Whether libvirt would delete the state of this domain's TPM if the domain ended while it is transient.
pub(super) fn lacks_persistent_tpm_state(xml: &str) -> bool {
    nonpersistent_tpm_backend_offset(xml).is_some()
}

/// Adds `persistent_state='yes'` to the emulated TPM in a domain's XML. Returns None if no TPM lacks the attribute.
pub(super) fn with_persistent_state(xml: &str) -> Option<String> {
    let (before, after) = xml.split_at(nonpersistent_tpm_backend_offset(xml)?);
    Some(format!("{before} persistent_state='yes'{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domain(devices: &str) -> String {
        format!("<domain><devices><rng><backend type='emulator'/></rng>{devices}</devices></domain>")
    }

    #[test]
    fn an_emulated_tpm_gets_persistent_state() {
        let changed_xml =
            with_persistent_state(&domain("<tpm><backend type='emulator' version='2.0'/></tpm>")).unwrap();
        assert_eq!(changed_xml, domain("<tpm><backend persistent_state='yes' type='emulator' version='2.0'/></tpm>"));
        assert!(!lacks_persistent_tpm_state(&changed_xml));
    }

    #[test]
    fn other_domains_stay_as_they_are() {
        let explicit_setting = "<tpm><backend type='emulator' persistent_state='no'/></tpm>";
        for devices in ["", "<tpm><backend type='passthrough'/></tpm>", explicit_setting] {
            assert_eq!(with_persistent_state(&domain(devices)), None);
        }
    }
}
