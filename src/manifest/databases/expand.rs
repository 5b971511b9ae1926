//! Adds the unit, the files and the commands of hafen's program to each Resource with `database`. What the user has
//! written stays.

use super::is_plain_text;
use crate::generated::set_default;
use crate::schema::raw::RawDatabase;
use crate::schema::structure::to_json;
use crate::yaml::tree::{YamlDocument, YamlNode};
use hafen_model::{DatabaseEngine, Kind};
use serde_json::{Value as Json, json};

const PEERS: &str = include_str!("peers.j2");
const PGPASS: &str = r"*:*:*:replication:{{ secrets.replication | replace('\\', '\\\\') | replace(':', '\\:') }}";
/// The recovery after a crash, and the last checkpoint, can take minutes.
const OPERATION_TIMEOUT: &str = "10m";
/// A replica also fails if its primary is lost during a rejoin or a copy, and is soon needed again.
const FAILURE_TIMEOUT: &str = "1m";

pub(crate) fn add_defaults(documents: &mut [(usize, YamlDocument)]) {
    for (_, document) in documents {
        if let Some(service) = DatabaseService::parse(&document.root) {
            service.add_defaults(&mut document.root);
        }
    }
}

/// A command or file that decides whom a replica follows or a commit waits for, and that differs from the generated one.
pub(crate) fn replaced_part_of_replication(root: &YamlNode) -> Option<String> {
    let service = DatabaseService::parse(root)?;
    let files = ["/usr/local/sbin/@ID@", "/etc/systemd/system/@UNIT@", "/etc/@ID@/postgresql.conf"];
    let files = files.map(|path| service.fill_in(path));
    for DefaultField { parents, key, value } in service.defaults() {
        let is_essential = ["onChange", "rejoin", "sync", "position"].contains(&key.as_str()) || files.contains(&key);
        let written = root.get_path(&[&["spec"], &parents[..], &[key.as_str()]].concat());
        if is_essential && written.is_some_and(|written| to_json(written) != value) {
            return Some(key);
        }
    }
    None
}

struct DefaultField {
    parents: Vec<&'static str>,
    key: String,
    value: Json,
}

struct DatabaseService {
    id: String,
    unit: String,
    database: RawDatabase,
}

impl DatabaseService {
    /// None also for a malformed document, which the checks report.
    fn parse(root: &YamlNode) -> Option<Self> {
        let database: RawDatabase =
            serde_path_to_error::deserialize(to_json(root.get_path(&["spec", "database"])?)).ok()?;
        let unit = root.get_path(&["spec", "agent"])?.as_str()?.strip_prefix("systemd:")?;
        let name = root.name()?;
        if root.kind() != Some(Kind::Resource) || ![name, unit, &database.data].into_iter().all(is_plain_text) {
            return None;
        }
        let id = database.id(name, root.entries_at(&["spec", "files"]).iter().map(|entry| &entry.key.text));
        Some(Self { id, unit: format!("{}.service", unit.trim_end_matches(".service")), database })
    }

    fn add_defaults(&self, root: &mut YamlNode) {
        let Some(span) = root.get_path(&["spec", "database"]).map(|node| node.span) else { return };
        for DefaultField { parents, key, value } in self.defaults() {
            set_default(root, &[&["spec"], &parents[..]].concat(), &key, &value, span);
        }
    }

    /// A parent comes before its fields.
    fn defaults(&self) -> Vec<DefaultField> {
        let mut fields = Vec::new();
        let mut set = |parents: &[&'static str], key: &str, value: Json| {
            fields.push(DefaultField { parents: parents.to_vec(), key: key.to_owned(), value });
        };
        let launcher = self.database.resolve(&self.id).launcher();
        for field in ["files", "replication", "operations", "failure"] {
            set(&[], field, json!({}));
        }
        set(
            &["files"],
            &launcher,
            json!({ "text": self.fill_in(&[PEERS, include_str!("launcher.sh.j2")].concat()), "mode": "0755" }),
        );
        for (path, file) in self.files() {
            set(&["files"], &self.fill_in(path), file);
        }
        set(&[], "check", json!([launcher, "check"]));
        set(&[], "health", json!({ "command": [launcher, "health"] }));
        set(&[], "rejoin", json!([launcher, "rejoin"]));
        set(&["replication"], "position", json!([launcher, "position"]));
        if self.database.is_synchronous() {
            set(&[], "onChange", json!([launcher, "apply"]));
            set(&["replication"], "sync", json!([launcher, "sync"]));
        } else {
            // This is an option, because a failed update returns to the previous files while the commit stays.
            set(&[], "onChange", json!([launcher, "apply", "--asynchronous"]));
            set(&[], "promoteIf", json!([launcher, "in-sync"]));
        }
        set(&["failure"], "timeout", json!(FAILURE_TIMEOUT));
        for operation in ["start", "stop", "promote", "demote", "reload"] {
            set(&["operations"], operation, json!({}));
            set(&["operations", operation], "timeout", json!(OPERATION_TIMEOUT));
        }
        fields
    }

    fn files(&self) -> Vec<(&'static str, Json)> {
        let file = |text: &str| json!({ "text": self.fill_in(text) });
        let secret_file = |text: &str| json!({ "text": self.fill_in(text), "owner": self.user() });
        match self.database.engine {
            DatabaseEngine::PostgreSQL => vec![
                ("/etc/systemd/system/@UNIT@", file(include_str!("server.service"))),
                ("/etc/@ID@/postgresql.conf", file(&[PEERS, include_str!("postgresql.conf.j2")].concat())),
                ("/etc/@ID@/pg_ident.conf", file("")),
                ("/etc/@ID@/password", secret_file("{{ secrets.replication }}")),
                ("/etc/@ID@/pgpass", secret_file(PGPASS)),
            ],
            DatabaseEngine::MariaDB => vec![
                ("/etc/systemd/system/@UNIT@", file(include_str!("server.service"))),
                ("/etc/@ID@/my.cnf", file(include_str!("my.cnf"))),
                ("/etc/@ID@/password", secret_file("{{ secrets.replication }}")),
                ("/etc/@ID@/client.cnf", secret_file(include_str!("client.cnf.j2"))),
            ],
            DatabaseEngine::Redis => {
                let mut config = secret_file(include_str!("redis.conf.j2"));
                config["adopt"] = true.into();
                vec![
                    ("/etc/systemd/system/@UNIT@.d/hafen.conf", file(include_str!("redis-unit.conf"))),
                    ("/etc/redis/redis.conf", config),
                    ("/etc/@ID@/password", file("{{ secrets.password }}")),
                    ("/var/lib/@ID@", json!({ "directory": true })),
                ]
            }
        }
    }

    fn user(&self) -> &'static str {
        match self.database.engine {
            DatabaseEngine::PostgreSQL => "postgres",
            DatabaseEngine::MariaDB => "mysql",
            DatabaseEngine::Redis => "redis",
        }
    }

    /// These values are no parameters of the templates, because those belong to the user.
    fn fill_in(&self, text: &str) -> String {
        let database = self.database.resolve(&self.id);
        text.replace("@ID@", &self.id)
            .replace("@UNIT@", &self.unit)
            .replace("@USER@", self.user())
            .replace("@DATA@", &database.data_dir)
            .replace("@PORT@", &database.port.to_string())
            .replace("@SYNCHRONOUS@", &self.database.is_synchronous().to_string())
            .replace("@PROGRAM@", &format!("{}/{}", DatabaseEngine::PROGRAM_DIR, database.engine.program_name()))
    }
}
