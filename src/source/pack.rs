//! Transfers objects between nodes: packs the objects that a node lacks, and installs a pack completely or not at all.

use super::connectivity;
use super::durable::sync_directory;
use super::error::SourceError;
use super::process::{self, GitCall};
use super::repo::{Repo, parse_oid};
use hafen_model::Revision;
use std::fs;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The size limit of a git pack that is sent in one piece, with the objects of one push. A node that catches up after
/// an absence gets its pack in parts ([`super::Repo::build_pack_part_response`]).
pub const MAX_PACK_BYTES: u64 = 256 * 1024 * 1024;
/// The timeout of `git index-pack`, per [`MAX_PACK_BYTES`] of pack size. A slow machine indexes that much in about ten
/// seconds.
const INDEX_PACK_TIMEOUT: Duration = Duration::from_secs(120);
/// The smallest valid pack: `PACK`, version, number of objects, and the SHA-1 at the end.
pub(super) const MIN_PACK_BYTES: usize = 12 + 20;

impl Repo {
    /// Packs everything that is reachable from `wanted_revision` but not from `known_revisions`. Ignores revisions in
    /// `known_revisions` that are not in this repository.
    ///
    /// Empty if there is nothing to send. Fails if `wanted_revision` is not in this repository, or if the pack exceeds
    /// [`MAX_PACK_BYTES`].
    pub fn pack(&self, wanted_revision: &Revision, known_revisions: &[Revision]) -> Result<Vec<u8>, SourceError> {
        let to_source_error = |error| self.git_error("packing objects", error);
        let git = self.open_libgit2()?;
        let mut revwalk = git.revwalk().map_err(to_source_error)?;
        revwalk.push(self.find_commit(&git, wanted_revision)?.id()).map_err(to_source_error)?;
        for id in commits_present_in_repo(&git, known_revisions) {
            revwalk.hide(id).map_err(to_source_error)?;
        }
        let mut builder = git.packbuilder().map_err(to_source_error)?;
        builder.set_threads(1);
        builder.insert_walk(&mut revwalk).map_err(to_source_error)?;
        if builder.object_count() == 0 {
            return Ok(Vec::new());
        }
        let mut bytes = Vec::new();
        let mut is_within_limit = true;
        let write_result = builder.foreach(|part| {
            is_within_limit = (bytes.len() + part.len()) as u64 <= MAX_PACK_BYTES;
            if is_within_limit {
                bytes.extend_from_slice(part);
            }
            is_within_limit
        });
        if !is_within_limit {
            return Err(SourceError::TooLarge { subject: "the pack", limit: MAX_PACK_BYTES });
        }
        write_result.map_err(to_source_error)?;
        Ok(bytes)
    }

    /// Installs a pack if the repository then has all objects of `expected_tip`, and protects that revision from gc.
    ///
    /// When this returns `Ok`, the revision is durable. After an error, nothing of the pack remains. Installing a pack
    /// twice is harmless. An empty pack means that the repository should have all objects already.
    pub fn install_pack(&self, bytes: &[u8], expected_tip: &Revision) -> Result<(), SourceError> {
        parse_oid(expected_tip)?;
        if bytes.is_empty() {
            return self.protect_from_gc(expected_tip);
        }
        if bytes.len() as u64 > MAX_PACK_BYTES {
            return Err(SourceError::TooLarge { subject: "the pack", limit: MAX_PACK_BYTES });
        }
        let incoming_pack_dir = IncomingPackDir::new(self)?;
        let pack_path = incoming_pack_dir.root_dir.join("arrived");
        fs::write(&pack_path, bytes).map_err(|error| SourceError::io("writing a pack", &pack_path, error))?;
        self.verify_and_install_pack(&incoming_pack_dir, &pack_path, expected_tip)
    }

    /// Like [`Repo::install_pack`], for a pack in a file on the same file system. The file is moved away.
    pub(super) fn install_pack_file(&self, pack: &Path, expected_tip: &Revision) -> Result<(), SourceError> {
        parse_oid(expected_tip)?;
        self.verify_and_install_pack(&IncomingPackDir::new(self)?, pack, expected_tip)
    }

    fn verify_and_install_pack(
        &self,
        incoming_pack_dir: &IncomingPackDir,
        pack: &Path,
        expected_tip: &Revision,
    ) -> Result<(), SourceError> {
        let name = incoming_pack_dir.index_pack(self, pack)?;
        let repo_with_incoming = self.with_quarantine(&incoming_pack_dir.objects_dir);
        let git = repo_with_incoming.open_libgit2()?;
        connectivity::check_all_objects_present(
            &git,
            expected_tip,
            &repo_with_incoming.ref_target_commits(&git)?,
            self.path(),
        )?;
        drop(git);
        incoming_pack_dir.move_into_repo(self, &name)?;
        self.protect_from_gc(expected_tip)
    }
}

/// The ids of those revisions that are commits of this repository.
pub(super) fn commits_present_in_repo(git: &git2::Repository, revisions: &[Revision]) -> Vec<git2::Oid> {
    revisions.iter().filter_map(|revision| parse_oid(revision).ok()).filter(|id| git.find_commit(*id).is_ok()).collect()
}

/// The checksum at the end of a pack, which is its name. Git checks it when it indexes the pack.
pub(super) fn read_pack_checksum(pack: &mut fs::File, path: &Path) -> Result<git2::Oid, SourceError> {
    let to_source_error = |error| SourceError::io("reading a pack", path, error);
    let length = pack.metadata().map_err(to_source_error)?.len();
    if length < MIN_PACK_BYTES as u64 {
        return Err(SourceError::Corrupt { reason: format!("it is too short (size {length})") });
    }
    let mut checksum = [0; 20];
    pack.seek(SeekFrom::End(-20)).and_then(|_| pack.read_exact(&mut checksum)).map_err(to_source_error)?;
    git2::Oid::from_bytes(&checksum).map_err(|error| SourceError::git("reading a pack's checksum", path, error))
}

/// A temporary directory for received objects that are not checked yet. It is on the same file system as the
/// repository. The directory is removed when this value is dropped.
struct IncomingPackDir {
    root_dir: PathBuf,
    objects_dir: PathBuf,
    packs_dir: PathBuf,
}

impl IncomingPackDir {
    fn new(repo: &Repo) -> Result<Self, SourceError> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let name = format!("{}-{}", std::process::id(), NEXT_ID.fetch_add(1, Ordering::Relaxed));
        let root_dir = repo.incoming_packs_dir().join(name);
        let objects_dir = root_dir.join("objects");
        let incoming_pack_dir = Self { packs_dir: objects_dir.join("pack"), objects_dir, root_dir };
        fs::create_dir_all(&incoming_pack_dir.packs_dir)
            .map_err(|error| SourceError::io("creating a directory for a pack", &incoming_pack_dir.packs_dir, error))?;
        Ok(incoming_pack_dir)
    }

    /// Moves the pack into this directory with fsync, lets git check and index it, and returns its name.
    fn index_pack(&self, repo: &Repo, pack_path: &Path) -> Result<String, SourceError> {
        let to_source_error = |error| SourceError::io("writing a pack", pack_path, error);
        let mut file = fs::File::open(pack_path).map_err(to_source_error)?;
        let name = format!("pack-{}", read_pack_checksum(&mut file, pack_path)?);
        let pack = self.packs_dir.join(format!("{name}.pack"));
        let index_path = self.packs_dir.join(format!("{name}.idx"));
        file.sync_all().and_then(|()| fs::rename(pack_path, &pack)).map_err(to_source_error)?;
        let timeout_factor = file.metadata().map_err(to_source_error)?.len() / MAX_PACK_BYTES + 1;
        let pack_arg = pack.to_string_lossy();
        let index_arg = index_path.to_string_lossy();
        // With this setting, git streams files above 4 MiB instead of loading them into memory.
        let big_file_setting = ["-c", "core.bigFileThreshold=4m"];
        let options = ["index-pack", "--fsck-objects", "--no-rev-index", "-o", &index_arg, &pack_arg];
        let args = [&big_file_setting[..], &options[..]].concat();
        let git_call = GitCall {
            name: "index-pack",
            operation: "indexing a pack",
            git_dir: repo.path(),
            args: &args,
            env: &[],
            timeout: INDEX_PACK_TIMEOUT.saturating_mul(u32::try_from(timeout_factor).unwrap_or(u32::MAX)),
        };
        match process::run(&git_call) {
            Ok(_) => {}
            Err(SourceError::Command { stderr, .. }) => return Err(SourceError::Corrupt { reason: stderr }),
            Err(other) => return Err(other),
        }
        fs::File::open(&index_path)
            .and_then(|file| file.sync_all())
            .map_err(|error| SourceError::io("writing a pack's index", &index_path, error))?;
        Ok(name)
    }

    /// Moves the pack into the repository. The index goes last, because git uses a pack as soon as its index exists.
    fn move_into_repo(&self, repo: &Repo, name: &str) -> Result<(), SourceError> {
        let repo_packs_dir = repo.path().join("objects/pack");
        let to_source_error = |error| SourceError::io("installing a pack", &repo_packs_dir, error);
        if repo_packs_dir.join(format!("{name}.idx")).exists() {
            return Ok(());
        }
        for extension in ["pack", "idx"] {
            let file = format!("{name}.{extension}");
            fs::rename(self.packs_dir.join(&file), repo_packs_dir.join(&file)).map_err(to_source_error)?;
        }
        sync_directory(&repo_packs_dir).map_err(to_source_error)
    }
}

impl Drop for IncomingPackDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root_dir);
    }
}
