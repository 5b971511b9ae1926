# shellcheck shell=bash
# Measures and repairs a replica, and converts the data of a server that is stopped.

# A replica asks for more WAL only when it has replayed all of its own. Until then this prints nothing.
end_of_wal() {
    sql -c "SELECT greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0'
        WHERE pg_last_wal_receive_lsn() IS NOT NULL OR current_setting('primary_conninfo') = ''" | grep .
}

follow_named_primary() {
    is_replica || return 0
    write_primary_setting
    [ -e "$run_files.primary-changed" ] && is_ready || return 0
    # hafen 0.4 has started this server.
    grep -qsxF "$INCLUDE_PRIMARY_SETTING" "$run_files.sync.conf" ||
        echo "$INCLUDE_PRIMARY_SETTING" >>"$run_files.sync.conf"
    reload_primary_setting
}

# The lock keeps a change that comes in between from being forgotten.
reload_primary_setting() (
    exec 7>"$run_files-primary.lock"
    flock 7
    kill -HUP "$(server_pid)"
    rm -f "$run_files.primary-changed"
)

# A primary that has lost its lease may still run, and would make the position obsolete. The process that would end the
# connection may be waiting for a query.
has_disconnected() {
    follow_named_primary
    [ -z "$(named_primary)" ] || return 0
    is_true "current_setting('primary_conninfo') ~ '^(host=/nonexistent |\$)'" || return
    local receiver
    receiver=$(sql -c 'SELECT pid FROM pg_stat_wal_receiver') || return
    [ -z "$receiver" ] || ! kill "$receiver"
}

position() {
    has_data || fail "this node has no copy of the database"
    if is_shutting_down; then
        cut -d' ' -f2 "$run_files.shutdown" | grep . || fail "the server is still shutting down"
        return
    fi
    is_replica || fail "this server is a primary"
    grep -qsE '^(ready|standby) *$' "$pid_file" || fail "the server is recovering"
    # The user's own `primary_conninfo` may be in effect.
    within 2 has_disconnected || true
    wait_until end_of_wal
}

# Succeeds if this replica gets within a second what the primary has now.
in_sync() {
    has_data || fail "the first copy of the database is not complete"
    local answer position token sender
    sender=$(sql -c "SELECT sender_host FROM pg_stat_wal_receiver WHERE status = 'streaming'")
    [ -n "$sender" ] || fail "the replica does not follow the primary"
    look_up_primary
    answer=$(primary="$primary host=$sender" sql_on_primary "SELECT pg_current_wal_flush_lsn(), $TOKEN")
    read -r position token <<<"$answer"
    within 1 is_true "flushed_lsn >= '$position' FROM pg_stat_wal_receiver" || fail "the replica is behind the primary"
    [ "$(sql -c "SELECT $TOKEN")" = "$token" ] || fail "the replica has not replayed the promotion of the primary"
}

# Usage: has_primary_removed EXPRESSION, which gives a position in the WAL.
has_primary_removed() {
    [ "$(sql_on_primary "SELECT min(substr(name, 9) COLLATE \"C\") > substr(pg_walfile_name($1 + 1), 9)
        FROM pg_ls_dir('pg_wal', false, false) AS name WHERE name ~ '^[0-9A-F]{24}$'")" = t ]
}

is_copy_of_primary() {
    local id
    id=$(sql_on_primary 'SELECT system_identifier FROM pg_control_system()') || fail "the primary does not answer"
    [ "$id" = "$(control_field 'Database system identifier')" ]
}

is_stuck_at() { [ "$(end_of_wal)" = "$1" ] && ! is_streaming; }

# What this replica has not applied, a second later, of what the primary has now. The WAL may end within a record.
print_own_lag() {
    local is_behind="pg_last_wal_replay_lsn() < :'position' AND (pg_last_wal_receive_lsn() < :'position' OR NOT EXISTS
        (SELECT FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event = 'RecoveryWalStream'))"
    sql <<SQL
SELECT max(latest_end_lsn) AS position FROM pg_stat_wal_receiver WHERE status = 'streaming' \gset
\if :{?position}
$(sleep_while 50 "$is_behind")
SELECT 'lag', CASE WHEN $is_behind THEN :'position' - pg_last_wal_replay_lsn() ELSE 0 END;
\endif
SQL
}

print_slots_without_failover() {
    local fails_over=false
    [ -n "$(find "$data/pg_replslot" -mindepth 1 -maxdepth 1 ! -name 'hafen_*')" ] || return 0
    [ ! -e "$run_files.syncs-slots" ] || fails_over=failover
    sql -c "SELECT 'slot', slot_name FROM pg_replication_slots
        WHERE NOT (temporary OR starts_with(slot_name, 'hafen_') OR $fails_over)"
}

inspect_server() { if is_replica; then print_own_lag; else print_slots_without_failover; fi; }

# They would keep WAL here, hold back vacuum on the primary, and be in the way of the slots that are synchronized.
drop_former_slots() {
    local name
    [ -e "$former_slots" ] || return 0
    while read -r name; do
        [[ $name =~ ^[a-z0-9_]+$ ]] || continue
        name=$(sql -c "SELECT slot_name, pg_drop_replication_slot(slot_name) FROM pg_replication_slots AS slot
            WHERE slot_name = '$name' AND NOT active AND to_jsonb(slot) ->> 'synced' IS DISTINCT FROM 'true'")
        [ -z "$name" ] || record_event "has dropped the slot ${name% }, which it had as the primary"
    done <"$former_slots"
    rm "$former_slots"
}

# A replica connects and copies without help.
keep_replicating() {
    follow_named_primary
    sleep 2
}

repair_server() {
    follow_named_primary
    if [ -e "$run_files.promoted" ]; then
        # pg_rewind learns of a promotion only from a checkpoint. That would delay the first `sync`, so it comes later.
        sleep 2
        sql -c CHECKPOINT
        rm "$run_files.promoted"
    fi
    if is_replica && is_streaming 2>/dev/null; then
        drop_former_slots
    elif is_replica && primary_answers 2>/dev/null; then
        repair_replica
        return
    fi
    sleep 2
}

repair_replica() {
    local position
    sql_on_primary "$(create_slot_sql "$node")" >/dev/null
    position=$(end_of_wal) || return 0
    if ! is_copy_of_primary || has_diverged; then
        touch "$run_files.keep-data"
        replace_running_replica "$HAS_DIVERGED" true
    elif has_primary_removed "'0/0'::pg_lsn + $position"; then
        # A `restore_command` may still supply that WAL.
        $may_copy || sleep 5
        if is_stuck_at "$position"; then replace_running_replica "$LACKS_LOG" is_stuck_at "$position"; fi
    fi
}

# Usage: run_privately_until TEST OPTION... No client and no other node reaches this server.
run_privately_until() (
    remove_stale_pid_file
    PGHOST=$(mktemp -d)
    readonly PGHOST
    trap 'kill -INT $! 2>/dev/null && wait $!; rm -r "$PGHOST"' EXIT
    # shellcheck disable=SC2046 # This is a list of options.
    postgres -D "$data" --config_file="$etc/postgresql.conf" --unix_socket_directories="$PGHOST" --listen_addresses= \
        $(limits_of_primary) "${@:2}" &
    until within 1 "$1" &>/dev/null; do kill -0 $! 2>/dev/null || return; done
    sql -c CHECKPOINT
)

# pg_rewind sees only the WAL that was replayed before a clean shutdown.
replay_all_wal() {
    touch "$data/standby.signal"
    run_privately_until end_of_wal --primary_conninfo=host=/nonexistent --restore_command= --archive_mode=off \
        --recovery_target_timeline=current --wal_keep_size=1TB --log_min_messages=panic
}

has_recovered() { is_true 'NOT pg_is_in_recovery() OR pg_is_wal_replay_paused() AND pg_promote()'; }

# A replica would be promoted before it has reached the target of a restore, and its copies would inherit that target.
recover() {
    [ -e "$data/recovery.signal" ] || fail "$data is no restored backup: it has no recovery.signal"
    run_privately_until has_recovered
    sed -i -E '/^(restore_command|recovery_target)/d' "$data/postgresql.auto.conf"
    sync "$data/postgresql.auto.conf" "$data"
}

has_primary_checkpointed() {
    local answer
    answer=$(sql_on_primary "SELECT left(redo_wal_file, 8) = left(pg_walfile_name(pg_current_wal_lsn()), 8)
        FROM pg_control_checkpoint()") || fail "the primary does not answer"
    [ "$answer" = t ]
}

# Two nodes that were promoted separately can give their timelines the same number, and pg_rewind then takes them for
# one. So this compares the log itself, up to the 24 bytes with which this node's last checkpoint begins.
primary_has_same_log() {
    local file position length digest
    file=pg_wal/$(control_field "Latest checkpoint's REDO WAL file")
    position=$(control_field "Latest checkpoint's REDO location" | cut -d/ -f2)
    length=$((0x$position % $(control_field 'Bytes per WAL segment') + 24))
    digest=$(head -c $length "$data/$file" | md5sum | cut -d' ' -f1)
    [ "$digest" = "$(sql_on_primary "SELECT md5(pg_read_binary_file('$file', 0, $length, true))")" ]
}

needs_no_rewind() {
    pg_rewind --dry-run --no-ensure-shutdown -D "$data" --source-server="$primary" 2>&1 | grep 'no rewind required'
}

# An interrupted rewind leaves unusable files, so they get their name back only at its end.
rewind() {
    record_cause 'pg_rewind has failed'
    outdate_data
    pg_rewind --no-ensure-shutdown -D "$data.outdated" --source-server="$primary" || return 0
    if has_primary_removed "'$(awk '/^START WAL LOCATION/ { print $4 }' "$data.outdated/backup_label")'::pg_lsn"; then
        record_cause "$LACKS_LOG"
        return
    fi
    rm "$run_files-cause"
    mv -T "$data.outdated" "$data"
    sync "${data%/*}"
}

rejoin() {
    has_data || return 0
    wait_for_primary
    until has_primary_checkpointed; do sleep 0.5; done
    if ! is_copy_of_primary || [ -e "$data/backup_label" ] || ! is_consistent || ! replay_all_wal; then
        record_cause 'its data is incomplete, or from another database'
        set_data_aside
    elif [ "${1-}" = --no-lost-writes ]; then
        needs_no_rewind || rewind
    elif ! needs_no_rewind || ! primary_has_same_log; then
        record_cause "$HAS_DIVERGED"
        set_data_aside
    fi
}

# False from a copy or a rewind until the replica has replayed the WAL that was written during it.
is_consistent() { [ "$(control_field 'Backup start location')" = 0/0 ]; }

# Usage: upgrade VERSION. The new data gets its name only when it is complete.
upgrade() {
    local old_programs options="--config_file=$etc/postgresql.conf --archive_mode=off"
    has_data || fail "this node has no copy of the database"
    ! is_replica || fail "this node was no primary when it stopped"
    old_programs=$(dirname "$(command -v postgres)")
    use_version "${1-}"
    [[ $(postgres --version) = *" ${1-}."* ]] || fail "name the new version, such as 17, and install it on each node"
    # pg_upgrade writes its scripts there.
    cd "${data%/*}"
    rm -rf "$data.incomplete"
    init_like_previous_data "$data.incomplete"
    PGOPTIONS='' pg_upgrade --old-bindir="$old_programs" --old-datadir="$data" --new-datadir="$data.incomplete" \
        --old-options="$options" --new-options="$options"
    cp "$data/postgresql.auto.conf" "$data.incomplete"
    sync "$data.incomplete/postgresql.auto.conf"
    set_data_aside
    use_new_data
}

# pg_upgrade needs the same checksums and size of WAL files. From version 16 on, it sets the locale itself.
init_like_previous_data() {
    local checksums=--data-checksums
    if [ "$(PATH=$old_programs:$PATH control_field 'Data page checksum version')" = 0 ]; then
        checksums=$(initdb --help | grep -o -- --no-data-checksums) || true
    fi
    # shellcheck disable=SC2086 # It may be empty.
    initdb --pgdata="$1" --encoding=UTF8 --auth=peer $checksums \
        --wal-segsize=$(($(PATH=$old_programs:$PATH control_field 'Bytes per WAL segment') >> 20)) >/dev/null
}
