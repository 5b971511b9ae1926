//! Transfers objects between nodes: packs the objects that a node lacks, and installs a pack completely or not at all.

use super::connectivity;
use super::error::SourceError;
use super::hooks::sync_directory;
use super::process::{self, GitCall};
use super::repo::{Repo, oid};
use hafen_model::Revision;
use std::fs;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The largest pack that is sent whole: the objects of one push. What a node lacks after an absence comes in parts
/// ([`Repo::pack_part`](super::Repo::pack_part)).
pub const MAX_PACK_BYTES: u64 = 256 * 1024 * 1024;
/// The timeout for each [`MAX_PACK_BYTES`]. Indexing them takes about ten seconds on a slow machine.
const INDEX_TIMEOUT: Duration = Duration::from_secs(120);
/// The smallest valid pack: `PACK`, version, number of objects, and the SHA-1 at the end.
pub(super) const SMALLEST_PACK: usize = 12 + 20;

impl Repo {
    /// Packs everything that is reachable from `want` but not from `have`. Ignores revisions in `have` that are not in
    /// this repository.
    ///
    /// Empty if there is nothing to send. Fails if `want` is not in this repository, or if the pack exceeds
    /// [`MAX_PACK_BYTES`].
    pub fn pack(&self, want: &Revision, have: &[Revision]) -> Result<Vec<u8>, SourceError> {
        let failed = |error| self.git_error("packing objects", error);
        let git = self.git()?;
        let mut walk = git.revwalk().map_err(failed)?;
        walk.push(self.commit(&git, want)?.id()).map_err(failed)?;
        for revision in have {
            if let Ok(id) = oid(revision)
                && git.find_commit(id).is_ok()
            {
                walk.hide(id).map_err(failed)?;
            }
        }
        let mut builder = git.packbuilder().map_err(failed)?;
        builder.set_threads(1);
        builder.insert_walk(&mut walk).map_err(failed)?;
        if builder.object_count() == 0 {
            return Ok(Vec::new());
        }
        let (mut bytes, mut fits) = (Vec::new(), true);
        let written = builder.foreach(|part| {
            fits = (bytes.len() + part.len()) as u64 <= MAX_PACK_BYTES;
            if fits {
                bytes.extend_from_slice(part);
            }
            fits
        });
        if !fits {
            return Err(SourceError::TooLarge { what: "the pack", limit: MAX_PACK_BYTES });
        }
        written.map_err(failed)?;
        Ok(bytes)
    }

    /// Installs a pack if the repository then has all objects of `expect`, and protects `expect` from gc.
    ///
    /// When this returns `Ok`, the revision is durable. After an error, nothing of the pack remains. Installing a pack
    /// twice is harmless. An empty pack means that the repository should have all objects already.
    pub fn install_pack(&self, bytes: &[u8], expect: &Revision) -> Result<(), SourceError> {
        oid(expect)?;
        if bytes.is_empty() {
            return self.keep(expect);
        }
        if bytes.len() as u64 > MAX_PACK_BYTES {
            return Err(SourceError::TooLarge { what: "the pack", limit: MAX_PACK_BYTES });
        }
        let incoming = Incoming::new(self)?;
        let arrived = incoming.directory.join("arrived");
        fs::write(&arrived, bytes).map_err(|e| SourceError::io("writing a pack", &arrived, e))?;
        self.install_from(&incoming, &arrived, expect)
    }

    /// Like [`Repo::install_pack`], for a pack in a file on the same file system. The file is moved away.
    pub(super) fn install_file(&self, pack: &Path, expect: &Revision) -> Result<(), SourceError> {
        oid(expect)?;
        self.install_from(&Incoming::new(self)?, pack, expect)
    }

    fn install_from(&self, incoming: &Incoming, pack: &Path, expect: &Revision) -> Result<(), SourceError> {
        let name = incoming.index(self, pack)?;
        let seen = self.with_quarantine(&incoming.objects);
        let git = seen.git()?;
        connectivity::check(&git, expect, &seen.known_tips(&git)?, self.path())?;
        drop(git);
        incoming.take_over(self, &name)?;
        self.keep(expect)
    }
}

/// The checksum at the end of a pack, which is its name. Git checks it when it indexes the pack.
pub(super) fn checksum_of(pack: &mut fs::File, path: &Path) -> Result<git2::Oid, SourceError> {
    let failed = |e| SourceError::io("reading a pack", path, e);
    let length = pack.metadata().map_err(failed)?.len();
    if length < SMALLEST_PACK as u64 {
        return Err(SourceError::Corrupt { reason: format!("it has {length} bytes") });
    }
    let mut checksum = [0; 20];
    pack.seek(SeekFrom::End(-20)).and_then(|_| pack.read_exact(&mut checksum)).map_err(failed)?;
    git2::Oid::from_bytes(&checksum).map_err(|e| SourceError::git("reading a pack's checksum", path, e))
}

/// A temporary directory for objects that are not checked yet, on the same file system. It is removed when this is
/// dropped.
struct Incoming {
    directory: PathBuf,
    objects: PathBuf,
    packs: PathBuf,
}

impl Incoming {
    fn new(repo: &Repo) -> Result<Self, SourceError> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let name = format!("{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let directory = repo.incoming().join(name);
        let objects = directory.join("objects");
        let incoming = Self { packs: objects.join("pack"), objects, directory };
        fs::create_dir_all(&incoming.packs)
            .map_err(|e| SourceError::io("making room for a pack", &incoming.packs, e))?;
        Ok(incoming)
    }

    /// Moves the pack here durably, lets git check and index it, and returns its name.
    fn index(&self, repo: &Repo, arrived: &Path) -> Result<String, SourceError> {
        let failed = |e| SourceError::io("writing a pack", arrived, e);
        let mut file = fs::File::open(arrived).map_err(failed)?;
        let name = format!("pack-{}", checksum_of(&mut file, arrived)?);
        let (pack, index) = (self.packs.join(format!("{name}.pack")), self.packs.join(format!("{name}.idx")));
        file.sync_all().and_then(|()| fs::rename(arrived, &pack)).map_err(failed)?;
        let times = file.metadata().map_err(failed)?.len() / MAX_PACK_BYTES + 1;
        let (pack_text, index_text) = (pack.to_string_lossy(), index.to_string_lossy());
        // Git checks large files in pieces, and does not load them.
        let threshold = ["-c", "core.bigFileThreshold=4m"];
        let options = ["index-pack", "--fsck-objects", "--no-rev-index", "-o", &index_text, &pack_text];
        let args = [&threshold[..], &options[..]].concat();
        let call = GitCall {
            name: "index-pack",
            doing: "indexing a pack",
            git_dir: repo.path(),
            args: &args,
            env: &[],
            timeout: INDEX_TIMEOUT.saturating_mul(u32::try_from(times).unwrap_or(u32::MAX)),
        };
        match process::run(&call) {
            Ok(_) => {}
            Err(SourceError::Command { stderr, .. }) => return Err(SourceError::Corrupt { reason: stderr }),
            Err(other) => return Err(other),
        }
        fs::File::open(&index)
            .and_then(|file| file.sync_all())
            .map_err(|e| SourceError::io("writing a pack's index", &index, e))?;
        Ok(name)
    }

    /// Moves the pack into the repository. The index goes last, because git uses a pack as soon as its index exists.
    fn take_over(&self, repo: &Repo, name: &str) -> Result<(), SourceError> {
        let target = repo.path().join("objects/pack");
        let failed = |e| SourceError::io("installing a pack", &target, e);
        if target.join(format!("{name}.idx")).exists() {
            return Ok(());
        }
        for ending in ["pack", "idx"] {
            let file = format!("{name}.{ending}");
            fs::rename(self.packs.join(&file), target.join(&file)).map_err(failed)?;
        }
        sync_directory(&target).map_err(failed)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}
