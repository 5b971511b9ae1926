//! Where disks lie: files, logical volumes, and images of Ceph. Each carries a mark with the cluster's id and its stage.

use super::{ThisHost, ask, ask_json, at, processes, read, remove};
use crate::files::if_there;
use hafen_guest::{Done, Found, Stage, Volume};
use hafen_model::spec::guest::{Place, Size};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

const STAGES: [(Stage, &str); 3] = [(Stage::Begun, "begun"), (Stage::Formatted, "formatted"), (Stage::Made, "made")];

pub(super) trait Storage {
    fn find(&self) -> Result<Option<Found>, String>;
    fn make(&self, size: Size) -> Done;
    fn set_stage(&self, stage: Stage) -> Done;
    fn extend(&self, size: Size) -> Done;
    fn remove(&self) -> Done;
}

impl ThisHost {
    pub(super) fn storage<'a>(&'a self, volume: &'a Volume) -> Result<Box<dyn Storage + 'a>, String> {
        let (host, source) = (self, volume.record.place.source(&volume.id));
        Ok(match &volume.record.place {
            Place::Folder(_) => Box::new(InFolder { host, volume, path: source }),
            Place::Volume { group, .. } => Box::new(InGroup { host, volume, group }),
            Place::Rbd(_) => Box::new(InPool { host, image: source }),
            Place::Device(path) => return Err(format!("{path} is used as it is")),
        })
    }

    fn mark_of(&self, stage: Stage) -> String {
        let word = STAGES.iter().find(|(its, _)| *its == stage).map_or("", |(_, word)| word);
        format!("hafen-{}-{word}", self.cluster_id)
    }

    fn stage_in(&self, marks: &str) -> Option<Stage> {
        STAGES.into_iter().map(|(stage, _)| stage).find(|stage| marks.contains(&self.mark_of(*stage)))
    }
}

/// The path of a small file beside a disk in a folder.
pub fn beside(volume: &Volume, ending: &str) -> String {
    format!("{}.{ending}", volume.record.place.source(&volume.id))
}

pub fn write_synced(path: &str, text: &str) -> Done {
    let write = || {
        let new = format!("{path}.new");
        let mut file = File::create(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        sync_directory_of(path)
    };
    at(path, write())
}

/// Whether two paths lead to one file or one block device.
pub(super) fn is_same_file(one: &str, other: &str) -> bool {
    let (Ok(one), Ok(other)) = (fs::metadata(one), fs::metadata(other)) else { return false };
    if one.file_type().is_block_device() && other.file_type().is_block_device() {
        return one.rdev() == other.rdev();
    }
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

fn sync_directory_of(path: &str) -> std::io::Result<()> {
    File::open(Path::new(path).parent().unwrap_or(Path::new("/")))?.sync_all()
}

struct InFolder<'a> {
    host: &'a ThisHost,
    volume: &'a Volume,
    path: String,
}

/// The file in which a disk in a folder is made. It gets the disk's name only when it is whole, so whatever lies under
/// that name is never a remainder that hafen may delete.
pub(super) fn unfinished(volume: &Volume) -> String {
    beside(volume, "hafen-part")
}

fn set_len(path: &str, options: &mut OpenOptions, size: Size) -> Done {
    let file = options.write(true).mode(0o600).open(path);
    at(path, file.and_then(|file| file.set_len(size.bytes()).and_then(|()| file.sync_all())))
}

impl Storage for InFolder<'_> {
    fn find(&self) -> Result<Option<Found>, String> {
        if let Some(file) = at(&self.path, if_there(fs::metadata(&self.path)))? {
            let stage = read(beside(self.volume, "mark"))?.and_then(|mark| self.host.stage_in(&mark));
            return Ok(Some(Found { stage: stage.filter(|it| *it == Stage::Made), size: Size::holding(file.len()) }));
        }
        let part = unfinished(self.volume);
        let file = at(&part, if_there(fs::metadata(&part)))?;
        Ok(file.map(|file| Found { stage: Some(Stage::Begun), size: Size::holding(file.len()) }))
    }

    fn make(&self, size: Size) -> Done {
        self.set_stage(Stage::Begun)?;
        set_len(&unfinished(self.volume), OpenOptions::new().create_new(true), size)
    }

    fn set_stage(&self, stage: Stage) -> Done {
        write_synced(&beside(self.volume, "mark"), &self.host.mark_of(stage))?;
        let part = unfinished(self.volume);
        if stage != Stage::Made || !Path::new(&part).exists() {
            return Ok(());
        }
        if Path::new(&self.path).exists() {
            return remove(part);
        }
        at(&self.path, fs::rename(&part, &self.path).and_then(|()| sync_directory_of(&self.path)))
    }

    fn extend(&self, size: Size) -> Done {
        set_len(&self.path, &mut OpenOptions::new(), size)
    }

    fn remove(&self) -> Done {
        // Only a file that carries the mark of a whole disk is hafen's.
        if self.find()?.is_some_and(|found| found.stage == Some(Stage::Made)) {
            processes::require_unused(&self.path)?;
            remove(&self.path)?;
        }
        let others = [unfinished(self.volume), beside(self.volume, "mark"), beside(self.volume, "token")];
        others.into_iter().try_for_each(remove)
    }
}

struct InGroup<'a> {
    host: &'a ThisHost,
    volume: &'a Volume,
    group: &'a str,
}

/// The logical volume of a disk, as `GROUP/NAME`. Activates it, because a host may not do that when it boots.
pub fn activated(host: &ThisHost, volume: &Volume, group: &str) -> Result<String, String> {
    let name = InGroup { host, volume, group }.name();
    if !Path::new("/dev").join(&name).exists() {
        host.change(&["lvchange", "--activate", "y", &name])?;
    }
    Ok(name)
}

impl InGroup<'_> {
    fn name(&self) -> String {
        format!("{}/hafen-{}", self.group, self.volume.id)
    }

    /// DRBD keeps one bit for each 4 KiB at the end of the volume, and some tables.
    fn metadata(&self, size: Size) -> u64 {
        if self.volume.record.place.is_pair() { size.0 / 32_000 + 2 } else { 0 }
    }

    fn gross(&self, size: Size) -> String {
        // One more, so that `find` never tells less than was asked for.
        format!(
            "{}m",
            size.0 + self.metadata(size) + u64::from(self.volume.record.place.is_pair()) * (1 + size.0 / 1_000_000)
        )
    }
}

impl Storage for InGroup<'_> {
    fn find(&self) -> Result<Option<Found>, String> {
        let fields = ["--units", "b", "--nosuffix", "--options", "lv_full_name,lv_size,lv_tags", self.group];
        let report = ask_json(&[&["lvs", "--reportformat", "json"][..], &fields].concat())?;
        let all = report["report"][0]["lv"].as_array().ok_or("lvs lists no volumes")?;
        let Some(own) = all.iter().find(|lv| lv["lv_full_name"] == self.name()) else { return Ok(None) };
        let bytes: u64 = own["lv_size"].as_str().and_then(|size| size.parse().ok()).ok_or("lvs tells no size")?;
        let (gross, stage) = (Size(bytes >> 20), self.host.stage_in(own["lv_tags"].as_str().unwrap_or_default()));
        if stage.is_some() {
            activated(self.host, self.volume, self.group)?;
        }
        Ok(Some(Found { stage, size: Size(gross.0.saturating_sub(self.metadata(gross))) }))
    }

    fn make(&self, size: Size) -> Done {
        let (name, mark) = (format!("hafen-{}", self.volume.id), self.host.mark_of(Stage::Begun));
        self.host.change(&[
            "lvcreate",
            "--yes",
            "--name",
            &name,
            "--size",
            &self.gross(size),
            "--addtag",
            &mark,
            self.group,
        ])
    }

    fn set_stage(&self, stage: Stage) -> Done {
        let change =
            |(its, _)| format!("--{}={}", if its == stage { "addtag" } else { "deltag" }, self.host.mark_of(its));
        let [begun, formatted, made] = STAGES.map(change);
        self.host.change(&["lvchange", &begun, &formatted, &made, &self.name()])?;
        activated(self.host, self.volume, self.group).map(drop)
    }

    fn extend(&self, size: Size) -> Done {
        self.host.change(&["lvextend", "--size", &self.gross(size), &self.name()])
    }

    fn remove(&self) -> Done {
        self.host.change(&["lvremove", "--yes", &self.name()])
    }
}

struct InPool<'a> {
    host: &'a ThisHost,
    /// `POOL/IMAGE`.
    image: String,
}

impl Storage for InPool<'_> {
    fn find(&self) -> Result<Option<Found>, String> {
        let (pool, name) = self.image.split_once('/').unwrap_or_default();
        let all = ask_json(&["rbd", "list", "--format", "json", pool])?;
        if !all.as_array().ok_or("rbd lists no images")?.iter().any(|its| its == name) {
            return Ok(None);
        }
        let bytes = ask_json(&["rbd", "info", "--format", "json", &self.image])?["size"].as_u64();
        let stage = self.host.stage_in(&ask(&["rbd", "image-meta", "list", &self.image])?);
        Ok(Some(Found { stage, size: Size::holding(bytes.ok_or("rbd tells no size")?) }))
    }

    fn make(&self, size: Size) -> Done {
        self.host.change(&["rbd", "create", "--size", &format!("{}M", size.0), &self.image])?;
        self.set_stage(Stage::Begun)
    }

    fn set_stage(&self, stage: Stage) -> Done {
        self.host.change(&["rbd", "image-meta", "set", &self.image, "hafen", &self.host.mark_of(stage)])
    }

    fn extend(&self, size: Size) -> Done {
        self.host.change(&["rbd", "resize", "--no-progress", "--size", &format!("{}M", size.0), &self.image])
    }

    fn remove(&self) -> Done {
        // If this takes too long, the next round goes on with it.
        self.host.change(&["rbd", "remove", "--no-progress", &self.image])
    }
}
