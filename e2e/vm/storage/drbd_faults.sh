# shellcheck shell=bash
# The cases of drbd.sh in which disks fail, copies diverge, or the storage gets other nodes.

# break_disk I, mend_disk I: the logical volume answers everything with an error, and works again.
break_disk() {
    on "$1" 'd=/dev/vg0/hafen-shop-disk; dmsetup table $d >/run/table
        dmsetup load $d --table "0 $(blockdev --getsz $d) error"; dmsetup resume $d'
}
mend_disk() { on "$1" 'd=/dev/vg0/hafen-shop-disk; dmsetup load $d /run/table; dmsetup resume $d'; }
is_detached() { on "$1" 'drbdsetup dstate 7900 | grep -q ^Diskless'; }
server_pid() { on $ACTIVE 'pidof mariadbd'; }
power_on() { local i; for i in "$@"; do vm_start "$i" "$VM_KIND"; done; for i in "$@"; do vm_wait "$i"; done; }
assert_not_mounted_for() { sleep "$1"; on_each "1 2" "! grep -q ' $DATA ' /proc/mounts"; }

case_mended_disk() {
    local pid
    recover
    pid=$(server_pid)
    break_disk $ACTIVE
    wait_for "the copy is behind" shows "n$ACTIVE is not in sync"
    client_writes
    mend_disk $ACTIVE
    recover
    [ "$(server_pid)" = "$pid" ] || fail "the database was restarted"
}

# hafen 0.4 has attached the disks without a handler for their errors.
case_upgraded_disk() {
    recover
    on $ACTIVE 'drbdsetup disk-options 7900 --on-io-error=detach; rm /run/hafen/guests/shop-disk/*.config-digest'
    wait_for "the handler is set" on $ACTIVE 'drbdsetup show hafen-shop-disk | grep call-local-io-error'
}

# No daemon sees the failure. Both nodes then lose power, and DRBD's link returns last.
case_unseen_disk_error() {
    recover
    on_each "1 2" 'pkill -STOP -x hafen'
    break_disk $ACTIVE
    wait_for "DRBD has noted the error" on $ACTIVE 'test -e /var/lib/hafen/drbd/shop-disk.disk-error'
    client_writes
    on_each "1 2" 'systemctl disable hafen; sync --file-system /'
    vm_off 1
    vm_off 2
    power_on 1 2
    drbd_link add
    on_each "1 2" 'systemctl enable --now hafen'
    wait_for "the start waits" shows "n$ACTIVE is waiting for the other copy"
    shows "must reach $NET.$ACTIVE:7900"
    assert_not_mounted_for 15
    drbd_link del
    recover
}

case_disk_error_in_maintenance() {
    recover
    hafen maintenance on >/dev/null
    break_disk $ACTIVE
    wait_for "the copy is behind" on $ACTIVE "hafen disk list | grep 'n$ACTIVE is not in sync'"
    mend_disk $ACTIVE
    hafen maintenance off >/dev/null
    recover
}

case_last_copy() {
    recover
    on $OTHER 'systemctl stop hafen'
    wait_for "the other copy is behind" shows "n$OTHER is not in sync"
    break_disk $ACTIVE
    wait_for "DRBD has detached the disk" is_detached $ACTIVE
    mend_disk $ACTIVE
    check_rows
    on $OTHER 'systemctl start hafen'
    recover
}

# A small ext4 that cannot read its bitmaps answers as if it were full.
case_dead_disk() {
    on 1 'd=/dev/vg0/dead; lvcreate --yes --name dead --size 128m vg0; mkfs.ext4 -qF -T default -e remount-ro $d
        mkdir -p /mnt/dead; mount $d /mnt/dead; dmsetup load $d --table "0 $(blockdev --getsz $d) error"; dmsetup resume $d
        hafen test-write /mnt/dead || status=$?; umount /mnt/dead; lvremove --yes vg0/dead; [ "$status" = 41 ]' >/dev/null
}

# Somebody forces the standby to be primary while the link is down, and writes to it.
case_split_brain() {
    recover
    hafen maintenance on >/dev/null
    drbd_link add
    wait_for "the other copy is behind" on $ACTIVE "hafen disk list | grep 'n$OTHER is not in sync'"
    client_writes
    on $OTHER 'drbdsetup disk-options 7900 --fencing=dont-care; drbdsetup primary 7900 --force
        dd if=/dev/zero of=/dev/drbd7900 bs=4k count=1 seek=9999 oflag=direct status=none; drbdsetup secondary 7900
        drbdsetup down hafen-shop-disk'
    drbd_link del
    hafen maintenance off >/dev/null
    wait_for "an operator is asked" shows 'hafen disk accept shop-disk'
    hafen disk accept shop-disk --on "n$ACTIVE" >/dev/null
    recover
}

uses_network() { on "$1" "drbdsetup show hafen-shop-disk | grep -c 'ipv4 $2' | grep -x 2 && drbdsetup cstate 7900 | grep -x Connected"; }

case_other_link() {
    local i pid
    recover
    pid=$(server_pid)
    write_cluster 'pair: { delay: 20s }, hosts: { link: 1 }'
    sed -i -E "s/addresses: \[$NET.([12])\]/addresses: [$NET.\1, 10.79.8.\1]/" "$MANIFESTS/cluster.yaml"
    push "Replicate over another network"
    sleep 15
    for i in 1 2; do uses_network $i $NET. >/dev/null; done
    for i in 1 2; do on $i "ip addr replace 10.79.8.$i/24 dev eth0"; done
    for i in 1 2; do wait_for "n$i uses the other network" uses_network $i 10.79.8.; done
    recover
    write_cluster
    push "Replicate over the first network"
    for i in 1 2; do wait_for "n$i uses the first network" uses_network $i $NET.; done
    recover
    [ "$(server_pid)" = "$pid" ] || fail "the database was restarted"
}

set_nodes() { sed -i -E "s/^  nodes: .*/  nodes: [$1]/" "$SERVICE"; }

case_second_node() {
    recover
    set_nodes "n$ACTIVE"
    push "Keep one node"
    wait_for "DRBD is down" on_each "1 2" '! drbdsetup status | grep -q shop-disk'
    recover
    set_nodes "n1, n2"
    drbd_link add
    push_is_refused "cannot reach the other copy of disk shop-disk at $NET.2:7900"
    drbd_link del
    push "Add a second node"
    wait_for "the volume is on DRBD" on $ACTIVE "grep -q '^/dev/drbd7900 $DATA ' /proc/mounts"
    recover
    move shop
    recover
    nobody_was_fenced
}

is_sync_target() { on "$1" 'drbdsetup cstate 7900 | grep -x SyncTarget'; }

# The source of the sync and then its target lose power.
case_power_cut_in_sync() {
    local victim usual_rate='drbdsetup disk-options 7900 --c-plan-ahead=20 --resync-rate=50M'
    for victim in source target; do
        recover
        drbd_link add
        wait_for "the other copy is behind" shows "n$OTHER is not in sync"
        on_each "1 2" 'drbdsetup disk-options 7900 --c-plan-ahead=0 --resync-rate=250k'
        on $ACTIVE "dd if=/dev/zero of=$DATA/filler bs=1M count=8 conv=fsync status=none; rm $DATA/filler"
        drbd_link del
        wait_for "the sync runs" is_sync_target $OTHER
        if [ $victim = source ]; then
            vm_off $ACTIVE
            on $OTHER "$usual_rate; sleep 30; ! grep -q ' $DATA ' /proc/mounts"
        else
            vm_off $OTHER
            client_writes
            on $ACTIVE "$usual_rate"
        fi
        settle $DATA
    done
    recover
}

# The logical volume of the active node has grown, and DRBD may not have moved its metadata yet.
case_power_cut_in_growth() {
    local size
    recover
    size=$(($(sed -nE 's/.*size: ([0-9]+)MiB.*/\1/p' "$SERVICE") + 64))
    sed -i -E "s/size: [0-9]+MiB/size: ${size}MiB/" "$SERVICE"
    push "Grow the volume"
    on $ACTIVE "until [ \$(blockdev --getsize64 /dev/vg0/hafen-shop-disk) -gt $((size << 20)) ]; do sleep 0.1; done"
    cut_power
    recover
    wait_for "it has grown" has_size $DATA $(((size - 64) * 19 / 20))
}

# rejoin I: a new machine joins. Its extents are smaller, so LVM rounds its copy up by less.
rejoin() {
    vm_start "$1" "$VM_KIND" fresh
    vm_wait "$1"
    on "$1" 'ln -s /opt/hafen/hafen /usr/bin/hafen; cp /opt/hafen/*.service /opt/hafen/*.target /etc/systemd/system; vgcreate -s 1m vg0 /dev/vdc' >/dev/null
    on "$1" "hafen join $(on $ACTIVE 'hafen token 2>/dev/null') --name n$1 --addresses $NET.$1; systemctl enable --now hafen; sync" >/dev/null
}

case_replaced_node() {
    recover
    vm_off $OTHER
    wait_for "the node is fenced" hafen fence "n$OTHER"
    rejoin $OTHER
    wait_for "both are online" are_both_online
    trust_fencing
    recover
    move shop
    recover
}

# The standby remains alone, and continues with its copy.
case_recover() {
    recover
    on $OTHER 'systemctl kill --signal=KILL hafen; systemctl stop hafen'
    cut_power
    on $ACTIVE "hafen recover --alone --off n$OTHER --reason 'it is off' --yes; systemctl start hafen" >/dev/null
    wait_for "the start waits" shows "n$ACTIVE is not in sync"
    wait_for "the copy is accepted" hafen disk accept shop-disk --on "n$ACTIVE"
    check_rows
    hafen ack --all >/dev/null
    rejoin $OTHER
    wait_for "both are online" are_both_online
    trust_fencing
    recover
}

# n3 takes the place of n2 while the database runs on n1, and takes over when n1 loses power.
case_third_node() {
    local pid
    recover
    [ $ACTIVE = 1 ] || move shop
    check_rows
    pid=$(server_pid)
    rejoin 3
    write_cluster 'joinGrace: 2m'
    doc Node n3 "addresses: [$NET.3], fencing: [[switch]]" >>"$MANIFESTS/cluster.yaml"
    wait_for "n3 is a member" push "Add a node"
    wait_for "n3 is trusted" hafen fence trust n3 --reason "the test switches it"
    set_nodes "n2, n3"
    push_is_refused "hafen move shop --to n2"
    set_nodes "n1, n3"
    push "Replace n2"
    wait_for "n3 has a copy" on 3 'drbdsetup dstate 7900 | grep -x UpToDate/UpToDate'
    wait_for "all is well" hafen wait --for healthy --timeout 60s
    on 2 '! drbdsetup status | grep -q shop-disk; lvs vg0/hafen-shop-disk' >/dev/null
    [ "$(server_pid)" = "$pid" ] || fail "the database was restarted"
    vm_off 1
    ACTIVE=3
    wait_for "n3 has the volume" is_mounted 3 $DATA
    check_rows
}

# run_block N: the Nth block of commands in the manual, as it is printed.
run_block() { on $ACTIVE "$(awk -v n="$1" '/^```/ { is_inside = $0 == "```sh" && ++count == n; next } is_inside' $MANUAL)" >/dev/null; }
MANUAL=../../../docs/storage.md

case_manual() {
    local mount_point=/var/lib/mysql
    [ "$(grep -c '^```sh' $MANUAL)" = 2 ] || fail "$MANUAL has a block of commands that no test runs"
    manual_service() { doc Resource db "agent: 'ocf:heartbeat:Dummy', nodes: [n$ACTIVE, n$OTHER]${1:+, volumes: { $1 \}}" >"$MANIFESTS/db.yaml"; }
    manual_service "data: { path: $mount_point, size: 32MiB, volume: vg0, initial: Empty }"
    push "Add the service of the manual"
    settle $mount_point
    on $ACTIVE "echo kept >$mount_point/row"
    run_block 2
    on $ACTIVE "grep -qx kept $mount_point/row"
    manual_service
    push_is_refused "hafen disk switch db $mount_point --from disk:db-data --to local"
    run_block 1
    push "Remove the volume"
    hafen start db >/dev/null
    on $ACTIVE "! grep -q ' $mount_point ' /proc/mounts"
    rm "$MANIFESTS/db.yaml"
    push "Remove the service"
    settle
    hafen disk destroy db-data >/dev/null
}
