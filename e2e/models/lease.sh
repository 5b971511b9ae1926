#!/bin/bash
# Checks lease.pml with spin. Each configuration is searched completely, and must have no error. Then each rule is
# removed in turn, and spin must find a counterexample.
#
# usage: lease.sh                  all checks
#        lease.sh NAME=VALUE...    one search with these macros, and the steps of its counterexample
set -euo pipefail
MODEL=$(cd "$(dirname "$0")" && pwd)/lease.pml

# Each row has the macros of a configuration, the rules that it shows to be needed, and macros with which it must fail.
CONFIGURATIONS=(
    # Two suspicions, a restart and drifting clocks.
    'ENTRIES=4 SUSPICIONS=2 RESTARTS=1 DRIFT=1 ;
        NOT_SUSPECT SAME_STATE FROM_START REPLAYED_SUSPECT GRANT_QUORUM FROM_SENDING INCARNATION OWN_JOIN REPORT_APPLIED
        NEW_REPORTS REPORT_QUORUM MARGIN SAME_SUSPICION EXPIRY_KNOWN RENUMBER ; EXPIRES RETURNS'
    # A longer lease, whose grants may be of different ages.
    'ENTRIES=3 LEASE=2 LATE_GRANTS=1 ELECTIONS=1 ; ;'
    # Five voters, so that a quorum can leave out another node than the holder.
    'ENTRIES=3 NODES=5 VOTERS=31 ; ;'
    # Any two changes of three voters, and of a single one.
    'ENTRIES=6 CHANGES=2 CLEARING=0 ; KNOWS_VOTERS JOINT FROM_CHANGE ONE_VOTER CHANGE_APPLIED ; EXPIRES'
    'ENTRIES=6 CHANGES=2 CLEARING=0 VOTERS=2 ; OWN_SUSPICION ;'
    # A voter restarts or is replaced during two changes.
    'ENTRIES=6 CHANGES=2 CLEARING=0 CHANGING=5 RESTARTS=1 RESTARTING=4 ; REPLAYED_CHANGE ADMITTED ;'
    # The upgrade is finished at any moment. In the first row, the holder has no vote.
    'ENTRIES=4 UPGRADE=1 ELECTIONS=1 NODES=4 VOTERS=14 ; FINISHED NEW_VERSION FROM_TERM FROM_OWN_ACK ; EXPIRES'
    'ENTRIES=4 UPGRADE=1 RESTARTS=1 ; ;'
    'ENTRIES=5 UPGRADE=1 CHANGES=1 CLEARING=0 ; ;'
    # The lease is kept without a leader, but not before the upgrade is finished.
    'KEPT LEASE=2 ENTRIES=4 SUSPICIONS=0 CHANGES=2 ; ; UPGRADE=1'
)

search() { # OPTIMISATION MACRO...: leaves spin's output in the file `result`
    local macros=("${@:2}")
    spin "${macros[@]/#/-D}" -a lease.pml
    gcc "$1" -w -DSAFETY -DNOREDUCE -DMEMLIM=1024 -o pan pan.c
    # -b makes a search fail that is cut off at the depth of -m.
    ./pan -E -n -b -m10000 -w22 >result
}

fail() {
    cat result
    echo "error: $1" >&2
    exit 1
}

expect_no_error() { # MACRO...
    search -O1 "$@"
    if ! grep -q '^Full statespace' result || ! grep -q 'errors: 0$' result || grep -q 'not completed' result; then
        fail "the search has failed or is incomplete; run $0 $*"
    fi
    echo "$(awk '/states, stored/ { print $1 }' result) states: $*"
}

expect_counterexample() { # MACRO...
    # These searches end early, so the compiler would take longer to optimise than they take to run.
    search -O0 "$@"
    grep -q '^pan:1: assertion violated' result || fail "no counterexample with $*"
    echo "    a counterexample with ${*: -1}"
}

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
cp "$MODEL" .

if [ $# != 0 ]; then
    search -O1 "$@"
    [ ! -e lease.pml.trail ] || spin "${@/#/-D}" -t -p lease.pml
    cat result
    [ ! -e lease.pml.trail ]
    exit
fi

removed_rules=()
for row in "${CONFIGURATIONS[@]}"; do
    IFS=';' read -r macros rules failing_macros <<<"${row//$'\n'/ }"
    read -ra configuration <<<"$macros"
    expect_no_error "${configuration[@]}"
    for rule in $rules; do
        expect_counterexample "${configuration[@]}" "WITHOUT=$rule"
        removed_rules+=("$rule")
    done
    for macro in $failing_macros; do expect_counterexample "${configuration[@]}" "$macro"; done
done

rules_of_model=$(grep -oP '(uses|requires)\(\K[A-Z_]+' lease.pml | sort -u)
if ! diff <(echo "$rules_of_model") <(printf '%s\n' "${removed_rules[@]}" | sort); then
    echo "error: each rule of the model must be in one row of CONFIGURATIONS" >&2
    exit 1
fi
