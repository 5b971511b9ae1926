# shellcheck shell=bash
# Steps that end the test if they fail. Needs lib.sh.

fail() { say "FAILED: $*" >&2; exit 1; }

# on I COMMANDS: like vm_sh, but fails if they do.
on() {
    local said
    said=$(vm_sh "$1" "(set -e; $2) </dev/null; echo \"exit \$?\"")
    [[ $said = *"exit 0" ]] || fail "on n$1: $2"$'\n'"$said"
    printf %s "${said%exit 0}"
}

# on_each "I J" COMMANDS: at the same time.
on_each() {
    local i jobs=()
    for i in $1; do on "$i" "$2" >/dev/null & jobs+=($!); done
    for i in "${jobs[@]}"; do wait "$i"; done
}

wait_for() { # WHAT COMMAND...
    local deadline=$((SECONDS + VM_TIMEOUT))
    until ("${@:2}") >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "not within $VM_TIMEOUT s: $1"
        sleep 3
    done
}
