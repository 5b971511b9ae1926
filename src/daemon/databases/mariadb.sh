# shellcheck shell=bash
# MariaDB with semi-synchronous replication. Any one replica acknowledges a commit, so there is only one.
#
# A replica acknowledges what is in its relay log. MariaDB deletes that log when replication is set up again, so this
# program first applies it.
user=mysql
not_installed="install the packages mariadb-server, mariadb-backup and socat"
stop_signal=TERM
run_files=/run/mysqld/${etc##*/}
pid_file=$run_files.pid
socket=$run_files.sock
[ "$port" != 3306 ] || socket=/run/mysqld/mysqld.sock
PATH+=:/usr/libexec
BOOT_ID=/proc/sys/kernel/random/boot_id

has_data() { [ -d "$data/mysql" ]; }

# The extra port has its own limit of connections, so it admits hafen when the clients have taken all others.
TOO_MANY_CONNECTIONS='ERROR*1040*Too many connections*'
extra_port() {
    sed -nE 's/^\s*(loose.)?extra.port\s*=\s*([0-9]+).*/\2/p' "$etc/settings.conf" | tail -1 | grep . ||
        echo $(((port + 20000) % 65536))
}
socket_client() { mariadb --no-defaults --socket="$socket" --user=$user --connect-timeout=4 --batch "$@"; }
extra_client() { mariadb --defaults-file="$run_files.cnf" --port="$(extra_port)" --connect-timeout=4 --batch "$@"; }
peer_client() { timeout "${TIMEOUT:-2}" mariadb --defaults-file="$etc/client.cnf" --host="$1" --batch "${@:2}"; }
extra_peer_client() { peer_client "$1" --port="$(extra_port)" "${@:2}"; }
client_of() { with_reserve "$TOO_MANY_CONNECTIONS" peer_client extra_peer_client "$@"; }

client() {
    # A server that hafen 0.4 has started has no extra port, but a connection for an administrator soon becomes free.
    local reserve=delayed_socket_client
    [ ! -e "$run_files.cnf" ] || reserve=extra_client
    with_reserve "$TOO_MANY_CONNECTIONS" socket_client $reserve "$@"
}

delayed_socket_client() { sleep 0.3 && socket_client "$@"; }

sql() { client --skip-column-names --execute "$1"; }
is_true() { [ "$(sql "SELECT $1")" = 1 ]; }
is_primary() { [ "$(client_of "$1" -Ne 'SELECT @@read_only + 0')" = 0 ]; }
primary_answers() { primary=$(find_primary is_primary) || ! echo "no primary accepts a login" >&2; }
# shellcheck disable=SC2016 # for the inner shell
runs_on() { timeout 2 bash -c ': <"/dev/tcp/$0/$1"' "$1" "$port"; }
is_replica() { is_true '@@read_only + 0'; }
is_ready() { [ -e "$run_files.ready" ] && [ -S "$socket" ] && sql 'DO 1'; }
field() { sed -n "s/^ *$1: //p"; }
replica_status() { client --vertical --execute 'SHOW SLAVE STATUS'; }
settings_digest() { cat "$etc/my.cnf" "$etc/settings.conf" | md5sum; }
quoted_password() { echo "'$(sed "s/[\\\\']/&&/g" "$etc/password")'"; }

# The sum of the highest sequence number of each domain, in any number of GTID lists.
count_transactions() {
    tr ', \t' '\n' <<<"$*" |
        awk -F- '$3 > last[$1] { last[$1] = $3 } END { for (d in last) n += last[d]; printf "%.0f\n", n }'
}

# Usage: contains_gtids LIST OTHER_LIST. Both must be from the same history.
contains_gtids() { [ "$(count_transactions "$1")" = "$(count_transactions "$1" "$2")" ]; }

# Usage: has_primary_all_of GTIDS. It exits if the primary does not answer.
has_primary_all_of() {
    local state
    state=$(sql_on_primary 'SELECT @@gtid_binlog_state') || fail "the primary does not answer"
    tr , '\n' <<<"$state,own,$1" |
        awk -F- '$0 == "own" { own = 1 } !own { last[$1,$2] = $3 } own && $3 > last[$1,$2] + 0 { exit 1 }'
}

# Another database can have the same GTIDs. This exits if a server does not answer.
is_copy_of_primary() {
    local query='SELECT id FROM mysql.hafen_database' own_id id_of_primary
    own_id=$(sql "$query") && id_of_primary=$(sql_on_primary "$query") || exit
    [ "$own_id" = "$id_of_primary" ]
}

read -r server_id _ < <(cksum <<<"$node")
server_command=(mariadbd --defaults-file="$etc/my.cnf" --server-id="$server_id")

# Usage: start_private_server DIRECTORY OPTION... It runs until the subshell of the caller ends.
start_private_server() {
    socket=$run_files.private.sock
    "${server_command[@]}" --datadir="$1" --socket="$socket" --pid-file="$run_files.private.pid" --skip-networking \
        --innodb-buffer-pool-size=256M --max-allowed-packet=1G "${@:2}" >&2 &
    # shellcheck disable=SC2064 # The caller may start other processes.
    trap "kill $! && wait $! || exit" EXIT
    until within 1 sql 'DO 1' 2>/dev/null; do kill -0 $! || exit; done
}

create_data() {
    mariadb-install-db --defaults-file="$etc/my.cnf" --datadir="$1" --skip-test-db --skip-log-bin --skip-name-resolve \
        --auth-root-socket-user=$user >/dev/null
    sync -f "$1"
}

# Copies
#
# A dump would round FLOAT values, so the primary sends its files. The replica asks for them with a statement that the
# primary finds in its process list, which proves who is asking.
COPY_PORT=$(((port + 10000) % 65536))

sql_on_primary() { client_of "$primary" --skip-column-names --execute "$1"; }
writes_alone() { [ "$(sql_on_primary 'SELECT @@rpl_semi_sync_master_enabled + 0')" = 0 ]; }

committed_gtids() {
    local status='SELECT variable_value FROM information_schema.global_status WHERE variable_name'
    TIMEOUT=120 sql_on_primary "SELECT BINLOG_GTID_POS(
        ($status = 'binlog_snapshot_file'), ($status = 'binlog_snapshot_position'))"
}

copy_data() {
    local gtids
    if within 4 writes_alone; then
        receive_files "$1" locked
        gtids=$(cut -f3 "$1"/*backup_binlog_info)
    else
        # With `minInSync`, commits wait for this very replica. The usual lock would wait for them, and is not needed.
        gtids=$(committed_gtids)
        receive_files "$1" unlocked
        [ "$gtids" = "$(committed_gtids)" ] || fail "the primary has changed during the copy"
    fi
    mariadb-backup --no-defaults --prepare --target-dir="$1" 2>&1 | tail -3
    # The waiting commits arrive again by replication. The server always ends with an error after this option.
    "${server_command[@]}" --datadir="$1" --skip-networking --innodb-buffer-pool-size=256M \
        --tc-heuristic-recover=ROLLBACK &>/dev/null || true
    (
        start_private_server "$1"
        sql "SET GLOBAL gtid_binlog_state = '$gtids'"
    )
    sync -f "$1"
}

receive_files() {
    local listener=TCP4-LISTEN:$COPY_PORT,range=$primary/32
    [[ $primary != *:* ]] || listener="TCP6-LISTEN:$COPY_PORT,range=[$primary]/128"
    mkdir -m 700 "$1"
    socat -u "$listener,reuseaddr,accept-timeout=30,keepalive,keepidle=10,keepintvl=2" - | mbstream -x -C "$1" &
    sleep 0.5
    kill -0 $!
    TIMEOUT=30 sql_on_primary "DO 'hafen-copy', '$2', SLEEP(20)" 2>/dev/null || true
    wait $!
    # mariadb-backup writes this file last.
    [ -e "$1/xtrabackup_info" ] || [ -e "$1/mariadb_backup_info" ] ||
        fail "no complete copy has arrived from $primary on port $COPY_PORT"
}

send_requested_copy() {
    local id address request options=()
    read -r id address request < <(sql "SELECT id, host, info FROM information_schema.processlist
        WHERE user = 'replication' AND info LIKE 'DO ''hafen-copy%'" 2>/dev/null) || return 0
    sql "KILL QUERY $id"
    address=${address%:*}
    [[ $address != *:* ]] || address="[$address]"
    [[ $request != *unlocked* ]] || options=(--no-lock --binlog-info=off)
    { mariadb-backup --no-defaults --backup --stream=xbstream --datadir="$data" --target-dir=/tmp --socket="$socket" \
        --user=$user "${options[@]}" | socat -u -T 600 - "TCP:$address:$COPY_PORT,connect-timeout=5"; } 2>&1 | tail -3
}

# Starts

exec_server() {
    rm -f "$run_files".{ready,cnf}
    settings_digest >"$run_files.settings"
    finish_start &
    echo $$ >"$run_files.starting"
    touch "$run_files.has-not-followed"
    exec "${server_command[@]}" --datadir="$data" --socket="$socket" --pid-file="$pid_file" \
        --extra-port="$(extra_port)" --extra-max-connections=20
}

finish_start() {
    trap '[ $? = 0 ] || kill $$' EXIT
    until within 1 is_true "@@pid_file = '$pid_file'" 2>/dev/null; do kill -0 $$; done
    create_local_account
    update_account
    apply_relay_log_files || mark_as_incomplete
    if $synchronous && grep -qsv "$(<$BOOT_ID)" "$data/hafen-unsynced"; then mark_as_incomplete; fi
    rm -f "$data/hafen-unsynced"
    touch "$run_files.ready"
    rm "$run_files.starting"
}

# The extra port is one of TCP, which needs a password. Each start makes a new one.
create_local_account() {
    local password
    password=$(head -c 24 /dev/urandom | base64)aA1-
    echo "SET sql_log_bin = 0, sql_mode = '';
        GRANT ALL ON *.* TO hafen_local@'127.0.0.1' IDENTIFIED BY '$password' WITH GRANT OPTION" | client
    (umask 077 && printf '[client]\nhost=127.0.0.1\nuser=hafen_local\npassword="%s"\n' "$password" >"$run_files.cnf")
}

# Each server has its own accounts for its peers, so that a change needs no working replication.
update_account() {
    local address
    sql 'SET sql_log_bin = 0; CREATE TABLE IF NOT EXISTS mysql.hafen_database ENGINE = InnoDB SELECT UUID() AS id'
    for address in $peers; do
        echo "SET sql_log_bin = 0, sql_mode = '';
            GRANT REPLICATION SLAVE, SLAVE MONITOR, BINLOG MONITOR ON *.* TO replication@'$address'
                IDENTIFIED BY $(quoted_password);
            GRANT SELECT ON mysql.hafen_database TO replication@'$address';"
    done | client
    lock_out_former_peers
}

# A replica keeps the account of the primary that it follows, which needs it for the switchover that removes it.
lock_out_former_peers() {
    local allowed
    allowed="$peers $(replica_status | field Master_Host)"
    allowed="'${allowed// /,}'"
    {
        echo 'SET sql_log_bin = 0;'
        client --raw --skip-column-names --execute "
            SELECT CONCAT('DROP USER IF EXISTS replication@', QUOTE(host), ';') FROM mysql.global_priv
                WHERE user = 'replication' AND NOT FIND_IN_SET(host, CONVERT($allowed USING BINARY))"
    } | client
    # A connection may end by itself before it is killed.
    sql "SELECT CONCAT('KILL CONNECTION ', id, ';') FROM information_schema.processlist
        WHERE user = 'replication' AND NOT FIND_IN_SET(REGEXP_REPLACE(host, ':[0-9]+$', ''), $allowed)" |
        { client --force || true; }
    touch "$run_files.locked-out"
}

# An incomplete transaction at the end was not acknowledged, and is rolled back.
apply_relay_log_files() {
    local files=("$data"/relay.[0-9]*) applied
    [ ${#files[@]} != 0 ] || return 0
    applied=$(sql 'SELECT @@gtid_binlog_pos') &&
        mariadb-binlog --no-defaults --skip-gtid-strict-mode ${applied:+--start-position="$applied"} "${files[@]}" |
        client --binary-mode --max-allowed-packet=1G >/dev/null
}

# Such a replica has no position until it has caught up with a primary.
mark_as_incomplete() {
    touch "$data/hafen-incomplete"
    sync "$data"
}

# A reader's lock would delay the promotion for as long as it likes. Nothing shows which session has it.
end_blocking_sessions() {
    has_no_waiting_commits || return 0
    sql "SELECT CONCAT('KILL CONNECTION ', id, ';') FROM information_schema.processlist
        WHERE user NOT IN ('system user', 'replication', 'hafen_local', '$user') AND command != 'Daemon'
            AND EXISTS (SELECT 1 FROM information_schema.processlist
                WHERE user = 'system user' AND state LIKE 'Waiting for%lock%')" | { client --force || true; }
}

# Ends replication. It fails if something that was received cannot be applied.
finish_replication() {
    local received
    sql 'STOP SLAVE IO_THREAD' && received=$(replica_status | field Gtid_IO_Pos) || return
    until contains_gtids "$(sql 'SELECT @@gtid_binlog_pos')" "$received"; do
        [ "$(replica_status | field Slave_SQL_Running)" = Yes ] || return
        if $promoted; then end_blocking_sessions; fi
        sleep 0.05
    done
    sql 'STOP SLAVE; RESET SLAVE ALL'
}

# Stops
#
# MariaDB reports success for the commits that wait for the replica when it shuts down, when their sessions are killed,
# and when semi-synchronous replication is turned off. Only SIGKILL ends them without an acknowledgement.

# `read_only` does not hold back an administrator, whose commits can therefore wait on a demoted server too.
has_no_waiting_commits() {
    is_true "variable_value = 0 FROM information_schema.global_status
        WHERE variable_name = 'rpl_semi_sync_master_wait_sessions'"
}

# A commit that waits for the replica blocks this.
end_writes() { sql 'SET lock_wait_timeout = 2; SET GLOBAL read_only = ON' && has_no_waiting_commits; }

commits_need_no_replica() { is_true 'NOT @@rpl_semi_sync_master_enabled'; }

# Holds back the commits of administrators too, with a lock that lasts until the shutdown ends its session. A shutdown
# ends the newest sessions first, so this one disconnects all older ones, which could commit after it.
block_commits() {
    local answer
    read -r answer < <(client --unbuffered --skip-column-names --delimiter=// --execute "
        SET lock_wait_timeout = 2, max_statement_time = 0, sql_mode = ''//
        FLUSH LOCAL TABLES WITH READ LOCK//
        BEGIN NOT ATOMIC
            DECLARE CONTINUE HANDLER FOR 1094 BEGIN END; -- The session has ended by itself.
            FOR other IN (SELECT id FROM information_schema.processlist WHERE id != CONNECTION_ID()
                AND command NOT IN ('Binlog Dump', 'Daemon') AND user != 'system user') DO
                KILL CONNECTION other.id;
            END FOR;
        END//
        SELECT 'blocked'//
        DO SLEEP(86400)" 2>/dev/null) && [ "$answer" = blocked ]
}

end_waits() {
    if end_writes; then commits_need_no_replica || block_commits; else commits_need_no_replica; fi
}

# A server that was never ready was never promoted.
must_prepare_shutdown() { [ -e "$run_files.ready" ]; }

# Fails if the server must be killed instead.
prepare_shutdown() {
    timeout 4 "$launcher" run end_waits || ! echo "commits may be waiting for the replica, so the server is killed" >&2
}

hasten_shutdown() { :; }
is_shutting_down() { false; }

# Health

# No replica gets this, so it waits for none.
write_locally() {
    sql 'SET sql_log_bin = 0, lock_wait_timeout = 1;
        CREATE TABLE IF NOT EXISTS mysql.hafen_health (id INT PRIMARY KEY, written_at DATETIME(6)) ENGINE = InnoDB;
        REPLACE INTO mysql.hafen_health VALUES (1, NOW(6))'
}

log_files() { find "$data/" -maxdepth 1 \( -name 'ib_logfile*' -o -name 'binlog.[0-9]*' \) "$@"; }
recovering_pids() { cat "$run_files.starting" 2>/dev/null || true; }
record_settings() { :; }

# Roles and settings

load_settings() {
    if [ "$(settings_digest)" = "$(<"$run_files.settings")" ]; then update_account; else restart_server replica; fi
}

demote() {
    if ! is_replica; then
        if end_writes; then
            # shellcheck disable=SC2086 # This is a list of names.
            "$launcher" sync $other_nodes >/dev/null || true
        else
            signal_supervisor USR1
            # Its successor has every commit, and need not wait for the recovery.
            if $synchronous; then return; fi
            wait_until is_ready
        fi
    fi
    load_settings
}

promote() {
    load_settings
    if is_replica; then
        finish_replication || fail "the replica cannot apply its relay log: $(replica_status | field Last_SQL_Error)"
        lock_out_former_peers
        rm -f "$data/hafen-incomplete" "$data/hafen-unsynced"
        fail_as_primary_from_now_on
        # Until the first `sync`, commits wait for the replica. With a new id, no GTID is used twice, even if this node
        # has returned to older data.
        sql "$NEW_SERVER_ID, GLOBAL sync_relay_log = 1, GLOBAL rpl_semi_sync_master_enabled = ON;
            SET GLOBAL read_only = OFF"
    fi
    if [ "${1-}" = --asynchronous ]; then sql 'SET GLOBAL rpl_semi_sync_master_enabled = OFF'; fi
}

# Synchronous commits

# The status of semi-synchronous replication says ON even if the replica lacks rows, so this asks the replica.
# SHOW MASTER STATUS would block while commits wait.
sync_replicas() {
    local answer gtids address clients connections lag='' position first_position='' enabled=$(($# > 0))
    local status='SELECT variable_value FROM information_schema.global_status WHERE variable_name'
    local senders="information_schema.processlist WHERE command = 'Binlog Dump' AND user = 'replication'"
    answer=$(client --skip-column-names --delimiter=// --execute "
        IF NOT @@read_only AND @@rpl_semi_sync_master_enabled != $enabled THEN
            SET GLOBAL rpl_semi_sync_master_enabled = $enabled;
        END IF//
        SELECT ($status = 'rpl_semi_sync_master_clients'), (SELECT count(*) FROM $senders),
            (SELECT host FROM $senders ORDER BY id DESC LIMIT 1), @@gtid_binlog_pos")
    read -r clients connections address gtids <<<"$answer"
    # A replica that somebody else has attached would acknowledge commits too.
    [ "$clients" -ge 1 ] && [ "$clients" -le "$connections" ] || return 0
    within $((1 + enabled)) measure_lag || true
    [ -n "$lag" ] || return 0
    [ "$position" != "$first_position" ] || position=-
    print_lag "$other_nodes" "$lag" "$position"
}

# Usage: bytes_after FILE OFFSET, in a binary log or a relay log of this node. At least 1.
bytes_after() {
    find "$data/" -maxdepth 1 -name "${1%.*}.[0-9]*" -printf '%f %s\n' |
        awk -F '[. ]' -v first="${1##*.}" -v sum="-$2" '
            $2 + 0 >= first + 0 { sum += $3 } END { printf "%.0f\n", (sum > 0 ? sum : 1) }'
}

# Sets `lag` and `position`, and succeeds if the lag is 0.
measure_lag() {
    local status file offset
    lag=''
    status=$(client_of "${address%:*}" --vertical --execute 'SHOW SLAVE STATUS') &&
        are_threads_running <<<"$status" || return
    file=$(field Master_Log_File <<<"$status")
    offset=$(field Read_Master_Log_Pos <<<"$status")
    position=$(awk -v file="${file##*.}" -v offset="$offset" 'BEGIN { printf "%.0f\n", file * 2 ^ 32 + offset }')
    first_position=${first_position:-$position}
    lag=0
    ! contains_gtids "$(field Gtid_IO_Pos <<<"$status")" "$gtids" || return 0
    lag=$(bytes_after "$file" "$offset")
    return 1
}

# Replicas

received_transactions() {
    local applied received
    applied=$(sql 'SELECT @@gtid_binlog_pos') && received=$(replica_status | field Gtid_IO_Pos) &&
        count_transactions "$applied" "$received"
}

has_received() { [ "$(received_transactions)" -ge "$(count_transactions "$1")" ]; }

position() {
    has_data || fail "this node has no copy of the database"
    is_ready || fail "the server is recovering"
    [ ! -e "$data/hafen-incomplete" ] || fail "the replica could not apply its relay log"
    received_transactions
}

are_threads_running() { [ "$(grep -cE 'Slave_(IO|SQL)_Running: Yes')" = 2 ]; }
is_replicating() { replica_status | are_threads_running; }

# Succeeds if this replica gets within a second what the primary has now.
in_sync() {
    is_replicating || fail "the replica does not follow the primary"
    local gtids
    gtids=$(client_of "$(replica_status | field Master_Host)" -Ne 'SELECT @@gtid_binlog_pos')
    within 1 has_received "$gtids" || fail "the replica is behind the primary"
}

# A primary ends the previous connection of a replica with the same id. If that one's network is down, the whole server
# hangs in Ack_receiver::remove_slave. So each connection has another id.
NEW_SERVER_ID='SET GLOBAL server_id = IF(@@read_only, CAST(1 + RAND() * 4e9 AS UNSIGNED), @@server_id)'

follow_primary() {
    local primary_port=$port
    peer_client "$primary" -e 'DO 1' 2>/dev/null || primary_port=$(extra_port)
    lock_role
    is_replica || return 0
    if ! has_no_waiting_commits; then
        restart_server replica
        return
    fi
    finish_replication || mark_as_incomplete
    client <<SQL
SET sql_mode = '';
STOP SLAVE;
$NEW_SERVER_ID;
SET GLOBAL rpl_semi_sync_master_enabled = OFF, GLOBAL rpl_semi_sync_slave_enabled = ON;
SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos;
CHANGE MASTER TO master_host = '$primary', master_port = $primary_port, master_user = 'replication',
    master_password = $(quoted_password), master_use_gtid = slave_pos, master_connect_retry = 1,
    master_heartbeat_period = 1;
START SLAVE;
SQL
    rm -f "$run_files.has-not-followed"
    lock_out_former_peers
    unlock_role
    within 3 is_replicating || fail "it does not follow $primary: $(replica_status | field Last_IO_Error)"
}

# MariaDB syncs the relay log after each event, which is too slow to catch up with a busy primary. So it does that only
# while commits wait. Until then, a marker shows after a power cut that the log may be incomplete.
# Usage: adapt_relay_log_syncs DO_COMMITS_WAIT
adapt_relay_log_syncs() {
    local marker=$data/hafen-unsynced
    if [ "$1" = 1 ] && [ -e "$marker" ]; then
        lock_role
        sql 'SET GLOBAL sync_relay_log = 1'
        sync -f "$data"
        rm -f "$marker"
        sync "$data"
    elif [ "$1" = 0 ] && [ ! -e "$marker" ]; then
        lock_role
        is_replica || return 0
        cat $BOOT_ID >"$marker"
        sync "$marker" "$data"
        sql 'SET GLOBAL sync_relay_log = 0'
    fi
    unlock_role
}

has_applied() { contains_gtids "$(sql 'SELECT @@gtid_binlog_pos')" "$1"; }

# Usage: print_own_lag GTIDS FILE OFFSET, which the primary has now. Of what is still to be received, only the part in
# that file is counted.
print_own_lag() {
    local status relay_file missing_bytes=$3
    if within 1 has_applied "$1"; then
        echo 'lag 0'
        return
    fi
    status=$(replica_status)
    [ "$(field Master_Log_File <<<"$status")" != "$2" ] ||
        missing_bytes=$(($3 - $(field Read_Master_Log_Pos <<<"$status")))
    relay_file=$(field Relay_Log_File <<<"$status")
    echo "lag $(($(bytes_after "${relay_file##*/}" "$(field Relay_Log_Pos <<<"$status")") +
        (missing_bytes > 0 ? missing_bytes : 0)))"
}

# It also keeps a working replication safe, which is no repair, and so must not pause during a maintenance.
inspect_server() {
    local status host answer do_commits_wait file offset gtids
    local global_status='SELECT variable_value FROM information_schema.global_status WHERE variable_name'
    [ -e "$run_files.ready" ] || return 0
    status=$(replica_status)
    host=$(field Master_Host <<<"$status")
    [ -n "$host" ] || return 0
    if are_threads_running <<<"$status"; then sql "$NEW_SERVER_ID"; fi
    answer=$(client_of "$host" -Ne "SELECT @@rpl_semi_sync_master_enabled + 0, ($global_status = 'binlog_snapshot_file'),
        ($global_status = 'binlog_snapshot_position'), @@gtid_binlog_pos")
    read -r do_commits_wait file offset gtids <<<"$answer"
    [[ $offset =~ ^[0-9]+$ ]]
    if are_threads_running <<<"$status"; then adapt_relay_log_syncs "$do_commits_wait"; fi
    print_own_lag "$gtids" "$file" "$offset"
}

has_own_writes() { ! is_copy_of_primary || ! has_primary_all_of "$(sql 'SELECT @@gtid_binlog_pos')"; }

# What PostgreSQL does by itself, and so also during a maintenance: a primary sends copies, and a replica connects after
# its start. One that an operator has paused stays paused.
keep_replicating() {
    [ -e "$run_files.ready" ] || return 0
    if ! is_replica 2>/dev/null; then
        send_requested_copy
    elif [ -e "$run_files.has-not-followed" ] && primary_answers 2>/dev/null && ! has_own_writes; then
        follow_primary
    fi
}

repair_server() {
    local status cause
    [ -e "$run_files.ready" ] || return 0
    # A program of hafen 0.4 has started this server.
    [ -e "$run_files.locked-out" ] || lock_out_former_peers
    if ! is_replica 2>/dev/null; then
        send_requested_copy
        return
    fi
    status=$(replica_status)
    if are_threads_running <<<"$status" && is_primary_address "$(field Master_Host <<<"$status")"; then
        if [ -e "$data/hafen-incomplete" ] && (in_sync); then rm "$data/hafen-incomplete"; fi
        return
    fi
    primary_answers 2>/dev/null || return 0
    if has_own_writes; then
        touch "$run_files.keep-data"
        cause=$HAS_DIVERGED
    elif [ "$(field Last_IO_Errno <<<"$status")" = 1236 ]; then
        cause=$LACKS_LOG
    elif [[ $(field Last_SQL_Errno <<<"$status") = [1-9]* ]]; then
        # The text of the error may quote a row.
        cause="it cannot apply a transaction (error $(field Last_SQL_Errno <<<"$status") in its journal)"
    else
        follow_primary
        return
    fi
    if $may_copy; then sql 'STOP SLAVE'; fi
    replace_running_replica "$cause" true
}

rejoin() {
    has_data || return 0
    wait_for_primary
    # These options drop the last commits of a crashed primary, and those may have been acknowledged.
    local gtids options=()
    [ "${1-}" != --no-lost-writes ] || options=(--init-rpl-role=SLAVE --rpl-semi-sync-slave-enabled)
    if ! gtids=$(start_private_server "$data" "${options[@]}" && is_copy_of_primary &&
        { apply_relay_log_files || true; } && sql 'RESET SLAVE ALL; SELECT @@gtid_binlog_pos'); then
        record_cause 'its data is incomplete, or from another database'
        set_data_aside
    elif ! has_primary_all_of "$gtids"; then
        record_cause "$HAS_DIVERGED"
        if [ "${1-}" = --no-lost-writes ]; then outdate_data; else set_data_aside; fi
    fi
}

# Prints the server's complaints. It writes files even for `--help`, so it gets an empty directory.
parse_settings() {
    local empty_directory status=0
    empty_directory=$(mktemp -d) || return
    { "${server_command[@]}" --datadir="$empty_directory" --help --verbose >/dev/null; } 2>&1 || status=$?
    rm -r "$empty_directory"
    return $status
}

check() {
    hash mariadbd mariadb-backup socat || fail "$not_installed"
    refuse_setting 'datadir|port\b|socket|rpl.semi.sync|(log.bin|relay.log).index' 'hafen sets this itself'
    refuse_setting 'init.rpl.role|(replicate|binlog).(do|ignore|wild)|slave.skip.errors|encrypt.binlog' \
        'it can lose commits'
    refuse_setting 'skip.networking|bind.address\s*=\s*(127|localhost|::1)' 'the replica could not connect'
    refuse_setting 'innodb.(log.group.home|data.home|undo).dir|aria.log.dir' "all files must be in \`data\`"
    refuse_setting 'event.scheduler\s*(=\s*(on|1|true)|$)' "events do not follow a failover; use the recipe \`job\`"
    local found
    if found=$(grep -lx "port = $port" /etc/mariadb-*/my.cnf | grep -v "^$etc/"); then
        fail "port $port is taken by $found; set another \`port\`, or delete that file if its service was removed"
    fi
    found=$(parse_settings) || fail "$(grep -F '[ERROR]' <<<"$found" || echo "$found")"
    [[ $found != *'without preceding group'* ]] || fail "your settings must begin with the line [mariadbd]"
    check_data_directory
}

# Root's part

prepare_check() { :; }
reload_as_root() { :; }

main "$@"
