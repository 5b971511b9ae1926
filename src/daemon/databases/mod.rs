//! Provides the programs that control databases. They are part of the daemon, so every way to upgrade it upgrades them.

mod jobs;
mod primary_files;
mod repair_schedule;

pub(crate) use jobs::follow_claims;
pub(crate) use primary_files::PrimaryFiles;

use hafen_fs::FileMode;
use hafen_model::DatabaseEngine;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const COMMON: &str = include_str!("common.sh");
const SERVER: &str = include_str!("server.sh");
const POSTGRESQL: &str = concat!(
    include_str!("postgresql/start.sh"),
    include_str!("postgresql/roles.sh"),
    include_str!("postgresql/sync.sh"),
    include_str!("postgresql/replica.sh"),
    include_str!("postgresql/check.sh"),
);
const PROGRAMS: [(DatabaseEngine, &[&str]); 3] = [
    (DatabaseEngine::PostgreSQL, &[COMMON, SERVER, POSTGRESQL]),
    (DatabaseEngine::MariaDB, &[COMMON, SERVER, include_str!("mariadb.sh")]),
    (DatabaseEngine::Redis, &[COMMON, include_str!("redis.sh")]),
];

/// A failure concerns only databases, whose `check` then fails, so the daemon starts anyway.
pub(crate) fn install_programs() {
    let can_run_units = nix::unistd::geteuid().is_root() && Path::new("/run/systemd/system").exists();
    if can_run_units && let Err(error) = write_programs(Path::new(DatabaseEngine::PROGRAM_DIR)) {
        tracing::warn!(%error, "failed to write the programs for databases to {}", DatabaseEngine::PROGRAM_DIR);
    }
}

/// The files are read and not executed, because `/run` is often mounted with `noexec`.
fn write_programs(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    for (engine, parts) in PROGRAMS {
        hafen_fs::replace_unsynced(
            &dir.join(engine.program_name()),
            parts.concat().as_bytes(),
            FileMode::Exact(0o644),
        )?;
    }
    Ok(())
}
