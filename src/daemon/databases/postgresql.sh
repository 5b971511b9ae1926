# shellcheck shell=bash
# PostgreSQL with streaming replication.
user=postgres
not_installed="PostgreSQL is not installed, or not in the version of $data"
stop_signal=INT
pid_file=$data/postmaster.pid
run_files=/run/postgresql/${etc##*/}
missing_settings=/run/hafen-databases/${etc##*/}.missing
export PGHOST=/run/postgresql PGPORT=$port PGUSER=postgres PGPASSFILE=$etc/pgpass
# hafen's own statements must not wait for a replica.
export PGOPTIONS='-c synchronous_commit=local -c statement_timeout=0 -c wal_sender_timeout=60s'
PGOPTIONS+=' -c default_transaction_isolation=read\ committed'
# Otherwise a function of an application could take the place of a built-in one, and run as the superuser.
PGOPTIONS+=' -c search_path=pg_catalog'
primary="host=${peers// /,} user=replication dbname=postgres connect_timeout=2 target_session_attrs=primary"
primary+=" keepalives_idle=5 keepalives_interval=2 keepalives_count=5"
# An upgrade of the packages may have replaced the libraries that a running server would load, as for JIT or PL/pgSQL.
PGOPTIONS+=' -c jit=off'
# The slots that this server had as a primary.
former_slots=$data/hafen-former-slots

has_data() { [ -e "$data/PG_VERSION" ]; }

# Existing data needs the version that wrote it. A new database gets the newest one that is installed.
use_version() { [[ ! $1 =~ ^[0-9]+$ ]] || PATH=/usr/lib/postgresql/$1/bin:/usr/pgsql-$1/bin:$PATH; }
if [ $EUID != 0 ] && has_data; then
    use_version "$(<"$data/PG_VERSION")"
elif [ $EUID != 0 ]; then
    use_version "$(printf '%s\n' /usr/lib/postgresql/*/bin/postgres /usr/pgsql-*/bin/postgres |
        tr -dc '0-9.\n' | sort -V | tail -1)"
fi

run_psql() { psql -XqAtw -F ' ' -v ON_ERROR_STOP=1 "$@"; }
# This kind of login counts against max_wal_senders, so it works even if the clients have taken every connection.
run_psql_as_sender() { run_psql -d 'dbname=postgres replication=database' "$@"; }
sql() { with_reserve 'psql: error: connection to server*' run_psql run_psql_as_sender "$@"; }
is_true() { [ "$(sql -c "SELECT $1")" = t ]; }
sql_on_primary() { run_psql -d "$primary replication=database" -c "$1"; }

# Usage: sleep_while ROUNDS CONDITION. Prints a script for psql, whose rounds last 20 ms each.
sleep_while() {
    local round
    printf '\\set is_waiting true\n'
    for ((round = 0; round < $1; round++)); do
        printf '\\if :is_waiting\nSELECT count(pg_sleep(0.02)::text) > 0 AS is_waiting WHERE %s \\gset\n\\endif\n' "$2"
    done
}

# A new node may be allowed as a client before the primary has loaded the rule that lets it replicate.
primary_answers() {
    [ -n "$peers" ] && sql_on_primary 'SELECT 1' >/dev/null &&
        run_psql -d "$primary replication=true" -c IDENTIFY_SYSTEM >/dev/null
}
runs_on() { pg_isready -q -t 2 -h "$1" || [ $? != 2 ]; }
is_replica() { [ -e "$data/standby.signal" ]; }
# A replica that has diverged can be connected while it is ahead of the primary.
is_streaming() {
    is_true "status = 'streaming' AND latest_end_lsn >= pg_last_wal_replay_lsn() FROM pg_stat_wal_receiver"
}
control_field() { pg_controldata "$data" | sed -n "s/^$1: *//p"; }

configured() {
    { postgres -C "$1" -D / -c config_file="$etc/postgresql.conf" 2>&1 >&3 |
        sed '/skipping missing/d' >&2; } 3>&1
}

# Another server may answer on this port, such as the one that the package has created.
is_ready() {
    grep -qsE '^(ready|standby) *$' "$pid_file" && pg_isready -q &&
        [ "$(sed -n 2p "$PGHOST/.s.PGSQL.$port.lock")" -ef "$data" ]
}

# A replica refuses to run with lower limits than its last primary had. Each has a setting, and a name in pg_controldata.
LIMITS=(max_connections max_worker_processes max_wal_senders max_prepared_transactions:max_prepared_xacts
    max_locks_per_transaction:max_locks_per_xact)

create_data() {
    local pair own_limits=()
    initdb --pgdata="$1" --data-checksums --encoding=UTF8 --auth=peer
    # Otherwise the limits of initdb would count as those of a primary.
    for pair in "${LIMITS[@]}"; do own_limits+=("--${pair%:*}=$(configured "${pair%:*}")"); done
    postgres --single -D "$1" "${own_limits[@]}" postgres </dev/null >/dev/null
}

copy_data() {
    use_version "$(sql_on_primary "SELECT current_setting('server_version_num')::int / 10000")"
    sql_on_primary "$(create_slot_sql "$node")" >/dev/null
    pg_basebackup -w -d "$primary" -D "$1" --checkpoint=fast
}

slot_name() { printf 'hafen_%.40s_%.8s' "${1//[^a-z0-9]/_}" "$(md5sum <<<"$1")"; }

create_slot_sql() {
    local slot
    slot=$(slot_name "$1")
    echo "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
            WHERE slot_name = '$slot' AND wal_status = 'lost';
        SELECT pg_create_physical_replication_slot('$slot', true)
            WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '$slot');"
}

limits_of_primary() {
    local pair control_data
    control_data=$(pg_controldata "$data")
    for pair in "${LIMITS[@]}"; do
        [[ $control_data =~ ${pair#*:}\ setting:\ *([0-9]+) ]]
        print_option_if_higher "${pair%:*}" "${BASH_REMATCH[1]}" &
    done
    wait
}

print_option_if_higher() { if [ "$2" -gt "$(configured "$1")" ]; then echo "--$1=$2"; fi; }

# PostgreSQL takes any process of its user with the recorded id for a running server. After a power cut, that id often
# belongs to a process of this unit. The shared memory still keeps a second server out.
remove_stale_pid_file() {
    local pid
    pid=$(server_pid | tr -dc 0-9) || return 0
    if [ -z "$pid" ] || has_ended "$pid" || [[ -e /proc/$pid/cwd && ! /proc/$pid/cwd -ef $data ]]; then
        rm "$pid_file"
    fi
}

exec_server() {
    local options=''
    [ ! -e "$data/recovery.signal" ] || fail "$data is a restored backup; first run \`$launcher recover\`"
    remove_stale_pid_file
    rm -f "$run_files".{settings,syncs-slots}
    if [ "$1" != primary ]; then
        # On a replica, these slots would keep WAL for nobody.
        rm -rf "$data"/pg_replslot/hafen_*
        is_replica || ls "$data/pg_replslot" >"$former_slots"
        touch "$data/standby.signal"
        options=$(limits_of_primary)
        rm -f "$run_files".hafen_*
        touch "$run_files.requires-token"
    fi
    # Until the first `sync`, commits wait for all replicas.
    # shellcheck disable=SC2086 # This is a list of names.
    write_sync_settings "$(sync_settings $other_nodes)"
    if [ "$(<"$data/PG_VERSION")" -ge 17 ] && [ "$(configured wal_level)" = logical ]; then
        options+=' --sync_replication_slots=on --hot_standby_feedback=on'
        touch "$run_files.syncs-slots"
    fi
    # shellcheck disable=SC2086 # This is a list of options.
    exec env -u PGOPTIONS postgres -D "$data" -c config_file="$etc/postgresql.conf" \
        -c primary_slot_name="$(slot_name "$node")" $options
}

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

# Histories
#
# Two nodes that were promoted separately can give their timelines the same number. One then streams from the other and
# confirms its WAL, but cannot replay it. So each promotion writes a token, TIMELINE:RANDOM, and a replica is in sync
# only if it shows that of the primary. Until then it confirms no commit. A promotion by hafen 0.4 has written none.
TOKEN="coalesce(shobj_description(to_regrole('replication'), 'pg_authid'), '')"

# Usage: shows_token ADDRESS. The server there must be the one that uses `slot`, and have `token`. This kind of
# login works even if the clients have taken every connection.
shows_token() {
    [ "$(timeout 3 psql -XAtw -h "$1" -U replication -d 'dbname=postgres replication=database' \
        -c "SELECT current_setting('primary_slot_name') || $TOKEN")" = "$slot$token" ]
}

# Filters the output of `print_lags`. It asks once for each connection, so a replica that admits no login stays in.
omit_diverged_replicas() {
    local name lag position slot connection token
    while read -r name lag position slot connection token; do
        if ! grep -qsxF "$connection $token" "$run_files.$slot"; then
            if [ -n "$token" ] && ! find_peer shows_token >/dev/null </dev/null; then
                rm -f "$run_files.$slot"
                continue
            fi
            echo "$connection $token" >"$run_files.$slot"
        fi
        print_lag "$name" "$lag" "$position"
    done
}

# Usage: may_confirm_commits NODE. A server that hafen 0.4 has started requires no token.
may_confirm_commits() { [[ ! -e $run_files.requires-token || -e $run_files.$(slot_name "$1") ]]; }

has_diverged() {
    local own_token token_of_primary
    own_token=$(sql -c "SELECT $TOKEN") && token_of_primary=$(sql_on_primary "SELECT $TOKEN") &&
        [[ $own_token != "$token_of_primary" && ${own_token%:*} = "${token_of_primary%:*}" ]]
}

# Synchronous commits

# No replica has a name with the suffix, so commits wait for it in vain.
UNVERIFIED=' (unverified)'

standby_names() {
    local name list=''
    for name in "$@"; do
        may_confirm_commits "$name" || name+=$UNVERIFIED
        list+="\"$name\","
    done
    [ $# = 0 ] || echo "ANY $# (${list%,})"
}

# Usage: sync_settings NODE... A logical consumer must not get what the next primary may lack.
sync_settings() {
    local name slots=''
    echo "synchronous_standby_names = '$(standby_names "$@")'"
    [ -e "$run_files.syncs-slots" ] || return 0
    for name in "$@"; do slots+=$(slot_name "$name"),; done
    echo "synchronized_standby_slots = '${slots%,}'"
}

write_sync_settings() {
    echo "$1" >"$run_files.sync.new"
    mv "$run_files.sync.new" "$run_files.sync.conf"
}

# Commits begin to wait only when the checkpointer has read the setting, which it does before it sleeps again.
# A CHECKPOINT would prove that too, but can take minutes.
has_checkpointer_reloaded() {
    local pid
    pid=$(sql -c "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'") &&
        [ "$(grep -cE '^State:.S|^ShdPnd:.0+$' "/proc/$pid/status")" = 2 ] &&
        is_true "wait_event IN ('CheckpointerMain', 'CheckpointWriteDelay') FROM pg_stat_activity WHERE pid = $pid"
}

are_in_effect() { echo "current_setting('synchronous_standby_names') = '$1'"; }

# Usage: load_sync_settings NODE... It releases the commits that wait for another node, even if no login works.
load_sync_settings() {
    local settings
    settings=$(sync_settings "$@")
    if [ "$settings" != "$(cat "$run_files.sync.conf" 2>/dev/null)" ]; then
        grep -qs ANY "$run_files.sync.conf" || touch "$run_files.unconfirmed"
        touch "$run_files.changed"
        write_sync_settings "$settings"
    fi
    if [ -e "$run_files.changed" ]; then
        kill -HUP "$(server_pid)"
        rm "$run_files.changed"
        within 2 is_true "$(are_in_effect "$(standby_names "$@")")" || true
    fi
}

are_streaming() {
    is_true "count(DISTINCT application_name) = $# FROM pg_stat_replication
        WHERE state = 'streaming' AND application_name = ANY (string_to_array('$*', ' '))"
}

sync_replicas() {
    local names
    names=$(standby_names "$@")
    load_sync_settings "$@"
    if [ $# != 0 ] && [ -e "$run_files.unconfirmed" ]; then
        is_true "$(are_in_effect "$names")" && within 2 has_checkpointer_reloaded || return 0
        rm "$run_files.unconfirmed"
    fi
    # This shortens the checkpoint of the shutdown, for which clients must wait. It continues after the timeout.
    if [ -n "${HAFEN_SWITCHOVER-}" ]; then sql -c "SET statement_timeout = '4s'" -c CHECKPOINT || true; fi
    # After a promotion the replicas are about to connect, and clients would otherwise wait for the next run.
    [[ $names != *"$UNVERIFIED"* ]] || within 1 are_streaming "$@" || true
    print_lags "$(are_in_effect "$names")" | omit_diverged_replicas
    load_sync_settings "$@"
}

# A replica for which commits wait has 2 s to catch up. Another one must be quicker, so that a slow one stays out.
print_lags() {
    local is_behind="EXISTS (SELECT FROM pg_stat_replication WHERE state = 'streaming' AND flush_lsn < :'position' AND"
    local progress="write_lsn || ' ' || flush_lsn"
    sql <<SQL
SELECT pg_current_wal_flush_lsn() AS position, coalesce(jsonb_object_agg(pid, $progress), '{}') AS earlier_progress
    FROM pg_stat_replication \gset
$(sleep_while 15 "$is_behind application_name = ANY (string_to_array('$other_nodes', ' ')))")
$(sleep_while 85 "$is_behind sync_priority > 0)")
SELECT application_name, greatest(:'position' - flush_lsn, CASE state WHEN 'streaming' THEN 0 ELSE 1 END),
    CASE WHEN :'earlier_progress'::jsonb ->> pid::text <> $progress THEN (flush_lsn - '0/0')::text ELSE '-' END,
    slot_name, extract(epoch FROM backend_start), $TOKEN
FROM pg_stat_replication JOIN pg_replication_slots ON pid = active_pid
WHERE starts_with(slot_name, 'hafen_') AND flush_lsn IS NOT NULL AND $1;
SQL
}

# Replicas

# A replica asks for more WAL only when it has replayed all of its own. Until then this prints nothing.
end_of_wal() {
    sql -c "SELECT greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0'
        WHERE pg_last_wal_receive_lsn() IS NOT NULL OR current_setting('primary_conninfo') = ''" | grep .
}

position() {
    has_data || fail "this node has no copy of the database"
    if is_shutting_down; then
        cut -d' ' -f2 "$run_files.shutdown" | grep . || fail "the server is still shutting down"
        return
    fi
    is_replica || fail "this server is a primary"
    grep -qsE '^(ready|standby) *$' "$pid_file" || fail "the server is recovering"
    wait_until end_of_wal
}

# Succeeds if this replica gets within a second what the primary has now.
in_sync() {
    has_data || fail "the first copy of the database is not complete"
    local answer position token sender
    sender=$(sql -c "SELECT sender_host FROM pg_stat_wal_receiver WHERE status = 'streaming'")
    [ -n "$sender" ] || fail "the replica does not follow the primary"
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

repair_server() {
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

# Checks before a push

MANAGED_SETTINGS='port|data_directory|hba_file|ident_file|external_pid_file|unix_socket_directories|hot_standby'
MANAGED_SETTINGS+='|wal_log_hints|primary_conninfo|primary_slot_name|synchronous_standby_names'

setting_lines() { sed -nE 's/^\s*([A-Za-z][A-Za-z0-9_.]*)\s*=?\s*/\L\1\E = /p' "$@" | sed -E "s/\s*#[^']*$//"; }

check() {
    command -v postgres >/dev/null || fail "$not_installed"
    configured port >/dev/null
    refuse_setting "($MANAGED_SETTINGS|recovery_target\w*)\b" 'hafen sets this itself'
    refuse_setting "listen_addresses\W+(localhost|127.0.0.1)'" 'the replicas could not connect'
    refuse_setting 'wal_level\W+minimal|max_(wal_senders|replication_slots)\W+0' 'it prevents replication'
    # With `logging_collector`, no reload would show this.
    local found name
    if [ "$(configured ssl)" = on ]; then
        for name in ssl_cert_file ssl_key_file; do
            found=$(configured $name)
            [[ $found != /* ]] || [ -r "$found" ] || fail "the user $user cannot read the $name $found"
        done
    fi
    if $synchronous && [[ $(configured fsync) != on ||
        ! $(configured synchronous_commit) =~ ^(on|remote_apply)$ ]]; then
        fail "this \`fsync\` or \`synchronous_commit\` can lose commits; remove it, or set \`synchronous: false\` in \`database\`"
    fi
    if found=$(grep -lx "port = $port" /etc/postgresql-*/postgresql.conf | grep -v "^$etc/"); then
        fail "port $port is taken by $found; set another \`port\`, or delete that file if its service was removed"
    fi
    check_logins
    check_data_directory
    if has_data && [[ ! -e $data.created && ! -e $data_marker ]] && ! grep -qsF "$etc/" "$data/postmaster.opts"; then
        check_adopted_data
    fi
}

check_logins() {
    awk '$1 == "local" && $2 ~ /(^|,)(all|postgres)(,|$)/ && $3 ~ /(^|,)(all|postgres)(,|$)/ { method = $4; exit }
        END { exit method !~ /^(peer|trust)$/ }' "$etc/pg_hba.conf" ||
        fail "hafen could not log in; begin pg_hba.conf with \`local all postgres peer\`"
    local database
    for database in replication 'postgres|all'; do
        # A rule for a network or a host name may cover the peers. Only those for loopback certainly do not.
        grep -E "^\s*host\w*\s+(\S+,)?($database)(,\S+)?\s+(\S+,)?(replication|all)\b" "$etc/pg_hba.conf" |
            grep -vE '\s(127\.|::1/|localhost|reject\b)' >/dev/null ||
            fail "the replicas could not log in; begin pg_hba.conf with \`host replication,postgres replication ADDRESS/32 scram-sha-256\` for each address of the nodes"
    done
}

# Says what a database that has run without hafen would lose.
check_adopted_data() {
    local previous_file missing='' problems=''
    previous_file=$(grep -soP 'config[_-]file=\K[^"]+' "$data/postmaster.opts") || previous_file=$data/postgresql.conf
    if [ -e "$previous_file" ]; then
        # A comment with the same line says that the user has dropped it on purpose.
        setting_lines "$previous_file" "${previous_file%/*}"/conf.d/*.conf |
            grep -vE "^($MANAGED_SETTINGS|include_dir|cluster_name|listen_addresses) " |
            grep -vxFf <(sed 's/^#//' "$etc/settings.conf" | setting_lines) >"$missing_settings" || true
        missing=$(cut -d' ' -f1 "$missing_settings" | head -4 | xargs)
    fi
    if [ -n "$(find -L "$data/base" "$data/pg_tblspc" -name '*_init' -print -quit)" ]; then
        problems+="Its unlogged tables would be emptied: run ALTER TABLE ... SET LOGGED first. "
    fi
    local altered
    if altered=$(grep -soE "^($MANAGED_SETTINGS|synchronous_commit|fsync)\b" "$data/postgresql.auto.conf" | xargs); then
        problems+="Remove $altered from its postgresql.auto.conf. "
    fi
    [ -z "$(ls -A "$data/pg_tblspc")" ] || problems+="Its tablespaces prevent a second copy on the same node. "
    [ -e "$previous_file" ] || problems+="Its settings are unknown, because $previous_file is missing. "
    [ -z "$missing" ] || problems+="Your settings lack $missing and all else in $missing_settings on $node."
    [ -z "$problems" ] || fail "$data would change (to accept that, run \`touch $data.created\` on $node). $problems"
}

# Root's part

prepare_check() { install -m 600 -o "$user" /dev/null "$missing_settings"; }

reload_as_root() {
    local reloaded_at=$EPOCHREALTIME errors
    as_user keeps_role || return 0
    if $promoted; then fail_as_primary_from_now_on; fi
    as_user reload
    # No view shows an unusable certificate or key. The line before this message has the cause.
    timeout 5 journalctl --sync || true
    if errors=$(timeout 5 journalctl -u "$unit" --since "@$reloaded_at" -o cat |
        grep -B1 'LOG: .* was not reloaded$'); then
        fail "$errors"
    fi
    if ! as_user is_supervised && as_user needs_restart; then
        systemctl restart "$unit"
        as_user wait_until is_ready
    fi
}

main "$@"
