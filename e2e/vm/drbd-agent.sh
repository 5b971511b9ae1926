#!/bin/bash
# DRBD's own agent in a pair of virtual machines, with hafen's `fence-peer` handler (part of `make drbd-test`).
#
# Each case writes a number to the disk. After it, the primary must have the last number that DRBD has acknowledged.
# usage: drbd-agent.sh [CASE]...    HAFEN=program (target/release/hafen)   KEEP=1 leaves the machines running
set -euo pipefail
cd "$(dirname "$0")"
export VM_KIND=
# shellcheck source=e2e/vm/lib.sh
. ./lib.sh
# shellcheck source=e2e/vm/steps.sh
. ./steps.sh
[ $# -gt 0 ] || set -- install power_cut cut_link cut_replication outdated resync
VM_TIMEOUT=300

finish() {
    local code=$? i
    kill "$POWER"
    [ $code = 0 ] || for i in 1 2; do VM_TIMEOUT=30 vm_sh $i 'hafen status; tail -n 30 /var/log/hafen.log; dmesg | tail -n 20' || true; done
    [ -n "${KEEP:-}" ] || vm_down
}

is_primary() { on "$1" 'grep -q ro:Primary/ /proc/drbd'; }
is_behind() { on $ACTIVE "hafen status | grep -q 'drbd.* n$OTHER .*not in sync'"; }

# Waits until both replicas are in sync, and sets ACTIVE and OTHER.
settle() {
    wait_for "all is well" on 1 'grep -q "Primary.*UpToDate/UpToDate" /proc/drbd; hafen wait --for healthy --timeout 10s'
    if (is_primary 1) 2>/dev/null; then ACTIVE=1 OTHER=2; else ACTIVE=2 OTHER=1; fi
    # A daemon breaks no tie in its first ten seconds.
    sleep 10
}

# Returns when DRBD has acknowledged the write.
write() {
    WRITTEN=$SECONDS
    on $ACTIVE "echo $WRITTEN | dd of=/dev/drbd0 bs=4k conv=sync oflag=direct,dsync status=none"
}

check_write() { on "$1" "dd if=/dev/drbd0 bs=4k count=1 iflag=direct status=none | head -n 1 | grep -qx $WRITTEN"; }

# replication add|del: cuts or mends only DRBD's link. A reboot of the primary mends it too.
replication() { on $ACTIVE "for port in sport dport; do ip rule $1 ipproto 6 \$port 7788 blackhole; done"; }

write_without_replica() {
    replication add
    write
    is_behind
}

# The primary loses power while its replica lacks writes. The replica's node fences it, and must wait for its return.
lose_primary_with_newest_data() {
    vm_off $ACTIVE
    FENCED=n$ACTIVE
    wait_for "n$ACTIVE is the primary again" is_primary $ACTIVE
}

case_install() {
    local i
    vm_payload "${HAFEN:-../../target/release/hafen}" drbd-agent/{at-boot,db.res}
    for i in 1 2; do vm_start $i '' fresh; done
    for i in 1 2; do vm_wait $i; wait_for "n$i has DRBD" on $i 'test -e /proc/drbd'; done
    on_each "1 2" 'drbdadm create-md --force db; drbdadm up db; drbdadm wait-connect db'
    on 1 'drbdadm new-current-uuid --clear-bitmap db/0'
    on_each "1 2" 'drbdadm down db'
    join_pair
    push_from 1 drbd-agent/manifests "Add a disk"
    for i in 1 2; do wait_for "n$i is trusted" on 1 "hafen fence trust n$i --reason 'the test switches it'"; done
    settle
    write
    on_each "1 2" sync
}

case_power_cut() {
    write
    vm_off $ACTIVE
    FENCED=n$ACTIVE
    wait_for "n$OTHER takes over" is_primary $OTHER
    check_write $OTHER
    ACTIVE=$OTHER
    write
}

case_cut_link() {
    vm_isolate on
    write
    FENCED=n$OTHER
    grep -qx "$FENCED" "$RUN/fenced" || fail "a write was acknowledged before the tie was broken"
    vm_isolate off
}

case_cut_replication() {
    write_without_replica
    replication del
}

case_outdated() {
    write_without_replica
    lose_primary_with_newest_data
}

case_resync() {
    write_without_replica
    on $ACTIVE 'dd if=/dev/urandom of=/dev/drbd0 bs=1M seek=1 count=32 oflag=direct status=none'
    on_each "1 2" 'drbdadm disk-options --resync-rate=250K db'
    replication del
    wait_for "the resync begins" on $ACTIVE 'grep -q SyncSource /proc/drbd'
    lose_primary_with_newest_data
    on $OTHER 'drbdadm adjust db'
}

if [ "$1" = install ]; then vm_down; ./image.sh; vm_net; fi
ip netns exec "$NS" socat -t60 "TCP-LISTEN:2324,bind=$NET.254,fork,reuseaddr" EXEC:./power.sh &
POWER=$!
trap finish EXIT
trap 'exit 130' INT TERM
[ "$1" = install ] || settle
for case in "$@"; do
    began=$SECONDS FENCED=
    : >"$RUN/fenced"
    "case_$case"
    expected=$ACTIVE
    settle
    [ $ACTIVE = "$expected" ] || fail "$case: n$ACTIVE is the primary"
    check_write $ACTIVE
    [ "$(sort -u "$RUN/fenced")" = "$FENCED" ] || fail "$case: fenced: $(cat "$RUN/fenced"); expected: ${FENCED:-none}"
    say "$case: passed in $((SECONDS - began)) s, n$ACTIVE is the primary"
done
say "all passed in $SECONDS s"
