//! The fields `database` and `replication` of a Resource.

pub(crate) mod check;
pub(crate) mod expand;
#[cfg(test)]
mod tests;

use crate::address::read_address_name;
use crate::schema::files::command_line;
use crate::schema::raw::{RawDatabase, RawResource};
use hafen_model::{Database, DatabaseEngine, Replication};

impl RawDatabase {
    /// The name of the launcher in `/usr/local/sbin`, and of the directory in `/etc`. It comes from the path of the
    /// user's settings, so that a renamed resource keeps the markers of each node's data.
    fn id<'a>(&self, resource: &str, file_paths: impl Iterator<Item = &'a String>) -> String {
        let prefix = format!("{}-", self.engine.program_name());
        let ids = file_paths.filter_map(|path| path.strip_prefix("/etc/")?.strip_suffix("/settings.conf"));
        let written_id = ids.filter(|id| id.starts_with(&prefix) && is_plain_text(id) && !id.contains('/')).min();
        written_id.map_or(prefix + resource, str::to_owned)
    }

    fn is_synchronous(&self) -> bool {
        self.engine != DatabaseEngine::Redis && self.synchronous != Some(false)
    }

    /// Only PostgreSQL acknowledges no commit that waits for a replica, whatever happens to its server.
    pub(crate) fn can_fail_over_by_lease(&self) -> bool {
        self.engine == DatabaseEngine::PostgreSQL && self.is_synchronous()
    }

    fn resolve(&self, id: &str) -> Database {
        let default_port = match self.engine {
            DatabaseEngine::PostgreSQL => 5432,
            DatabaseEngine::MariaDB => 3306,
            DatabaseEngine::Redis => 6379,
        };
        Database {
            engine: self.engine,
            data_dir: self.data.trim_end_matches('/').to_owned(),
            port: self.port.unwrap_or(default_port),
            settings_file: format!("/etc/{id}/settings.conf"),
        }
    }
}

impl RawResource {
    fn file_paths(&self) -> impl Iterator<Item = &String> {
        self.files.iter().flat_map(|files| files.keys())
    }

    pub(crate) fn resolve_replication(&self, name: &str) -> Replication {
        let Some(raw) = &self.replication else { return Replication::default() };
        let has_read_address = self.database.as_ref().is_some_and(|database| database.read_address.is_some());
        Replication {
            sync: raw.sync.as_deref().map(command_line),
            position: raw.position.as_deref().map(command_line),
            min_in_sync: raw.min_in_sync.unwrap_or(0) as usize,
            async_nodes: raw.async_nodes.iter().flatten().map(|node| node.0.as_str().into()).collect(),
            read_address: has_read_address.then(|| read_address_name(name).as_str().into()),
        }
    }

    pub(crate) fn resolve_database(&self, name: &str) -> Option<Database> {
        let database = self.database.as_ref()?;
        Some(database.resolve(&database.id(name, self.file_paths())))
    }
}

/// Whether a text needs no quotes in any generated file.
fn is_plain_text(text: &str) -> bool {
    text.chars().all(|character| character.is_ascii_alphanumeric() || "/._-".contains(character))
}
