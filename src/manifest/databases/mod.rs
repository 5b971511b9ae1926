//! The fields `database` and `replication` of a Resource.

pub(crate) mod check;
pub(crate) mod expand;
#[cfg(test)]
mod tests;

use crate::schema::files::command_line;
use crate::schema::raw::{RawDatabase, RawReplication};
use hafen_model::{Database, DatabaseEngine, Replication};

impl RawDatabase {
    /// The name of the launcher in `/usr/local/sbin`, and of the directory in `/etc`.
    fn id(&self, resource: &str) -> String {
        format!("{}-{resource}", self.engine.program_name())
    }

    fn is_synchronous(&self) -> bool {
        self.engine != DatabaseEngine::Redis && self.synchronous != Some(false)
    }

    pub(crate) fn resolve(&self, resource: &str) -> Database {
        let default_port = match self.engine {
            DatabaseEngine::PostgreSQL => 5432,
            DatabaseEngine::MariaDB => 3306,
            DatabaseEngine::Redis => 6379,
        };
        Database {
            engine: self.engine,
            data_dir: self.data.trim_end_matches('/').to_owned(),
            port: self.port.unwrap_or(default_port),
            settings_file: format!("/etc/{}/settings.conf", self.id(resource)),
        }
    }
}

impl RawReplication {
    pub(crate) fn resolve(&self) -> Replication {
        Replication {
            sync: self.sync.as_deref().map(command_line),
            position: self.position.as_deref().map(command_line),
            min_in_sync: self.min_in_sync.unwrap_or(0) as usize,
        }
    }
}

/// Whether a text needs no quotes in any generated file.
fn is_plain_text(text: &str) -> bool {
    text.chars().all(|character| character.is_ascii_alphanumeric() || "/._-".contains(character))
}
