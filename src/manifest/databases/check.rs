//! Checks `database` and `replication`. It sees the documents with their generated fields.

use super::is_plain_text;
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::topology::ResourceTopology;
use crate::schema::raw::{RawDatabase, RawReplication, RawResource};
use hafen_model::{DatabaseEngine, FileSet, ResourceId, Spec};

/// Any one replica acknowledges a commit of MariaDB, so with two of them neither would be known to have all.
const MAX_SYNCHRONOUS_MARIADB_NODES: usize = 2;

pub(crate) fn check_documents(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    for (doc, raw) in tree.resources() {
        let mut checker = Checker { doc, raw, report };
        if let Some(database) = &raw.database {
            checker.check_database(database);
            checker.check_needs_of_program(database);
        }
        if let Some(replication) = &raw.replication {
            checker.check_replication(replication, topology);
        }
    }
}

pub(crate) fn check_spec(tree: &DocumentTree, spec: &Spec, report: &mut FindingReport) {
    for (doc, raw) in tree.resources().filter(|(_, raw)| raw.replication.is_some()) {
        Checker { doc, raw, report }.check_replica_count(spec);
    }
}

struct Checker<'a, 'r> {
    doc: &'a ManifestDoc,
    raw: &'a RawResource,
    report: &'a mut FindingReport<'r>,
}

impl Checker<'_, '_> {
    fn add(&mut self, code: Code, path: &[&str], message: impl Into<String>, help: impl Into<String>) {
        self.report.add(code, self.doc.file, self.doc.span(path), message, Some(help.into()));
    }

    fn check_database(&mut self, database: &RawDatabase) {
        let is_redis = database.engine == DatabaseEngine::Redis;
        if !self.raw.agent.strip_prefix("systemd:").is_some_and(is_plain_text) {
            let unit =
                if is_redis { "redis-server".to_owned() } else { database.id(&self.doc.name, self.raw.file_paths()) };
            self.add(
                Code::ContradictingFields,
                &["agent"],
                "a `database` needs a systemd unit with a plain name",
                format!("write `systemd:{unit}`"),
            );
        }
        let parts: Vec<&str> = database.data.trim_end_matches('/').split('/').collect();
        let is_normal_path =
            parts.len() > 2 && parts[0].is_empty() && !parts[1..].iter().any(|part| matches!(*part, "" | "." | ".."));
        if !is_normal_path || !is_plain_text(&database.data) {
            let help = "write an absolute path of at least two parts, with only letters, digits and `._-`";
            self.add(
                Code::WrongType,
                &["database", "data"],
                format!("`{}` cannot be a data directory", database.data),
                help,
            );
        }
        if is_redis && database.synchronous == Some(true) {
            self.add(
                Code::ContradictingFields,
                &["database", "synchronous"],
                "Redis has no synchronous replication",
                "remove `synchronous`",
            );
        }
    }

    fn check_needs_of_program(&mut self, database: &RawDatabase) {
        let id = database.id(&self.doc.name, self.raw.file_paths());
        let mut paths = vec![database.resolve(&id).settings_file];
        if database.engine == DatabaseEngine::PostgreSQL {
            paths.push(format!("/etc/{id}/pg_hba.conf"));
        }
        for path in paths {
            if !self.raw.files.as_ref().is_some_and(|files| files.contains_key(&path)) {
                self.add(
                    Code::MissingField,
                    &["database"],
                    format!("this database needs the file {path}"),
                    "add it to `files`, or correct its path there",
                );
            }
        }
        let secret = if database.engine == DatabaseEngine::Redis { "password" } else { "replication" };
        if !self.raw.secrets.as_ref().is_some_and(|secrets| secrets.contains_key(secret)) {
            self.add(
                Code::MissingField,
                &["database"],
                format!("this database needs the secret `{secret}`"),
                "add it to `secrets`; the replicas log in with it",
            );
        }
    }

    fn check_replication(&mut self, replication: &RawReplication, topology: &ResourceTopology) {
        let code = Code::ContradictingFields;
        if !topology.is_promotable(&self.doc.name) {
            self.add(
                code,
                &["replication"],
                format!("`{}` is not promotable, so it cannot replicate", self.doc.name),
                "make it a Clone with `promotable`",
            );
        }
        if replication.sync.is_some() && self.raw.promote_if.is_some() {
            self.add(code, &["promoteIf"], "synchronous replication replaces `promoteIf`", "remove `promoteIf`");
        }
        if replication.position.is_some() && !self.raw.tracks_replicas() {
            self.add(
                code,
                &["replication", "position"],
                "`position` only chooses among the replicas that are in sync",
                "add `replication.sync` or `promoteIf`",
            );
        }
        if replication.async_nodes.is_some() && !self.raw.tracks_replicas() {
            self.add(
                code,
                &["replication", "asyncNodes"],
                "`asyncNodes` needs to know which replicas are in sync",
                "add `replication.sync` or `promoteIf`",
            );
        }
        if replication.sync.is_none() && replication.min_in_sync > Some(0) {
            self.add(
                code,
                &["replication", "minInSync"],
                "`minInSync` needs synchronous replication",
                "remove `minInSync`",
            );
        }
    }

    fn check_async_nodes(&mut self, name: &ResourceId, file_set: &FileSet) {
        let (async_nodes, path) = (&file_set.replication.async_nodes, ["replication", "asyncNodes"]);
        for node in async_nodes.iter().filter(|node| !file_set.eligible_nodes.contains_key(*node)) {
            let help = "add it to the `nodes` of the Clone, or remove it here";
            self.add(Code::ContradictingFields, &path, format!("`{name}` cannot run on `{node}`"), help);
        }
        if !async_nodes.is_empty() && file_set.eligible_nodes.keys().all(|node| async_nodes.contains(node)) {
            let message = format!("`{name}` has no node left for its primary");
            self.add(Code::ContradictingFields, &path, message, "remove a node from `asyncNodes`");
        }
    }

    fn check_replica_count(&mut self, spec: &Spec) {
        let name = ResourceId::new(self.doc.name.as_str());
        let (Some(file_set), Some((_, clone))) = (spec.files.of_resource(&name), spec.clone_of(&name)) else { return };
        let code = Code::ContradictingFields;
        if clone.per_node > 1 || clone.promotable.is_some_and(|promotable| promotable.max > 1) {
            self.add(
                code,
                &["replication"],
                format!("`{name}` can have only one primary, and one replica on each node"),
                "remove `perNode` and `promotable.max` from its Clone",
            );
        }
        let node_count = file_set.eligible_nodes.len();
        let replica_count = clone.max.map_or(node_count, |max| node_count.min(max as usize));
        self.check_async_nodes(&name, file_set);
        let sync_count = replica_count.min(node_count.saturating_sub(file_set.replication.async_nodes.len()));
        if file_set.replication.min_in_sync >= sync_count.max(1) {
            self.add(
                code,
                &["replication", "minInSync"],
                format!("`{name}` has fewer replicas beside its primary, so it could never write"),
                "lower `minInSync`, or add nodes to the Clone",
            );
        }
        let is_synchronous_mariadb = self
            .raw
            .database
            .as_ref()
            .is_some_and(|database| database.engine == DatabaseEngine::MariaDB && database.is_synchronous());
        if is_synchronous_mariadb && node_count > MAX_SYNCHRONOUS_MARIADB_NODES {
            self.add(
                code,
                &["database"],
                format!("a synchronous MariaDB runs on two nodes, but `{name}` has {node_count}"),
                "name two in the `nodes` of its Clone, or use the recipe `galera`",
            );
        }
    }
}
