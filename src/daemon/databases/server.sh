# shellcheck shell=bash
# Supervises an SQL server, and manages its data directory. Every start of the unit is that of a replica.
#
# The program of the database sets `user`, `stop_signal`, `pid_file` and `run_files` (a prefix), and defines has_data,
# is_ready, is_replica, primary_answers, runs_on, create_data, copy_data, exec_server, inspect_server, repair_server,
# keep_replicating, write_locally, log_files, recovering_pids, record_settings, hasten_shutdown, is_shutting_down and
# must_prepare_shutdown. If the last two can succeed, it needs abort_shutdown and prepare_shutdown. Root runs its
# prepare_check and reload_as_root.
#
# A start of the unit deletes `$run_files.*`, and keeps `$run_files-*`.

MIN_FREE_MIB=32
# A disk that is only overloaded completes some write to the log in this time.
MAX_STALL_SECONDS=10
# A recovery that only waits for more of the log reads less than this in that time.
MIN_RECOVERY_MIB=4
RECOVERY_SECONDS=20
# The exit status with which `repair` asks hafen for a new copy.
NEEDS_COPY=10
HAS_DIVERGED='it has writes that the primary lacks'
LACKS_LOG='the primary no longer has the log that it needs'
# It says that this node has had the database, and outlasts a data volume that is lost or not mounted.
data_marker=/var/lib/${etc##*/}.has-data

# Usage: with_reserve PATTERN CLIENT RESERVE_CLIENT ARGUMENT... The second client runs if the error of the first matches.
# That must be an error of the login, so that no statement has run and no input was read.
with_reserve() {
    local errors status=0
    { errors=$("$2" "${@:4}" 2>&1 >&3) || status=$?; } 3>&1
    # shellcheck disable=SC2053 # This is a pattern.
    if [[ $status != 0 && $errors = $1 ]]; then
        "$3" "${@:4}"
        return
    fi
    [ -z "$errors" ] || echo "$errors" >&2
    return $status
}

# The next `inspect` makes this an event of the cluster.
record_event() { echo "event $1" >>"$run_files-events"; }

# The server restarts inside its unit, because systemd restarts no unit while the host shuts down. All work is done by
# new processes, so that an upgrade of hafen reaches a running service.
supervise() {
    local mode=replica server='' status
    export SUPERVISOR=$$
    # Without job control, the children would ignore SIGINT.
    set -m
    trap 'end_server stop' INT TERM
    trap 'end_server replica' USR1
    trap 'end_server primary' USR2
    trap 'end_server new-copy' ALRM
    # This does nothing, unless the node goes back to hafen 0.4, whose daemon runs no repairs.
    while sleep 1; do "$launcher" maintain || true; done &
    until [ "$mode" = stop ]; do
        "$launcher" serve "$mode" &
        server=$!
        if [ "$mode" = stop ]; then end_server stop; else mode=''; fi
        # A signal interrupts the wait.
        while status=0; wait $server || status=$?; kill -0 $server 2>/dev/null; do :; done
        [ -n "$mode" ] || exit $status
    done
}

end_server() {
    [ "$mode" = stop ] || mode=$1
    # `health` also prepares the shutdown.
    if [ "$1" = stop ] && ! timeout 5 "$launcher" health; then
        if must_prepare_shutdown; then kill -KILL "$server" 2>/dev/null || true; fi
        # A server that hangs would delay the failover until the timeout of the unit. It recovers as from a crash.
        { sleep 5 && kill -KILL "$server"; } &
    fi
    kill -s "$stop_signal" "$server" 2>/dev/null || true
}

serve() {
    # A shell handles a signal only between commands, except in `wait`. systemd ends the commands that remain.
    trap 'exit 0' INT TERM
    if [ "$1" = new-copy ]; then
        if [ -e "$run_files.keep-data" ]; then set_data_aside; else outdate_data; fi
        use_new_data
    elif ! has_data; then
        get_data &
        wait $!
        # The new data may need another version of the server.
        exec "$launcher" serve replica
    fi
    rm -f "$run_files".{has-successor,write-fault}
    exec_server "$1"
}

# After a power loss, the log may name a primary that is still to start again. While it names none, this start may be
# what keeps the instance from becoming the primary on another node.
wait_for_primary() {
    for _ in {1..6}; do
        ! within 5 primary_answers 2>/dev/null || return 0
        [ -n "$(named_primary)" ] || break
    done
    primary_answers
}

# New data is made in another directory, so that an interrupted attempt never counts as a database.
get_data() {
    lock_copies
    rm -rf "$data.incomplete"
    if [ -e "$run_files.create" ]; then
        create_data "$data.incomplete"
    elif primary_answers 2>"$run_files.error"; then
        announce_copy "$(cat "$run_files-cause" 2>/dev/null || echo 'it has no data')"
        copy_data "$data.incomplete"
    else
        cmp -s "$run_files.error" "$run_files.logged" || echo "waiting for a primary to copy: $(<"$run_files.error")"
        mv "$run_files.error" "$run_files.logged"
        sleep 0.5
        return
    fi
    use_new_data
}

announce_copy() { record_event "copies the database, because $1"; }

# For the copy that the next start will make.
record_cause() { echo "$1" >"$run_files-cause"; }

lock_copies() {
    exec 8>"$run_files-copy.lock"
    flock 8
}

use_new_data() {
    mv -T "$data.incomplete" "$data"
    touch "$data.created"
    sync "$data.created" "${data%/*}"
    rm -rf "$run_files.create" "$run_files.keep-data" "$run_files-cause" "$data.outdated"
}

# For data that may hold acknowledged writes which the primary lacks. hafen never deletes it.
set_data_aside() {
    local directory
    directory=$data.before-$(date +%Y%m%dT%H%M%S)
    mv -T "$data" "$directory"
    sync "${data%/*}"
    echo "the previous data is kept in $directory"
    record_event "keeps its previous data in $directory"
}

# For all other data. It is deleted when the new copy is complete.
outdate_data() {
    rm -rf "$data.outdated"
    mv -T "$data" "$data.outdated"
    sync "${data%/*}"
}

# Usage: replace_running_replica CAUSE TEST. The replica runs until the copy is complete, and stays unless TEST then
# succeeds.
replace_running_replica() {
    if ! $may_copy || is_earlier_release_copying; then
        echo "$1"
        exit $NEEDS_COPY
    fi
    lock_copies
    announce_copy "$1"
    trap 'rm -rf "$data.incomplete"' EXIT
    rm -rf "$data.incomplete"
    copy_data "$data.incomplete"
    lock_role
    if is_replica && "${@:2}"; then
        trap - EXIT
        signal_supervisor ALRM
        wait_until is_ready
    fi
    unlock_role
}

# The supervisor of hafen 0.4 has made the repairs itself, and a run of that outlives an upgrade.
is_earlier_release_copying() { grep -qsaP "\Q$launcher\E\x00maintain\x00" /proc/[0-9]*/cmdline; }

# Keeps `repair` from changing a replica that is being promoted.
lock_role() {
    exec 9<"$etc"
    flock 9
}
unlock_role() { exec 9<&-; }

server_pid() { head -1 "$pid_file" 2>/dev/null; }
has_ended() { [ ! -e "/proc/$1" ]; }

# Returns when the server has ended.
signal_supervisor() {
    local supervisor previous_server
    is_supervised || fail "the server needs a restart, but $unit does not run \`$launcher supervise\`"
    supervisor=$(main_pid)
    previous_server=$(server_pid)
    if ! must_prepare_shutdown || prepare_shutdown; then
        kill -s "$1" "$supervisor"
        hasten_shutdown "$previous_server"
    else
        # The supervisor must neither ask the server to shut down, nor take its end for a failure.
        kill -STOP "$supervisor"
        kill -KILL "$previous_server" || true
        kill -s "$1" "$supervisor"
        kill -CONT "$supervisor"
    fi
    wait_until has_ended "$previous_server"
}

main_pid() { systemctl show --property MainPID --value "$unit"; }

# False for a stopped unit, and for a server that a recipe of hafen 0.3 has started.
is_supervised() { grep -qzx supervise "/proc/$(main_pid)/cmdline" 2>/dev/null; }

# Usage: restart_server replica|primary
restart_server() {
    if [ "$1" = primary ]; then signal_supervisor USR2; else signal_supervisor USR1; fi
    wait_until is_ready
}

# Whether this is a primary from which a synchronous replica could take over, as hafen has last told `inspect`.
has_successor() { [ -e "$run_files.has-successor" ]; }

# Usage: print_lag NODE BYTES POSITION. The position is `-` unless the replica has advanced.
print_lag() { if [[ $2 = 0 || $3 = - ]]; then echo "$1 $2"; else echo "$1 $2 $3"; fi; }

fail_if_data_existed() {
    [[ ! -e $data.created && ! -e $data_marker ]] ||
        fail "$data is missing, but existed before. To start empty, run: rm -f $data.created $data_marker"
}

# An empty primary would make the replicas give up their data, so this refuses if data is known to exist.
request_empty_database() {
    fail_if_data_existed
    local address
    if address=$(find_peer runs_on); then fail "this node has no data, but a server runs on $address"; fi
    touch "$run_files.create"
}

wait_for_database() {
    if is_shutting_down; then abort_shutdown; fi
    has_data || request_empty_database
    wait_until is_ready
}

# It needs `promote` and `demote`.
change_role() {
    if ! $promoted; then
        has_data || return 0
        wait_until is_ready
        demote
        return
    fi
    # A promotion that fails halfway leaves no replica in sync, so this lets one of them take over instead.
    if [ "$(df --block-size=1M --output=avail "$data" | tail -1)" -lt $MIN_FREE_MIB ] && is_replica; then
        fail "the disk of $data is full"
    fi
    promote "$@"
}

# From here on the server may accept writes. The exit status 9 tells hafen so.
fail_as_primary_from_now_on() { trap '[ $? = 0 ] || exit 9' EXIT; }

health() {
    if is_shutting_down; then return; fi
    # A supervisor runs this only before a stop. It outlives an upgrade, so a new command would not reach each one.
    if [ -n "${SUPERVISOR-}" ]; then
        if must_prepare_shutdown; then prepare_shutdown_or_kill; fi
        [ ! -e "$run_files.write-fault" ] || return
        ! has_data || is_ready
        return
    fi
    if has_data; then
        is_ready
        record_settings
    fi
    local fault=''
    if $promoted; then fault=$(find_write_fault); fi
    if [ -z "$fault" ]; then
        rm -f "$run_files.write-fault"
        return
    fi
    echo "write-fault $fault" >"$run_files.write-fault"
    # Without a successor, a restart would only take the database from its readers too.
    if has_successor; then fail "the primary cannot write: $fault"; fi
}

# Prints only what another node would cure. A lock of a backup is no such thing, nor is a refused login.
find_write_fault() {
    local status=0
    if ! has_data; then
        echo "$data is missing"
    elif is_replica; then
        echo "it is read-only"
    else
        timeout 3 "$launcher" run write_locally &>/dev/null || status=$?
        if [ $status = 124 ] && [ -z "$(log_files -newermt "$MAX_STALL_SECONDS seconds ago")" ]; then
            echo "its disk has completed no write for $MAX_STALL_SECONDS s"
        fi
    fi
}

# What the processes in the input have read and written.
transferred_bytes() {
    local pid
    while read -r pid; do cat "/proc/$pid/io" 2>/dev/null || true; done |
        awk '/^([rw]char|read_bytes|write_bytes)/ { sum += $2 } END { printf "%.0f\n", sum }'
}

recovered_bytes() { recovering_pids | transferred_bytes; }

has_recovered_more_than() { is_ready || [ "$(recovered_bytes)" -gt "$1" ]; }

# hafen asks this before it gives up on a server that is not healthy.
recovery_advances() {
    if has_successor; then return 1; fi
    [ -n "$(recovering_pids)" ] && ! is_ready &&
        within $RECOVERY_SECONDS has_recovered_more_than $(($(recovered_bytes) + MIN_RECOVERY_MIB * 1024 * 1024))
}

# Usage: inspect [--has-successor]. Prints lines of the form KEY VALUE. hafen runs this each second, even during a
# maintenance.
inspect() {
    if [ "${1-}" = --has-successor ]; then : >"$run_files.has-successor"; else rm -f "$run_files.has-successor"; fi
    if [ -e "$run_files-events" ]; then
        mv "$run_files-events" "$run_files-events.read"
        cat "$run_files-events.read"
    fi
    [ ! -e "$run_files.write-fault" ] || cat "$run_files.write-fault"
    if has_data; then inspect_server; fi
}

# Usage: repair [--copy|--maintenance]
repair() {
    may_copy=false
    [ "${1-}" != --copy ] || may_copy=true
    has_data || return 0
    if [ "${1-}" = --maintenance ]; then keep_replicating; else repair_server; fi
}

# A supervisor of hafen 0.4 kills no server at once. The trap does, even if that supervisor loses its patience.
prepare_shutdown_or_kill() {
    trap 'kill -KILL "$(server_pid)"' EXIT
    prepare_shutdown || exit
    trap - EXIT
}

# Data that is missing may be on a volume that is not mounted.
print_has_data() {
    if has_data; then
        echo 1
    else
        fail_if_data_existed
        echo 0
    fi
}

copy_again() {
    ! $promoted || fail "this node was the primary when it stopped"
    record_cause 'an operator has run copy-again'
    set_data_aside
}

check_data_directory() {
    local running_in
    if running_in=$(readlink "/proc/$(main_pid)/cwd") &&
        [[ $running_in != / && $running_in != "$(realpath -m "$data")" ]]; then
        fail "the running server has its data in $running_in; set \`data\` to that"
    fi
    if mountpoint -q "$data" || [ -L "$data" ]; then
        fail "$data is a mount point or a link, and cannot be replaced by a new copy; set \`data\` to a directory in it"
    fi
    local directory
    for directory in "${data%/*}" "$data"; do
        [[ -w $directory || $(stat "$directory" 2>&1) = *'No such file'* ]] ||
            fail "the user $user cannot write to $directory; \`data\` and its parent must belong to that user, who must be able to reach them"
    done
}

remove_run_files() { rm -f "$run_files".*; }

# Root's part

# Brings the server into the role and to the settings of its files.
apply() {
    lock_role
    if $promoted; then
        as_user wait_for_database
        remember_data
    elif ! as_user is_supervised; then
        systemctl restart "$unit"
    fi
    reload_as_root
    become_user change_role "$@"
}

remember_data() {
    if [ ! -e "$data_marker" ] && as_user has_data; then touch "$data_marker" && sync "$data_marker" /var/lib; fi
}

# Whether only root can change where a path leads. namei also lists the directories in the target of each link.
is_path_of_root() {
    { namei --modes --owners "$1" 2>/dev/null || true; } |
        awk '$1 ~ /^d/ && ($2 != "root" || $1 ~ /^.....w|w.$/) { is_shared = 1 } END { exit is_shared || !NR }'
}

create_directories() {
    local directory
    for directory in "${run_files%/*}" "${data%/*}"; do
        if is_path_of_root "${directory%/*}/"; then
            [ -d "$directory" ] || install -d -o "$user" -g "$user" "$directory"
        else
            as_user mkdir -p "$directory"
        fi
    done
}

# The threads of the unit that have got SIGKILL, and wait for the kernel.
killed_threads() {
    local thread
    while read -r thread; do
        if [ "$(grep -scE '^State:.D|^ShdPnd:.*[13579bdf]..$' "/proc/$thread/status")" = 2 ]; then echo "$thread"; fi
    done <"/sys/fs/cgroup$(systemctl show --property ControlGroup --value "$unit")/cgroup.threads"
}

resists_kill() {
    local threads
    # Otherwise nothing would gain from the fencing that follows.
    has_successor || return
    threads=$(killed_threads)
    [ -n "$threads" ] && sleep $MAX_STALL_SECONDS && grep -qxFf <(killed_threads) <<<"$threads"
}

main() {
    case ${1-} in
    run) become_user "${@:2}" ;;
    supervise | serve | position | inspect | repair) become_user "$@" ;;
    maintain) exec sleep 60 ;;
    sync) become_user sync_replicas "${@:2}" ;;
    recovery-advances) become_user recovery_advances ;;
    in-sync) become_user in_sync ;;
    has-data) become_user print_has_data ;;
    resists-kill) resists_kill ;;
    apply) "$@" ;;
    check)
        require_user
        prepare_check
        become_user check
        ;;
    health)
        [ $EUID != 0 ] || remember_data || true
        become_user health
        ;;
    prepare)
        create_directories
        become_user remove_run_files
        ;;
    rejoin | recover)
        create_directories
        become_user "$@"
        ;;
    copy-again)
        ! systemctl is-active -q "$unit" || fail "stop the replica first: hafen drain $node --reason copy"
        become_user copy_again
        ;;
    upgrade)
        [ "$user" = postgres ] || fail "only PostgreSQL needs this command"
        ! systemctl is-active -q "$unit" || fail "stop the database first, with \`hafen stop\`"
        create_directories
        become_user "$@"
        ;;
    *) fail "hafen runs this program; the manual describes copy-again, recover and upgrade" ;;
    esac
}
