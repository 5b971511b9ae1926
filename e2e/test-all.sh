#!/bin/bash
# `make test-all`: runs the long suites one after the other, and ends with a table.
#
# usage: test-all.sh [SUITE]...    the default is all of them; --list prints their names
#
# A suite that has passed with the same source files is not run again, so an interrupted run continues.
set -euo pipefail
cd "$(dirname "$0")/.."

# Each is a target of the Makefile with its arguments. The quick ones come first.
SUITES=(
    pack-test
    upgrade-test
    recipe-test
    distro-test
    watchdog-test
    mutants
    db-test
    chaos
    'sim SEEDS=100000'
    pair-test
    cut-over-test
    balancer-test
    guest-test
    vm-test
    ansible-test
    drbd-test
    storage-test
)
NAMES=("${SUITES[@]%% *}")

# These would select a part of a suite or another program, and that must not count as a pass.
unset MAKEFLAGS BAR BIN DB DEB FROM HAFEN KEEP MINUTES NODES ONLY PAIR ROUNDS SEED WATCHDOG

# Identifies the contents of all files that git does not ignore, committed or not.
source_tree() {
    local index=$PWD/target/test-all/index.$$
    GIT_INDEX_FILE=$index git add --all && GIT_INDEX_FILE=$index git write-tree && rm "$index"
}

run_suite() { # NAME ARGUMENT...
    local name=$1 started_at=$SECONDS result=passed
    echo "$name: running; its output is in $RESULTS/$name.log"
    echo interrupted >"$RESULTS/$name.result"
    make "$@" >"$RESULTS/$name.log" 2>&1 </dev/null || result=FAILED
    if [ "$(source_tree)" != "$TREE" ]; then
        echo "error: these files have changed during $name; run \`make test-all\` again" >&2
        git diff-tree -r --name-status "$TREE" "$(source_tree)" >&2
        exit 1
    fi
    echo "$result $(((SECONDS - started_at + 59) / 60))" >"$RESULTS/$name.result"
    [ $result = passed ] || tail -n 30 "$RESULTS/$name.log"
}

has_passed() { grep -qs '^passed ' "$RESULTS/$1.result"; }

print_table() {
    local name result minutes
    printf '\n%-15s %-12s %s\n' suite result minutes
    for name in "${NAMES[@]}"; do
        result='not run' minutes=
        [ ! -s "$RESULTS/$name.result" ] || read -r result minutes <"$RESULTS/$name.result"
        printf '%-15s %-12s %s\n' "$name" "$result" "${minutes:--}"
    done
    echo "The logs are in $RESULTS. Delete that directory to run everything again."
}

if [ "${1:-}" = --list ]; then
    printf '%s\n' "${NAMES[@]}"
    exit
fi
[ $# != 0 ] || set -- "${NAMES[@]}"
for name in "$@"; do
    if [[ " ${NAMES[*]} " != *" $name "* ]]; then
        echo "error: there is no suite \`$name\`; choose from: ${NAMES[*]}" >&2
        exit 64
    fi
done

mkdir -p target/test-all
TREE=$(source_tree)
RESULTS=target/test-all/${TREE:0:12}
mkdir -p "$RESULTS"
trap print_table EXIT
trap 'exit 130' INT TERM

status=0
for suite in "${SUITES[@]}"; do
    read -ra arguments <<<"$suite"
    name=${arguments[0]}
    [[ " $* " == *" $name "* ]] || continue
    has_passed "$name" || run_suite "${arguments[@]}"
    has_passed "$name" || status=1
done
exit $status
