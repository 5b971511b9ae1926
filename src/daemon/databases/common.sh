# shellcheck shell=bash
# What the programs of all databases share. The launcher of a service sets these variables, and then reads its program:
#
#   unit, etc, data, port   the systemd unit, the directories of the config files and of the data, and the TCP port
#   node, other_nodes       the name of this node, and those of the other eligible ones
#   peers                   the addresses of those, with all first addresses in front
#   promoted, synchronous   true or false
#
# Launchers of earlier releases stay deployed, so a new variable needs a default.
#
# The database's `user` controls its files and every answer of its server, so root touches neither. Root runs only
# `main` and the functions under "Root's part", which leave all else to `as_user` and `become_user`.
set -euo pipefail
shopt -s inherit_errexit nullglob
export LC_ALL=C.UTF-8 PATH=/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/bin
launcher=$(realpath "$0")
cd /
# A trap sees the local variables of the function that ends the program, so a path that it deletes must be read-only.
readonly data

fail() {
    echo "$1" >&2
    exit 1
}

# Usage: become_user COMMAND... The command may be a function of this program. Unlike runuser, this logs nothing, which
# matters for commands that run each second.
become_user() {
    [ $EUID != 0 ] || HOME=/ exec setpriv --reuid="$user" --regid="$user" --init-groups "$launcher" run "$@"
    "$@"
    exit
}

as_user() { (become_user "$@"); }

# The user comes with the database's packages. `not_installed` is the message for that case.
require_user() { [ $EUID != 0 ] || id "$user" &>/dev/null || fail "$not_installed"; }

# Usage: refuse_setting PATTERN REASON. The pattern matches the beginning of a line of the user's settings.
refuse_setting() {
    local line
    if line=$(grep -m1 -iE "^\s*(loose.)?($1)" "$etc/settings.conf"); then
        fail "remove \`${line%%#*}\` from your settings: $2"
    fi
}

# Usage: find_peer TEST. Prints the first address for which `TEST ADDRESS` succeeds. A dead peer delays no other.
find_peer() {
    local address found
    read -r found < <(
        exec 2>/dev/null
        for address in $peers; do
            { "$1" "$address" >/dev/null && echo "$address"; } &
            sleep 0.05
        done
    ) && echo "$found"
}

# The daemon writes the addresses of the primary that the log names. Another server that answers as a primary may have
# lost that role, and a replica that followed it would let it acknowledge commits.
named_primary() { cat "/run/hafen-databases/${etc##*/}.primary" 2>/dev/null || true; }

primary_addresses() {
    local addresses
    addresses=$(named_primary)
    if [ "$addresses" = any ]; then echo "$peers"; else echo "$addresses"; fi
}

is_primary_address() { [[ -n $1 && " $(primary_addresses) " = *" $1 "* ]]; }

# Usage: find_primary TEST. Like `find_peer`.
find_primary() { peers=$(primary_addresses) find_peer "$1"; }

# Usage: within SECONDS COMMAND...
within() {
    local deadline=$((${EPOCHREALTIME/./} + $1 * 1000000))
    until "${@:2}"; do
        [ "${EPOCHREALTIME/./}" -lt "$deadline" ] || return 1
        sleep 0.05
    done
}

wait_until() {
    until within 1 "$@"; do
        systemctl is-active -q "$unit" || fail "$unit has stopped"
    done
}
