# shellcheck shell=bash
# PostgreSQL with streaming replication: its clients, its data directory and its start.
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

# An empty list would mean the local server.
primary_hosts() { primary_addresses | tr ' ' , | grep . || echo /nonexistent; }

# Sets `primary`, which then stays the same during a rewind or a copy.
look_up_primary() {
    primary="host=$(primary_hosts) user=replication dbname=postgres connect_timeout=2 target_session_attrs=primary"
    primary+=" keepalives_idle=5 keepalives_interval=2 keepalives_count=5"
}

# It overrides the hosts in postgresql.conf, which are all peers. A node can go back to hafen 0.4 only while it is empty.
primary_setting() {
    [ "$(named_primary)" != any ] || return 0
    sed -nE "s|^(primary_conninfo = 'host=)[^ ]*|\1$(primary_hosts)|p" "$etc/postgresql.conf"
}
INCLUDE_PRIMARY_SETTING="include_if_exists = '$run_files.primary.conf'"

write_primary_setting() (
    local setting
    exec 7>"$run_files-primary.lock"
    flock 7
    setting=$(primary_setting)
    if [ "$setting" != "$(cat "$run_files.primary.conf" 2>/dev/null)" ]; then
        touch "$run_files.primary-changed"
        echo "$setting" >"$run_files.primary.new"
        mv "$run_files.primary.new" "$run_files.primary.conf"
    fi
)

# A new node may be allowed as a client before the primary has loaded the rule that lets it replicate.
primary_answers() {
    look_up_primary
    [[ $primary != host=/* ]] || ! echo "the cluster has no primary" >&2 || return
    sql_on_primary 'SELECT 1' >/dev/null &&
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
    write_primary_setting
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
