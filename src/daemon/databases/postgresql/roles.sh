# shellcheck shell=bash
# Stops the server, judges its health, and changes its role and settings.

# Stops

MAX_SHUTDOWN_STALL_SECONDS=30

# A shutdown closes the connection of each commit that waits for a replica, and does not answer it.
must_prepare_shutdown() { false; }

# Usage: children_titled SERVER PATTERN
children_titled() {
    local pid
    for pid in $(cat "/proc/$1/task/$1/children" 2>/dev/null || true); do
        if grep -qsaP "^postgres: (.*: )?$2" "/proc/$pid/cmdline"; then echo "$pid"; fi
    done
}

has_sent_all_wal() {
    has_ended "$1" ||
        [[ $(control_field 'Database cluster state') = 'shut down'* && -z $(children_titled "$1" walsender) ]]
}

has_no_connections() { [ -z "$(children_titled "$1" '.* (\[local\]|\S+\(\d+\))')" ]; }

end_children_titled() {
    local pid
    for pid in $(children_titled "$@"); do kill "$pid" || true; done
}

# A shutdown waits for its checkpoint, for the archive, and for each consumer of WAL. A demotion need not wait for all
# that, because the server writes nothing once its connections are gone. It then ends this program.
hasten_shutdown() {
    local is_demotion=false position=''
    if ! $promoted && ! is_replica; then is_demotion=true; fi
    if within 1 has_ended "$1"; then return; fi
    end_children_titled "$1" 'walsender (?!replication )'
    if $is_demotion && has_successor && ! within 1 has_sent_all_wal "$1"; then
        end_children_titled "$1" walsender
        within 1 has_no_connections "$1" || kill -QUIT "$1" || true
        wait_until has_no_connections "$1"
    else
        wait_until has_sent_all_wal "$1"
        position=$(control_field 'Latest checkpoint location')
        position=$(((0x${position%/*} << 32) + 0x${position#*/} + 1))
    fi
    if $is_demotion; then
        echo "$1 $position" >"$run_files.shutdown"
        setsid "$launcher" run watch_shutdown "$1" </dev/null &>/dev/null 9<&- &
        exit 0
    fi
    # The next server archives the rest.
    within 1 has_ended "$1" || kill -QUIT "$1" || true
}

is_shutting_down() { [ -n "$(find "$run_files.shutdown" -newermt '5 seconds ago' 2>/dev/null)" ]; }
abort_shutdown() {
    local server
    read -r server _ <"$run_files.shutdown" || return 0
    rm -f "$run_files.shutdown"
    has_ended "$server" || kill -QUIT "$server" || true
}

has_restarted() { touch -c "$run_files.shutdown" && is_ready; }
unarchived_files() { find "$data/pg_wal/archive_status" -name '*.ready'; }

# No other node archives the WAL of a demoted primary, so its shutdown continues for as long as it advances.
watch_shutdown() {
    local progress previous_progress='' advanced_at
    while [ -e "$run_files.shutdown" ] && ! has_ended "$1"; do
        touch -c "$run_files.shutdown"
        progress="$(unarchived_files | wc -l) $(children_titled "$1" checkpointer | transferred_bytes)"
        [ "$progress" = "$previous_progress" ] || advanced_at=$SECONDS
        previous_progress=$progress
        if [ $((SECONDS - advanced_at)) -ge $MAX_SHUTDOWN_STALL_SECONDS ]; then
            kill -QUIT "$1" || true
            break
        fi
        sleep 0.2
    done
    if [[ -e $run_files.shutdown && -n $(unarchived_files) ]]; then
        record_event "was demoted before it had archived all WAL; make a new backup"
    fi
    # Until the next server answers, only this file has the position with which the successor is compared.
    within $MAX_SHUTDOWN_STALL_SECONDS has_restarted || true
    rm -f "$run_files.shutdown"
}

# Health

# The lock of a row is written to the WAL, and leaves nothing that needs a vacuum or reaches a logical consumer.
write_locally() {
    sql -c 'SET default_transaction_read_only = off' -c "SELECT FROM pg_am WHERE amname = 'btree' FOR KEY SHARE"
}

log_files() { find "$data/pg_wal/" -maxdepth 1 -type f "$@"; }

recovering_pids() {
    local server
    server=$(server_pid) || return 0
    [ -z "$(children_titled "$server" startup)" ] || children_titled "$server" '(startup|checkpointer)'
}

# Roles and settings

reload() {
    wait_until is_ready
    local reloaded_at=$EPOCHREALTIME errors
    pg_ctl reload --silent --pgdata="$data"
    within 10 is_true "pg_conf_load_time() > to_timestamp($reloaded_at)"
    # A reload ignores a pg_hba.conf with an error, and only logs that.
    errors=$(sql -c "SELECT line_number || ': ' || error FROM pg_hba_file_rules WHERE type IS NULL")
    [ -z "$errors" ] || fail "$etc/pg_hba.conf:$errors"
}

keeps_role() { if is_replica; then [ "$promoted" = false ]; else has_data && $promoted; fi; }

file_settings() {
    sql -c "SELECT lower(name), setting FROM pg_file_settings WHERE sourcefile NOT LIKE '%/postgresql.auto.conf'"
}

# Notes the settings with which the server has started.
record_settings() {
    local settings
    if [ ! -e "$run_files.settings" ] && settings=$(file_settings); then echo "$settings" >"$run_files.settings"; fi
}

# The limits of a previous primary, or ALTER SYSTEM, can leave a restart pending for long. A push does not answer for it.
needs_restart() {
    local name
    for name in $(sql -c 'SELECT lower(name) FROM pg_settings WHERE pending_restart'); do
        if [ ! -e "$run_files.settings" ]; then
            [ "$etc/settings.conf" -nt "$data/postmaster.opts" ]
            return
        fi
        [ "$(grep "^$name " "$run_files.settings")" = "$(file_settings | grep "^$name ")" ] || return 0
    done
    return 1
}

# pg_hba.conf has no effect on the connections that exist. A change of the role has not loaded it yet.
disconnect_former_peers() {
    sql -c 'SELECT pg_reload_conf()' -c "SELECT pg_terminate_backend(pid, 1000) FROM pg_stat_activity
        WHERE usename = 'replication' AND client_addr IS NOT NULL
            AND client_addr <> ALL (string_to_array('$peers', ' ')::inet[])" >/dev/null
}

demote() {
    if ! is_replica; then
        # If the replicas miss the last checkpoints, pg_rewind needs the WAL since an earlier one.
        echo 'wal_keep_size = 1TB' >>"$run_files.sync.conf"
        kill -HUP "$(server_pid)"
    fi
    if ! is_replica || needs_restart; then restart_server replica; fi
    disconnect_former_peers
}

# A query that conflicts with the WAL would delay the promotion for max_standby_streaming_delay.
END_BLOCKING_QUERIES="SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE backend_type = 'client backend' AND xact_start IS NOT NULL AND pid <> pg_backend_pid()
        AND EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'startup'
            AND (wait_event_type IN ('Lock', 'BufferPin') OR wait_event LIKE 'RecoveryConflict%'))"

has_left_recovery() {
    [ "$(sql -c "$END_BLOCKING_QUERIES" -c 'SELECT NOT pg_is_in_recovery()' | tail -1)" = t ]
}

promote() {
    local is_new_primary=false
    fail_as_primary_from_now_on
    if ! is_replica && needs_restart; then restart_server primary; fi
    disconnect_former_peers
    # The slots come first, because replicas connect as soon as this is a primary.
    update_slots
    if is_replica; then
        rm -f "$former_slots"
        sql -c 'SELECT pg_promote(wait => false)' >/dev/null
        wait_until has_left_recovery
        touch "$run_files.promoted"
        is_new_primary=true
    fi
    # The functions are those that pg_rewind needs.
    sql <<SQL >/dev/null
SET default_transaction_read_only = off;
SET log_statement = none;
SET log_min_duration_statement = -1;
SET pg_stat_statements.track_utility = off;
SET password_encryption = 'scram-sha-256';
BEGIN;
SELECT 'CREATE ROLE replication' WHERE to_regrole('replication') IS NULL \gexec
\set password \`cat $etc/password\`
ALTER ROLE replication LOGIN REPLICATION PASSWORD :'password';
GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), pg_read_binary_file(text),
    pg_read_binary_file(text, bigint, bigint, boolean) TO replication;
\\if $is_new_primary
SELECT format('COMMENT ON ROLE replication IS %L',
    left(pg_walfile_name(pg_current_wal_lsn()), 8) || ':' || gen_random_uuid()) \gexec
\\endif
COMMIT;
SQL
    if [ "${1-}" = --asynchronous ]; then "$launcher" sync >/dev/null; fi
}

update_slots() {
    local other slots="''"
    {
        for other in $other_nodes; do
            create_slot_sql "$other"
            slots+=", '$(slot_name "$other")'"
        done
        echo "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
            WHERE starts_with(slot_name, 'hafen_') AND slot_name NOT IN ($slots) AND NOT active;"
    } | sql >/dev/null || echo "the replicas must create their own slots"
}
