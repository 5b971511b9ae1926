#!/bin/bash
# `make test-all`: runs the long suites one after the other, and ends with a table.
#
# usage: test-all.sh [--short] [SUITE]...    the default is all of them; --list prints their names
#        test-all.sh --changed COMMIT        the short forms of those that test a file which differs from COMMIT
#
# A suite that has passed with the same source files is not run again, so an interrupted run continues.
set -euo pipefail
cd "$(dirname "$0")/.."

# The quick ones come first. Each row has a target of the Makefile with its arguments, the arguments of its short form,
# and a regular expression for the paths that it tests.
SUITES=(
    'pack-test ; ; src/source/|src/daemon/deploy/sync'
    'upgrade-test ; PREVIOUS_RELEASE=cf31b3a ; src/(state|log|net|heartbeat)/|src/daemon/membership/|previous_release'
    'recipe-test ; ONLY=redis ; manifests/|src/cli/author/new/|services/recipes'
    'distro-test ; ONLY=services::recipes::redis ; src/manifest/agents|e2e/distro|hafen.spec|lifecycle/rpm|services/containers'
    'watchdog-test ; CASES=frozen ; watchdog|e2e/vm/(image|power)|src/reconcile/fencing/'
    'long-test ; ; src/(console|guest|log|manifest|whatif|files|sim|agent)/|schemas/|e2e/(models|harness/chaos)/|/(console|guests|addresses)'
    'mutants ; ; src/sim/|src/model/planted'
    'db-test ; ONLY=faults::random_postgresql_with_three_nodes MINUTES=2 ; src/daemon/databases/|src/reconcile/replication/|e2e/.*/databases/|docs/databases'
    'db-agent-test ; DB=redis ROUNDS=1 ; src/agent/ocf|services/databases/'
    'db-vm-test ; DB=postgresql ROUNDS=1 ; src/daemon/databases/|e2e/vm/databases'
    'chaos ; MINUTES=3 ; src/(state|plan|reconcile|log|agent|heartbeat|net|operator|daemon)/|e2e/harness/|Cargo.lock|chaos'
    'sim SEEDS=100000 ; SEEDS=10000 FROM=1 ; src/(model|state|plan|reconcile|files|guest|heartbeat|sim)/'
    'crossing PAIRS=all ; PAIRS=3000 SEED=2 ; src/(model|state|plan|reconcile|sim|operator)/'
    'pair-test ; ONLY=data:: ; /pair'
    'cut-over-test ; ; pacemaker|cut.over'
    'balancer-test ; ONLY=planned::changes_with_two_backends ; balanc|/gates|docs/routes'
    'guest-test ; ONLY=faults::lost_answers ; src/guest/|/guests?/'
    'vm-test ; ; dist/[^/]*$|dist/debian/|src/agent/systemd/|e2e/vm/(systemd|lib)'
    'ansible-test ; ; ansible'
    'drbd-test ; ROUNDS=1 CASES=install,moves,power_cuts ; src/guest/|drbd'
    'storage-test ; ROUNDS=1 ONLY=drbd CASES=image,install,moves,mended_disk,power_cuts ; volume|mounts|storage'
)
NAMES=("${SUITES[@]%% *}")

# These would select a part of a suite or another program, and that must not count as a pass.
unset MAKEFLAGS BAR BIN CASE CASES DB DEB FROM HAFEN KEEP MINUTES NODES ONLY PAIR PAIRS ROUNDS SEED SEEDS WATCHDOG

# Of the pages of the manual, only those count that a test on a cluster reads.
is_source_file() { # PATH
    [[ $1 != *.md ]] || git grep -qE "\b${1##*/}(\"|$)" -- e2e/tests/cluster e2e/vm
}

# Identifies the contents of all source files that git does not ignore, committed or not.
source_tree() (
    export GIT_INDEX_FILE=$PWD/target/test-all/index.$$
    git add --all
    git ls-files '*.md' | while read -r page; do
        is_source_file "$page" || git rm -q --cached "$page"
    done
    git write-tree
    rm "$GIT_INDEX_FILE"
)

changed_suites() { # COMMIT
    local paths path suite
    if ! git rev-parse --quiet --verify "$1^{commit}" >/dev/null; then
        echo "error: there is no commit \`$1\`; name another one, as in \`make test-changed BASE=HEAD~1\`" >&2
        return 64
    fi
    paths=$(git diff --name-only --merge-base "$1" && git ls-files --others --exclude-standard) || return
    paths=$(while read -r path; do if is_source_file "$path"; then echo "$path"; fi; done <<<"$paths")
    for suite in "${SUITES[@]}"; do
        if grep -qE "${suite##* ; }" <<<"$paths"; then echo "${suite%% *}"; fi
    done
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
form=long
case ${1:-} in
--help) sed -n '2,/^set /s/^# \?//p' e2e/test-all.sh; exit ;;
--short) form=short; shift ;;
--changed)
    form=short
    changed=$(changed_suites "${2:?--changed needs a commit}")
    if [ -z "$changed" ]; then
        echo "No long suite tests what has changed since $2."
        exit
    fi
    # shellcheck disable=SC2086 # This is a list of names.
    set -- $changed
    ;;
esac
[ $# != 0 ] || set -- "${NAMES[@]}"
for name in "$@"; do
    if [[ " ${NAMES[*]} " != *" $name "* ]]; then
        echo "error: there is no suite \`$name\`; choose from: ${NAMES[*]}" >&2
        exit 64
    fi
done

mkdir -p target/test-all
TREE=$(source_tree)
RESULTS=target/test-all/${TREE:0:12}-$form
mkdir -p "$RESULTS"
trap print_table EXIT
trap 'exit 130' INT TERM

status=0
for suite in "${SUITES[@]}"; do
    IFS=';' read -r long_form short_arguments _ <<<"$suite"
    name=${suite%% *}
    if [ $form = long ]; then read -ra arguments <<<"$long_form"; else read -ra arguments <<<"$name $short_arguments"; fi
    [[ " $* " == *" $name "* ]] || continue
    has_passed "$name" || run_suite "${arguments[@]}"
    has_passed "$name" || status=1
done
exit $status
