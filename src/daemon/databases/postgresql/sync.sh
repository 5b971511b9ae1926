# shellcheck shell=bash
# Decides for which replicas the commits of a primary wait, and measures them.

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
    echo "$INCLUDE_PRIMARY_SETTING"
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
        grep -qs "= 'ANY " "$run_files.sync.conf" || touch "$run_files.unconfirmed"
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
