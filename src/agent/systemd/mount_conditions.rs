//! Writes the drop-ins with which systemd skips the start of a unit where its volume is not mounted.
//!
//! Unlike hafen's other drop-in, they are in `/etc`, because they must also hold after a boot without the daemon.

use crate::files::none_if_missing;
use crate::mounts::entries_of;
use hafen_fs::FileMode;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::Path;

pub(super) const UNIT_DIR: &str = "/etc/systemd/system";
const DROP_IN_FILE: &str = "zz-hafen-volumes.conf";

/// The mount points that each unit needs.
pub type MountConditions = BTreeMap<String, BTreeSet<String>>;

/// Deletes the drop-ins of all other units. Returns whether systemd must read its units again.
pub(super) fn write_drop_ins(unit_dir: &Path, conditions: &MountConditions) -> io::Result<bool> {
    let mut texts = BTreeMap::new();
    for (unit, mount_points) in conditions {
        texts.insert(unit_dir.join(format!("{}.d", super::full_unit_name(unit))), drop_in_text(mount_points));
    }
    let mut has_changed = false;
    for directory in entries_of(unit_dir) {
        let path = directory.join(DROP_IN_FILE);
        if !texts.contains_key(&directory) && path.exists() {
            fs::remove_file(path)?;
            // It stays if it has other drop-ins.
            fs::remove_dir(directory).ok();
            has_changed = true;
        }
    }
    for (directory, text) in texts {
        let path = directory.join(DROP_IN_FILE);
        if none_if_missing(fs::read_to_string(&path))?.as_ref() != Some(&text) {
            fs::create_dir_all(directory)?;
            hafen_fs::replace(&path, text.as_bytes(), FileMode::Default)?;
            has_changed = true;
        }
    }
    Ok(has_changed)
}

fn drop_in_text(mount_points: &BTreeSet<String>) -> String {
    let mut text = "# Written by hafen. This unit keeps its data on a volume.\n[Unit]\n".to_owned();
    for mount_point in mount_points {
        text += &format!("ConditionPathIsMountPoint={}\n", mount_point.replace('%', "%%"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_is_written_once_and_leaves_with_its_volume() {
        let unit_dir = tempfile::tempdir().unwrap();
        let conditions = MountConditions::from([("db".to_owned(), ["/srv/100%".to_owned()].into())]);
        assert!(write_drop_ins(unit_dir.path(), &conditions).unwrap());
        assert!(!write_drop_ins(unit_dir.path(), &conditions).unwrap());
        let text = fs::read_to_string(unit_dir.path().join("db.service.d").join(DROP_IN_FILE)).unwrap();
        assert!(text.ends_with("[Unit]\nConditionPathIsMountPoint=/srv/100%%\n"), "{text}");
        assert!(write_drop_ins(unit_dir.path(), &MountConditions::new()).unwrap());
        assert_eq!(entries_of(unit_dir.path()).count(), 0);
    }
}
