#!/bin/bash
# A guest on DRBD (`make drbd-test`). Its two hosts are virtual machines with LVM, DRBD and libvirt; the witness is a daemon
# of this machine. With PAIR=1 there is no witness, and the hosts are a pair.
#
# The guest (e2e/harness/guests/writer.s) numbers its writes, checks each block, and tells this machine of every write that was
# acknowledged and of the last write that it finds when it boots. After each case both copies must be equal.
# usage: drbd.sh [CASE]...    ROUNDS=10   HAFEN=program (target/release/hafen)   PAIR=1   KEEP=1 leaves the machines running
set -euo pipefail
cd "$(dirname "$0")"
export VM_DIR=${VM_DIR:-/var/tmp/hafen-drbd} VM_NS=${VM_NS:-hafen-drbd} VM_KIND=
export VM_PACKAGES=lvm2,libvirt-daemon-system,libvirt-clients,libxml2-utils,qemu-system-x86,qemu-utils,resource-agents
# shellcheck source=e2e/vm/lib.sh
. ./lib.sh
# shellcheck source=e2e/vm/steps.sh
. ./steps.sh
[ $# -gt 0 ] || set -- install moves grow cut_links power_cuts behind destroy existing_image
VM_TIMEOUT=300 ROUNDS=${ROUNDS:-10} SAID=$RUN/said HELPERS=()
export HAFEN_AGE_KEY=$RUN/witness.key

# In a pair, the commands go to the host SURVIVOR, which the current case leaves running.
SURVIVOR=1
hafen() (
    if [ -n "${PAIR:-}" ]; then on $SURVIVOR "hafen ${*@Q}" && echo; else HAFEN_DATA_DIR=$RUN/witness "$RUN/hafen" "$@"; fi
)
beside() { ip netns exec "$NS" "$@" </dev/null & HELPERS+=($!); }

finish() {
    local code=$? i
    [ $code = 0 ] || { hafen events -n 40 || true; hafen status || true; }
    [ $code = 0 ] || for i in 1 2; do VM_TIMEOUT=20 vm_sh $i 'tail -n 15 /var/log/hafen.log; dmesg | tail -n 20' || true; done
    [ ${#HELPERS[@]} = 0 ] || kill "${HELPERS[@]}"
    [ -n "${KEEP:-}" ] || vm_down
}

witness() {
    [ -z "${PAIR:-}" ] || return 0
    # A /srv of its own, in a mount namespace that `unshare` has made: fence_lab looks for its switch there.
    # shellcheck disable=SC2016 # for the inner shell
    beside unshare --mount --propagation private bash -c 'mount -t tmpfs srv /srv && mkdir /srv/shared &&
        ln -s "$1/pdu.sock" /srv/shared/pdu-a.sock && HAFEN_FENCE_DIRS=$2 HAFEN_DATA_DIR=$1/witness exec "$1/hafen" agent' \
        _ "$RUN" "$PWD/../harness/lab" >>"$RUN/witness.log" 2>&1
}

push() { # MESSAGE
    if [ -n "${PAIR:-}" ]; then push_from $SURVIVOR "$RUN/m" "$1"; return; fi
    git -C "$RUN/m" add -A
    git -C "$RUN/m" -c user.name=admin -c user.email=admin@example.net commit -qm "$1"
    git -C "$RUN/m" push -q -o allow-removals "$RUN/witness/repo.git" main 2>"$RUN/pushed" || fail "$(cat "$RUN/pushed")"
}

last() { awk -v RS='\r\n' -v field="$1" '$1 == "W" && NF == 3 && length($3) == 8 { value = $field } END { print value }' "$SAID"; }
writes_after() { [ "$(last 3)" != "$1" ]; }
writes() { wait_for "the guest writes" writes_after "$(last 3)"; }

# Fails if the guest has found a bad block, or has booted without a write that was acknowledged. Numbers are 8 hex digits.
# A power cut can end a line in its middle, so the fields are counted from the end.
check_writes() {
    awk -v RS='\r\n' '/X / { print "a bad block: " $0; exit 1 }
         $1 == "W" && NF == 3 && length($3) == 8 { acked = $3 "" }
         NF >= 3 && $(NF - 2) ~ /B$/ && $NF "" < acked { print "it boots with write " $NF ", and " acked " was acknowledged"; exit 1 }' "$SAID" ||
        fail "writes are lost"
}

settle() {
    wait_for "all is well" hafen wait --for healthy --timeout 10s
    writes
    ACTIVE=$(hafen vm list | awk 'NF { print substr($3, 2) }') OTHER=$((3 - ACTIVE)) SURVIVOR=$ACTIVE
    check_writes
}

compare() {
    local i sums=()
    hafen vm stop shop 2>/dev/null
    for i in 1 2; do
        on $i '! drbdsetup show hafen-shop-root | grep allow-two-primaries' >/dev/null
        sums+=("$(on $i 'dd if=/dev/vg0/hafen-shop-root iflag=direct bs=1M count=8 status=none | sha256sum')")
    done
    [ "${sums[0]}" = "${sums[1]}" ] || fail "the copies differ"
    hafen vm start shop 2>/dev/null
    settle
}

join_witness() {
    local i
    hafen init --name n3 --addresses "$NET.254" --cluster vm >/dev/null 2>&1
    witness
    wait_for "the witness leads" hafen token
    for i in 1 2; do
        on $i "hafen join $(hafen token 2>/dev/null) --name n$i --addresses $NET.$i; touch /etc/joined; sync" >/dev/null
    done
    wait_for "all are online" eval '[ "$(hafen status | grep -c Online)" = 3 ]'
}

case_install() {
    local i
    rm -rf "$RUN/m" "$RUN/witness" "$RUN/witness.log"
    strip -o "$RUN/hafen" "${HAFEN:-../../target/release/hafen}"
    ../harness/guests/writer.sh "$RUN/writer.img"
    vm_payload "$RUN/hafen" "$RUN/writer.img" drbd/{at-boot,erp.res}
    for i in 1 2; do vm_start $i '' fresh; done
    for i in 1 2; do
        vm_wait $i
        wait_for "libvirt answers on n$i" on $i 'virsh capabilities'
    done
    if [ -n "${PAIR:-}" ]; then join_pair; else join_witness; fi
    git init -q -b main "$RUN/m"
    sed "s/SHA256/$(sha256sum <"$RUN/writer.img" | cut -c-64)/" drbd/cluster.yaml >"$RUN/m/cluster.yaml"
    if [ -n "${PAIR:-}" ]; then
        sed -i -e 's/ role: Agent,//' -e 's/^  hosts:/  pair: { delay: 30s }\n&/' "$RUN/m/cluster.yaml"
    else
        cp drbd/witness.yaml "$RUN/m"
    fi
    cp drbd/shop.* "$RUN/m"
    push "Add a guest"
    for i in 1 2; do wait_for "n$i is trusted" hafen fence trust n$i --reason "the test switches it"; done
    writes
    on_each "1 2" sync
}

case_moves() {
    local boot
    boot=$(last 2)
    for _ in $(seq "$ROUNDS"); do hafen move shop --to "n$OTHER" 2>/dev/null; settle; done
    [ "$(last 2)" = "$boot" ] || fail "a move has rebooted the guest"
}

case_grow() {
    sed -i 's/size: 8MiB/size: 16MiB/' "$RUN/m/shop.yaml"
    push "Grow the disk"
    # shellcheck disable=SC2016 # for the machine's shell
    wait_for "the guest has it" on "$ACTIVE" '[ $(virsh qemu-monitor-command shop query-block | grep -o "virtual-size.:[0-9]*" | cut -d: -f2) -ge $((16 << 20)) ]'
    # A host that dies between `lvextend` and `drbdadm resize` must find DRBD's metadata again.
    on "$OTHER" 'drbdsetup check-resize 7900; lvextend --size +4m vg0/hafen-shop-root; sync' >/dev/null
    vm_off "$OTHER"
    wait_for "the other copy is behind" is_behind "$OTHER"
    vm_lives "$OTHER" || vm_start "$OTHER" ''
}

is_behind() { hafen vm disk list | grep -q "n$1 is not in sync"; }

# Every second cut comes while both copies are primary. In a pair, the host of the guest fences the other.
case_cut_links() {
    local boot round
    boot=$(last 2)
    for round in $(seq "$ROUNDS"); do
        if ((round % 2 == 0)); then
            hafen move shop --to "n$OTHER" --no-wait 2>/dev/null
            on "$ACTIVE" 'until grep -q Primary/Primary /proc/drbd; do sleep 0.1; done'
        fi
        vm_isolate on
        wait_for "the other copy is behind" is_behind "$OTHER"
        writes
        vm_isolate off
        settle
        hafen cleanup shop 2>/dev/null
    done
    [ "$(last 2)" = "$boot" ] || fail "a cut link has rebooted the guest"
    [ -n "${PAIR:-}" ] || [ ! -s "$RUN/fenced" ] || fail "a cut link has fenced $(cat "$RUN/fenced")"
}

cut_power() {
    local was=$ACTIVE
    SURVIVOR=$OTHER
    vm_off "$ACTIVE"
    sleep 1
    writes
    settle
    [ "$ACTIVE" != "$was" ] || fail "the guest has not left n$was"
}

case_power_cuts() { for _ in $(seq "$ROUNDS"); do cut_power; done; }

# The host with the newer copy is lost too, and only the other one returns.
case_behind() {
    local was=$ACTIVE written
    vm_off "$OTHER"
    wait_for "the other copy is behind" is_behind "$OTHER"
    writes
    vm_off "$ACTIVE"
    sleep 1
    written=$(last 3)
    vm_lives "$OTHER" || vm_start "$OTHER" ''
    SURVIVOR=$OTHER
    wait_for "n$OTHER is back" eval "(hafen status || true) 2>&1 | grep -q 'n$OTHER .*Online\|n$OTHER waits'"
    vm_lives "$ACTIVE" || vm_start "$ACTIVE" ''
    wait_for "the guest writes" writes_after "$written"
    settle
    [ "$ACTIVE" = "$was" ] || fail "the guest has started from the copy that was behind"
}

case_destroy() {
    rm "$RUN/m/shop.yaml"
    push "Remove the guest"
    wait_for "it is stopped" hafen vm disk destroy shop-root --dry-run
    on_each "1 2" 'lvs vg0/hafen-shop-root'
    hafen vm disk destroy shop-root 2>/dev/null
    on_each "1 2" '! lvs vg0/hafen-shop-root'
}

# Another guest runs from a qcow2 file, on a file system on the admin's own DRBD resource. This case must follow `destroy`.
case_existing_image() {
    local destination
    on_each "1 2" 'cp /opt/hafen/erp.res /etc/drbd.d/; mkdir /srv/erp; lvcreate --yes --size 32m --name erp vg0
        drbdadm create-md --force erp; drbdadm up erp; drbdadm wait-connect erp'
    on 1 'drbdadm new-current-uuid --clear-bitmap erp/0; drbdadm primary erp; mkfs.ext4 -q -F /dev/drbd1; mount /dev/drbd1 /srv/erp
        qemu-img convert -f raw -O qcow2 /opt/hafen/writer.img /srv/erp/erp.qcow2; umount /srv/erp; drbdadm secondary erp' >/dev/null
    on_each "1 2" 'drbdadm down erp; sync'
    : >"$SAID"
    cp drbd/erp.yaml "$RUN/m"
    sed "s/>shop</>erp</; s/'block'/'file'/; s/'raw'/'qcow2'/; s,dev='/dev/hafen/shop-root',file='/srv/erp/erp.qcow2'," \
        drbd/shop.xml.j2 >"$RUN/m/erp.xml.j2"
    push "Add a guest with an existing image"
    settle
    destination=$OTHER
    hafen move erp --to "n$destination"
    settle
    [ "$ACTIVE" = "$destination" ] || fail "the guest has not moved to n$destination"
    on_each "1 2" sync
    cut_power
}

if [ "$1" = install ]; then vm_down; ./image.sh; vm_net; : >"$SAID"; fi
trap finish EXIT
trap 'exit 130' INT TERM
beside socat -t60 "TCP-LISTEN:2324,bind=$NET.254,fork,reuseaddr" EXEC:./power.sh
beside socat -t60 "UNIX-LISTEN:$RUN/pdu.sock,fork,unlink-early" EXEC:./power.sh
beside socat -u "UDP-RECV:2325,bind=$NET.254" "OPEN:$SAID,append"
[ "$1" = install ] || { witness; settle; }
for case in "$@"; do
    began=$SECONDS
    : >"$RUN/fenced"
    "case_$case"
    [[ $case = destroy || $case = existing_image ]] || { settle; compare; }
    say "$case: passed in $((SECONDS - began)) s; $(grep -c '^W' "$SAID") writes and $(grep -c 'B [0-9A-F]\{8\} [0-9A-F]\{8\}' "$SAID") boots so far"
done
say "all passed in $SECONDS s"
