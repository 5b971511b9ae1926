//! Removes the persistent domain of a guest that hafen takes over, so that libvirt never starts it by itself.

use super::libvirt::{VIRSH, domain_xml_has_guest_uuid, element_text};
use super::{
    HostError, HostResult, LocalGuestHost, create_world_readable_dir, processes, read_if_exists, run_for_stdout, tpm,
    with_path_context,
};
use crate::files::none_if_missing;
use hafen_model::spec::guest::{GUEST_MEDIA_DIR, Guest};
use std::fs;
use std::path::Path;

/// libvirt keeps a stopped domain that has checkpoints, which tools for incremental backups leave behind.
const UNDEFINE: [&str; 3] = ["undefine", "--keep-nvram", "--checkpoints-metadata"];
/// Where libvirt stores the domains that were defined.
const DEFINED_DOMAINS_DIR: &str = "/etc/libvirt/qemu";
/// Where libvirt stores the records of snapshots and the memory of suspended domains.
const DOMAIN_STATE_DIR: &str = "/var/lib/libvirt/qemu";
/// What `virsh undefine` before 8.9 prints about the option `--keep-tpm`, which it does not know.
const KEEP_TPM_UNSUPPORTED_MESSAGE: &str = "keep-tpm";

impl LocalGuestHost {
    /// Removes the guest's stored domain, if it has one. Fails if another domain has the guest's name, because that
    /// domain probably uses the guest's disks.
    pub(super) fn undefine(&self, guest: &Guest) -> HostResult {
        let name = self.guest_name();
        for qemu in processes::list_qemu_processes()? {
            if qemu.name == name && qemu.uuid != guest.uuid {
                return Err(HostError::DomainNameTaken { guest: name.to_owned(), uuid: qemu.uuid });
            }
        }
        let Some(entries) = with_path_context(DEFINED_DOMAINS_DIR, none_if_missing(fs::read_dir(DEFINED_DOMAINS_DIR)))?
        else {
            return Ok(());
        };
        for entry in entries {
            let path = with_path_context(DEFINED_DOMAINS_DIR, entry)?.path();
            if path.extension().is_none_or(|extension| extension != "xml") {
                continue;
            }
            let Some(xml) = read_if_exists(&path)? else { continue };
            if domain_xml_has_guest_uuid(&xml, guest) {
                self.undefine_persistent_domain(guest, &path, &xml)?;
            } else if element_text(&xml, "name").as_deref() == Some(name) {
                let uuid = element_text(&xml, "uuid").unwrap_or_default();
                return Err(HostError::DomainNameTaken { guest: name.to_owned(), uuid });
            }
        }
        Ok(())
    }

    /// Backs up and undefines the guest's persistent domain, so that libvirt never starts the guest by itself. If
    /// undefining would delete the TPM state, this only disables the domain's autostart.
    fn undefine_persistent_domain(&self, guest: &Guest, path: &Path, xml: &str) -> HostResult {
        let domain_name = element_text(xml, "name").unwrap_or_default();
        let backup_path = format!("{GUEST_MEDIA_DIR}/{}.undefined.xml", self.guest_name());
        if Path::new(&format!("{DOMAIN_STATE_DIR}/save/{domain_name}.save")).exists() {
            return Err(HostError::DomainHasSavedState { guest: domain_name });
        }
        create_world_readable_dir(GUEST_MEDIA_DIR)?;
        with_path_context(&backup_path, fs::copy(path, &backup_path))?;
        self.forget_snapshots(guest, &domain_name)?;
        if tpm::lacks_persistent_tpm_state(xml) && !processes::qemu_processes_with_uuid(&guest.uuid)?.is_empty() {
            return self.disable_autostart(guest);
        }
        if let Err(error) = self.virsh(&[&UNDEFINE[..], &["--keep-tpm", &guest.uuid]].concat()) {
            if !error.program_output_contains(KEEP_TPM_UNSUPPORTED_MESSAGE) {
                return Err(error);
            }
            if tpm::lacks_persistent_tpm_state(xml) {
                return self.disable_autostart(guest);
            }
            self.virsh(&[&UNDEFINE[..], &[&guest.uuid]].concat())?;
        }
        tracing::info!(
            guest = self.guest_name(),
            kept = backup_path,
            "backed up and undefined the guest's persistent libvirt domain"
        );
        Ok(())
    }

    fn disable_autostart(&self, guest: &Guest) -> HostResult {
        self.virsh(&["autostart", "--disable", &guest.uuid])
    }

    /// libvirt neither undefines nor migrates a domain with snapshots. This keeps a copy of its records of them, and
    /// leaves their data in the disks.
    fn forget_snapshots(&self, guest: &Guest, domain_name: &str) -> HostResult {
        let records_dir = format!("{DOMAIN_STATE_DIR}/snapshot/{domain_name}");
        if !Path::new(&records_dir).exists() {
            return Ok(());
        }
        let backup_dir = format!("{GUEST_MEDIA_DIR}/{}.snapshots", self.guest_name());
        self.run_with_journal_entry(&["cp", "--archive", "--no-target-directory", &records_dir, &backup_dir])?;
        let roots = run_for_stdout(&[&VIRSH[..], &["snapshot-list", "--roots", "--name", &guest.uuid]].concat())?;
        for name in roots.lines().filter(|name| !name.is_empty()) {
            self.virsh(&["snapshot-delete", "--children", "--metadata", &guest.uuid, "--snapshotname", name])?;
        }
        Ok(())
    }
}
