//! Keeps a guest's files writable for its QEMU process after a live migration.
//!
//! The source's libvirt gives the files back to root when the guest has left, unless it recognises their file system as
//! shared. The guest is still paused on the destination then, and QEMU opens them for writing only when it is resumed.

use super::libvirt::virsh_on_guest;
use super::{HostError, HostResult, drives, processes, with_path_context};
use crate::files::open_path;
use hafen_model::spec::guest::Guest;
use nix::fcntl::{AtFlags, OFlag};
use nix::unistd::fchownat;
use roxmltree::Document;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Gives the disk files and UEFI variables of a guest that belong to root to the user of its QEMU process.
pub(super) fn give_files_to_qemu(guest: &Guest) -> HostResult {
    let Some(qemu) = processes::qemu_processes_with_uuid(&guest.uuid)?.pop() else { return Ok(()) };
    let (uid, gid) = qemu.user_and_group()?;
    for path in writable_paths(guest)? {
        // A Ceph image has no file, and each host has its own device nodes.
        let is_file_of_root = fs::metadata(&path).is_ok_and(|file| file.is_file() && file.uid() == 0);
        if is_file_of_root && uid != 0 {
            let file = with_path_context(&path, open_path(Path::new(&path), OFlag::O_PATH))?;
            let result = fchownat(&file, "", Some(uid.into()), Some(gid.into()), AtFlags::AT_EMPTY_PATH);
            with_path_context(&path, result.map_err(Into::into))?;
        }
    }
    Ok(())
}

fn writable_paths(guest: &Guest) -> HostResult<Vec<String>> {
    let xml = virsh_on_guest(guest, "dumpxml")?;
    let domain = Document::parse(&xml).map_err(HostError::InvalidDomainXml)?;
    let mut paths = Vec::new();
    for drive in drives::drives_of(&domain) {
        if drive.is_writable {
            paths.push(drive.source);
        }
    }
    if let Some(nvram) = domain.descendants().find(|node| node.has_tag_name("nvram")) {
        paths.extend(nvram.text().map(str::to_owned));
    }
    Ok(paths)
}
