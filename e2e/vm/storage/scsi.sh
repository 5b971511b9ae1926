#!/bin/bash
# `reserve: true` on iSCSI, in a pair that has only watchdogs: on a volume group with one path, and on a device with two.
# The third machine is the target (payload/scsi-boot). See lib.sh for the usage.
VM_KIND=i6300esb
# shellcheck source=e2e/vm/storage/lib.sh
. "$(dirname "$0")/lib.sh"
ONE_PATH=/dev/disk/by-path/ip-$NET.3:3261-iscsi-iqn.2000-01.example:one-lun-0 TWO_PATHS=/dev/mapper/mpatha

# Rewrites the last block, which holds no data. The first commands clear pending unit attentions.
can_write() {
    on "$1" "sg_turs -n 3 $2 >/dev/null 2>&1 || true; dd if=$2 of=/tmp/block bs=4k skip=32767 count=1 iflag=direct status=none
        dd if=/tmp/block of=$2 bs=4k seek=32767 oflag=direct status=none"
}

only_the_owner_can_write() {
    local path
    for path in $(on $ACTIVE 'ls /dev/disk/by-path/ip-*'); do
        can_write $ACTIVE "$path"
        if (can_write $OTHER "$path") 2>"$RUN/said"; then fail "n$OTHER can write to $path"; fi
        grep -q 'Invalid exchange' "$RUN/said" || fail "$(cat "$RUN/said")"
    done
}

case_install() {
    local i
    qemu-img create -q -f raw "$RUN/shared" 32M
    boot_pair payload/scsi-boot
    vm_start 3 '' fresh
    for i in 1 2; do wait_for "n$i has its disks" on $i 'test -e /run/booted'; done
    on 1 "vgcreate san $ONE_PATH; lvcreate --yes --name one --size 32m san; mkfs.ext4 -q /dev/san/one; vgchange -an san
        sg_persist --out --register-ignore --param-sark=a1 $ONE_PATH" >/dev/null
    join_slowly
    write_cluster 'pair: { disk: /dev/vdd, delay: 10s },
        watchdog: { selfStopAfter: 30s, stopBudget: 5s, timeout: 20s, leaseTtl: 80s }' watchdog
    doc Resource app "agent: 'ocf:heartbeat:Dummy', volumes: {
        one: { path: /srv/one, device: /dev/san/one, sharedGroup: san, reserve: true },
        two: { path: /srv/two, device: $TWO_PATHS, reserve: true } }" >"$MANIFESTS/app.yaml"
    push "Add a service"
    trust_fencing
    wait_for "the foreign key is reported" shows 'hafen disk adopt san-reservation'
    hafen disk adopt san-reservation >/dev/null
    hafen disk format app-two --timeout 5m >/dev/null
    settle /srv/one
    only_the_owner_can_write
}

case_move() { for _ in 1 2; do settle /srv/one; move app; only_the_owner_can_write; done; }

# The owner is paused together with its watchdog, and resumes after the takeover.
case_paused() {
    local count sums
    settle /srv/one
    on $ACTIVE 'rm -f /srv/*/numbers'
    in_background $ACTIVE '/opt/hafen/writer /srv/one/numbers'
    start_writer $ACTIVE /srv/two/numbers
    count=$(acknowledged $ACTIVE)
    # Without its daemon, nothing stops the writers when the machine resumes.
    on $ACTIVE 'pkill -STOP -x hafen'
    vm_monitor $ACTIVE stop
    swap_roles
    wait_for "n$ACTIVE takes over" is_mounted $ACTIVE /srv/one
    wait_for "n$ACTIVE takes over" is_mounted $ACTIVE /srv/two
    has_lines $ACTIVE /srv/two/numbers "$count"
    sums=$(on $ACTIVE 'cksum /srv/*/numbers')
    vm_monitor $OTHER cont
    wait_for "n$OTHER is reset" is_off $OTHER
    grep -aq 'nexus error' "$RUN/n$OTHER.console" || fail "n$OTHER has not tried to write"
    hafen stop app-one >/dev/null
    hafen stop app-two >/dev/null
    on $ACTIVE "e2fsck -fn /dev/san/one; e2fsck -fn $TWO_PATHS" >/dev/null
    hafen start app-one --no-wait >/dev/null
    hafen start app-two >/dev/null
    settle /srv/one
    [ "$(on $ACTIVE 'cksum /srv/*/numbers')" = "$sums" ] || fail "the paused machine has changed a file"
    only_the_owner_can_write
}

case_target_restart() {
    settle /srv/one
    start_writer $ACTIVE /srv/two/restart
    on 3 sync
    vm_off 3
    vm_start 3 ''
    writer_continues $ACTIVE
    wait_for "all paths are back" only_the_owner_can_write
    settle /srv/one
    writer_continues $ACTIVE
    on $ACTIVE "! hafen events -n 50 | grep 'does not have the reservation'"
}

case_lost_key() {
    settle /srv/one
    on $OTHER "sg_turs -n 3 $ONE_PATH || true; sg_persist --out --register-ignore --param-sark=a1 $ONE_PATH
        sg_persist --out --clear --param-rk=a1 $ONE_PATH" >/dev/null
    wait_for "the loss is noticed" on $ACTIVE "hafen events | grep 'does not have the reservation'"
    hafen cleanup san-reservation >/dev/null
    settle /srv/one
    only_the_owner_can_write
}

case_release() {
    sed -i 's/, reserve: true//' "$MANIFESTS/app.yaml"
    push "Remove the reservations"
    settle /srv/one
    move app
    on $ACTIVE 'touch /srv/one/new /srv/two/new; sync /srv/*/new'
}

case_rejected_writes() {
    settle /srv/one
    on $OTHER "sg_turs -n 3 $ONE_PATH || true; sg_persist --out --register-ignore --param-sark=a1 $ONE_PATH
        sg_persist --out --reserve --prout-type=5 --param-rk=a1 $ONE_PATH" >/dev/null
    wait_for "the monitor fails" on $ACTIVE "hafen events | grep '/srv/one rejects writes'"
}

[ $# -gt 0 ] || set -- image install move paused target_restart move paused lost_key release rejected_writes
run_cases "$@"
