//! Predicts whether changed settings restart a database. The server itself decides that, so this only informs the plan.

use hafen_model::{DatabaseEngine, Params, ResourceId, Spec};

/// The beginnings of the names whose `context` in `pg_settings` is "postmaster", without those that hafen sets.
const POSTGRESQL_STARTUP_SETTINGS: &str = "archive_mode autovacuum_freeze_max_age autovacuum_max_workers \
    autovacuum_multixact_freeze_max_age bonjour cluster_name data_sync_retry dynamic_shared_memory_type huge_page \
    io_method jit_provider listen_addresses logging_collector max_connections max_files_per_process max_locks_per \
    max_logical_replication_workers max_pred_locks_per_transaction max_prepared_transactions max_replication_slots \
    max_wal_senders max_worker_processes min_dynamic_shared_memory old_snapshot_threshold pg_stat_statements.max \
    recovery_target reserved_connections shared_ superuser_reserved_connections track_activity_query_size \
    track_commit_timestamp unix_socket_ wal_buffers wal_decode_buffer_size wal_level";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct StartupSettings<'a> {
    /// The lines of the template that the server reads only at its start.
    lines: Vec<&'a str>,
    /// Set if one of the lines uses them.
    params: Option<&'a Params>,
}

pub(super) fn startup_settings<'a>(spec: &'a Spec, name: &ResourceId) -> Option<StartupSettings<'a>> {
    let file_set = spec.files.of_resource(name)?;
    let (database, part) = (file_set.database.as_ref()?, file_set.parts.first()?);
    let template = spec.files.templates.get(&part.files.get(&database.settings_file)?.template)?;
    let mut lines: Vec<&str> = template.lines().collect();
    if database.engine == DatabaseEngine::PostgreSQL {
        lines.retain(|line| POSTGRESQL_STARTUP_SETTINGS.split(' ').any(|prefix| line.trim_start().starts_with(prefix)));
    }
    let params = lines.iter().any(|line| line.contains("params")).then_some(&part.params);
    Some(StartupSettings { lines, params })
}
