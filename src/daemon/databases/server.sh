# shellcheck shell=bash
# Supervises an SQL server, and manages its data directory. Every start of the unit is that of a replica.
#
# The program of the database sets `user`, `stop_signal`, `pid_file` and `run_files` (a prefix), and defines has_data,
# is_ready, is_replica, primary_answers, runs_on, create_data, copy_data, exec_server, maintain, must_prepare_shutdown
# and, if that can succeed, prepare_shutdown. Root runs its prepare_check and reload_as_root.

MIN_FREE_MIB=32
# It says that this node has had the database, and outlasts a data volume that is lost or not mounted.
data_marker=/var/lib/${etc##*/}.has-data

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
    exec_server "$1"
}

# After a power loss, the log may name a primary that is still to start again.
wait_for_primary() { within 30 primary_answers 2>/dev/null || primary_answers; }

# New data is made in another directory, so that an interrupted attempt never counts as a database.
get_data() {
    rm -rf "$data.incomplete"
    if [ -e "$run_files.create" ]; then
        create_data "$data.incomplete"
    elif primary_answers 2>"$run_files.error"; then
        copy_data "$data.incomplete"
    else
        cmp -s "$run_files.error" "$run_files.logged" || echo "waiting for a primary to copy: $(<"$run_files.error")"
        mv "$run_files.error" "$run_files.logged"
        sleep 0.5
        return
    fi
    use_new_data
}

use_new_data() {
    mv -T "$data.incomplete" "$data"
    touch "$data.created"
    sync "$data.created" "${data%/*}"
    rm -rf "$run_files.create" "$run_files.keep-data" "$data.outdated"
}

# For data that may hold acknowledged writes which the primary lacks. hafen never deletes it.
set_data_aside() {
    local directory
    directory=$data.before-$(date +%Y%m%dT%H%M%S)
    mv -T "$data" "$directory"
    sync "${data%/*}"
    echo "the previous data is kept in $directory"
}

# For all other data. It is deleted when the new copy is complete.
outdate_data() {
    rm -rf "$data.outdated"
    mv -T "$data" "$data.outdated"
    sync "${data%/*}"
}

# Usage: replace_running_replica TEST. The replica runs until the copy is complete, and stays unless TEST then succeeds.
replace_running_replica() {
    echo "this replica cannot catch up, so it copies the database again"
    trap 'rm -rf "$data.incomplete"; sleep 30' EXIT
    rm -rf "$data.incomplete"
    copy_data "$data.incomplete"
    lock_role
    if is_replica && "$@"; then
        trap - EXIT
        signal_supervisor ALRM "$SUPERVISOR"
    fi
    unlock_role
}

# Keeps `maintain` from changing a replica that is being promoted.
lock_role() {
    exec 9<"$etc"
    flock 9
}
unlock_role() { exec 9<&-; }

server_pid() { head -1 "$pid_file" 2>/dev/null; }
has_ended() { [ ! -e "/proc/$1" ]; }

signal_supervisor() {
    local previous_server
    previous_server=$(server_pid)
    if ! must_prepare_shutdown || prepare_shutdown; then
        kill -s "$1" "$2"
    else
        # The supervisor must neither ask the server to shut down, nor take its end for a failure.
        kill -STOP "$2"
        kill -KILL "$previous_server" || true
        kill -s "$1" "$2"
        kill -CONT "$2"
    fi
    wait_until has_ended "$previous_server"
    wait_until is_ready
}

main_pid() { systemctl show --property MainPID --value "$unit"; }

# False for a stopped unit, and for a server that a recipe of hafen 0.3 has started.
is_supervised() { grep -qzx supervise "/proc/$(main_pid)/cmdline" 2>/dev/null; }

# Usage: restart_server replica|primary
restart_server() {
    is_supervised || fail "the server needs a restart, but $unit does not run \`$launcher supervise\`"
    if [ "$1" = primary ]; then
        signal_supervisor USR2 "$(main_pid)"
    else
        signal_supervisor USR1 "$(main_pid)"
    fi
}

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
    # A supervisor runs this only before a stop. It outlives an upgrade, so a new command would not reach each one.
    if [ -n "${SUPERVISOR-}" ] && must_prepare_shutdown; then prepare_shutdown_or_kill; fi
    has_data || return 0
    is_ready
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

main() {
    case ${1-} in
    run) become_user "${@:2}" ;;
    supervise | serve | maintain | position) become_user "$@" ;;
    sync) become_user sync_replicas "${@:2}" ;;
    in-sync) become_user in_sync ;;
    has-data) become_user print_has_data ;;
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
    *) fail "hafen runs this program; the manual describes copy-again and recover" ;;
    esac
}
