# shellcheck shell=bash
# The checks before a push, and of a reload. This is the last part of the program.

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
