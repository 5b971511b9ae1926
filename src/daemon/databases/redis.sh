# shellcheck shell=bash
# Redis with replicas. It starts as a replica of nobody, and changes its role without a restart, which would reset its
# position.
user=redis
not_installed="Redis is not installed; it needs the package redis-server"
# Files that record the history of this node. They are outside of the data, so that they survive its loss.
markers=/var/lib/${etc##*/}

call() { [[ $(redis-cli -p "$port" "$@") = OK* ]] || fail "Redis has refused: $*"; }
info_of() { timeout 2 redis-cli -h "$1" -p "$port" info | tr -d '\r' | sed -n "s/^$2://p"; }
info() { info_of 127.0.0.1 "$1"; }
is_primary() { [ "$(info_of "$1" role)" = master ]; }
answers() { [ -n "$(info loading)" ]; }
has_loaded() { [ "$(info loading)" = 0 ]; }
settings_digest() { cat /etc/redis/redis.conf "$etc/settings.conf" | sha256sum; }
data_files() { printf '%s\n' "$data"/appendonly* "$data"/*.rdb; }

keep_copy() {
    local aside file
    [ -n "$(data_files)" ] || return 0
    aside=$(mktemp -d "$data/before-$(date +%Y%m%dT%H%M%S).XXX")
    # A file of another user cannot be linked.
    data_files | while read -r file; do cp -al "$file" "$aside" 2>/dev/null || cp -a "$file" "$aside"; done
    sync "$aside" "$data"
}

# Runs before each start.
prepare() {
    cd "$data"
    if [ -z "$(data_files)" ] && [ -e "$markers/has-run" ]; then touch "$markers/lost-data"; fi
    record_start
    # With `appendonly`, Redis ignores the snapshot of an earlier setup, and overwrites it. But it reads one that it
    # finds in the place of the append-only file.
    if [ -e dump.rdb ] && [ ! -e appendonlydir ] && [ ! -e appendonly.aof ]; then
        cp -p --remove-destination dump.rdb converting.tmp
        sync converting.tmp
        mv converting.tmp appendonly.aof
    fi
}

record_start() {
    (umask 077 && settings_digest >"$markers/settings")
    touch "$markers/has-run"
    sync "$markers"
}

have_replicas_caught_up() { ! info 'slave[0-9][0-9]*' | grep -v "offset=$(info master_repl_offset)," >/dev/null; }

compare_settings() {
    # A recipe of hafen 0.3 has started this server.
    [ -e "$markers/settings" ] || record_start
    [ "$(settings_digest)" = "$(<"$markers/settings")" ] || echo changed
}

change_role() {
    wait_until has_loaded
    if $promoted; then
        # The replicas would copy the empty database over their own.
        [ ! -e "$markers/lost-data" ] || fail "this node has lost its data. To start empty, delete $markers/lost-data"
        touch "$markers/was-primary"
        sync "$markers"
        (call replicaof no one) || exit 9
    else
        stop_writes
    fi
}

stop_writes() {
    local role
    role=$(info role)
    [ "$role" != slave ] || return 0
    call client pause 5000 write
    within 2 have_replicas_caught_up || true
    call replicaof 127.0.0.1 0
    call client unpause
}

has_position() { [ "$(info master_repl_offset)" -gt 1 ]; }

position() {
    [ ! -e "$markers/lost-data" ] || fail "this node has lost its data"
    [ ! -e "$markers/was-primary" ] || has_position || fail "this primary has lost its position in a restart"
    info master_repl_offset
}

# Redis writes its files at each start, so only keys count. An empty database loads at once.
print_has_data() {
    local keys
    wait_until answers
    if within 5 has_loaded; then keys=$(info 'db[0-9]*'); else keys=many; fi
    [[ -n $keys || ! -e $markers/lost-data ]] || fail "this node has lost its data"
    if [ -n "$keys" ]; then echo 1; else echo 0; fi
}

is_continued_by() {
    local id
    id=$(info master_replid)
    [ "$id" = "$(info_of "$1" master_replid)" ] ||
        { [ "$id" = "$(info_of "$1" master_replid2)" ] &&
            [ "$(info master_repl_offset)" -lt "$(info_of "$1" second_repl_offset)" ]; }
}

# Replication uses the nodes' own addresses, because the floating address goes down first in a planned move.
follow_primary() {
    primary=$(info master_host)
    if is_primary_address "$primary" && is_primary "$primary"; then return; fi
    primary=$(find_primary is_primary) || fail "no primary answers"
    if { [ -e "$markers/was-primary" ] || has_position; } && ! is_continued_by "$primary"; then keep_copy; fi
    [ "$(info role)" = slave ] || fail "this server is a primary"
    call replicaof "$primary" "$port"
    rm -f "$markers/was-primary"
}

has_reached() { [ "$(info master_link_status)" = up ] && [ "$(info slave_repl_offset)" -ge "$1" ]; }

# Succeeds if this replica gets within a second what the primary has now, and would still have it after a restart.
in_sync() {
    local primary offset
    follow_primary
    offset=$(info_of "$primary" master_repl_offset)
    within 1 has_reached "$offset" || fail "the replica is behind the primary"
    # After a full copy, the append-only file is incomplete until Redis has rewritten it.
    [ "$(info 'aof_rewrite_\(in_progress\|scheduled\)' | uniq)" = 0 ] ||
        fail "the replica is rewriting its append-only file"
    rm -f "$markers/lost-data"
}

# Prints what this replica lacks, a second later, of what the primary has now.
inspect() {
    local offset
    [ "$(info master_link_status)" = up ] || return 0
    offset=$(info_of "$(info master_host)" master_repl_offset)
    [[ $offset =~ ^[0-9]+$ ]]
    if within 1 has_reached "$offset"; then echo 'lag 0'; else echo "lag $((offset - $(info slave_repl_offset)))"; fi
}

# Unlike PING, INFO also works while Redis loads its data. With another file, every replica would accept writes.
health() {
    local file
    [[ $(redis-cli -p "$port" ping 2>&1) != *'max number of clients'* ]] || return 0
    file=$(info config_file)
    [ "$file" -ef /etc/redis/redis.conf ] || fail "Redis uses ${file:-an unknown file} instead of /etc/redis/redis.conf"
}

# This node may have writes that the primary never got, and Redis would overwrite them.
rejoin() {
    [ -n "$(data_files)" ] || return 0
    keep_copy
    data_files | xargs -d '\n' rm -r
    rm -f "$markers/was-primary"
}

# Redis has no option to check a file. It ends at the first wrong line, so this adds one at the end.
check_syntax() {
    local output
    output=$(redis-server "$etc/settings.conf" --end-of-settings 1 2>&1) || true
    [[ $output = *end-of-settings* ]] || fail "$(tail -3 <<<"$output")"
}

check() {
    command -v redis-cli >/dev/null || fail "$not_installed"
    refuse_setting '(dir|port|dbfilename|appendfilename|appenddirname|replicaof|slaveof)\s' 'hafen sets this itself'
    refuse_setting 'bind(\s+(127[0-9.]*|-?::1))+\s*$' 'the replicas could not connect'
    refuse_setting 'aclfile' "it would replace the password; use \`user\` lines"
    refuse_setting 'rename-command\s+(client|info|replicaof|psync|replconf)' 'hafen needs this command'
    check_syntax
    [ ! -e "$markers/has-run" ] || return 0
    local file
    for file in "$data"/*.rdb "$data"/*.aof; do
        [[ ${file##*/} =~ ^(dump|appendonly|temp-.*)\. ]] ||
            fail "Redis would not read $file; rename it to dump.rdb or appendonly.aof"
    done
}

# Root's part

apply() {
    local comparison
    comparison=$(as_user compare_settings)
    [ "$comparison" != changed ] || systemctl restart "$unit"
    become_user change_role
}

main() {
    if [ $EUID = 0 ]; then
        REDISCLI_AUTH=$(<"$etc/password")
        export REDISCLI_AUTH
        # The directory comes last, because root stays out of it once it belongs to the user.
        if [ "${1-}" != check ] && [ -O "$markers" ]; then chown -h "$user:" "$markers"/* "$markers"; fi
    fi
    case ${1-} in
    run) become_user "${@:2}" ;;
    check)
        require_user
        become_user check
        ;;
    prepare | health | position | rejoin | inspect) become_user "$1" ;;
    in-sync) become_user in_sync ;;
    has-data) become_user print_has_data ;;
    apply) apply ;;
    *) fail "hafen runs this program" ;;
    esac
}

main "$@"
