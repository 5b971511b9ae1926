#!/bin/bash
# The recipe `mariadb` on DRBD, from an empty volume group on. A client writes throughout, and must lose no row.
# ROUNDS=10; see lib.sh for the usage.
VM_KIND=systemd
# shellcheck source=e2e/vm/storage/lib.sh
. "$(dirname "$0")/lib.sh"
# shellcheck source=e2e/vm/storage/drbd_faults.sh
. ./drbd_faults.sh
ROUNDS=${ROUNDS:-10} DATA=/srv/shop SERVICE=$MANIFESTS/shop/shop.yaml
CLIENT=(ip netns exec "$NS" env SLOWNESS=10 /usr/bin/python3 ../../harness/databases/client.py)

row_count() { wc -l <"$RUN/acknowledged"; }
has_rows() { [ "$(row_count)" -ge "$1" ]; }
client_writes() { wait_for "rows are acknowledged" has_rows $(($(row_count) + 5)); }
read_rows() { "${CLIENT[@]}" read mariadb "$ADDRESS" >"$RUN/stored"; }
size_mib() { on $ACTIVE "df -m --output=size $1 | tail -n 1"; }
has_size() { [ "$(size_mib "$1")" -gt "$2" ]; }

check_rows() {
    local lost
    # The client ends when this script closes its input.
    [ -n "${HAS_CLIENT:-}" ] || exec 3> >("${CLIENT[@]}" write mariadb "$ADDRESS" >>"$RUN/acknowledged")
    HAS_CLIENT=1
    client_writes
    sort "$RUN/acknowledged" >"$RUN/expected"
    wait_for "the rows can be read" read_rows
    lost=$(sort "$RUN/stored" | comm -23 "$RUN/expected" - | wc -l)
    [ "$lost" = 0 ] || fail "$lost acknowledged rows are lost"
}

recover() { check_rows; settle $DATA; }

create_table() {
    : >"$RUN/acknowledged"
    on $ACTIVE "mariadb -e \"CREATE DATABASE shop; CREATE TABLE shop.orders (id bigint PRIMARY KEY);
        GRANT ALL ON shop.* TO shop IDENTIFIED BY 'hush'\""
}

case_install() {
    boot_pair
    on_each "1 2" 'vgcreate vg0 /dev/vdc'
    join_slowly
    write_cluster
    new_service mariadb --name shop --address "$ADDRESS/24" --nodes n1,n2 --volume vg0 --size 128MiB
    push "Add a database"
    trust_fencing
    settle $DATA
    create_table
    check_rows
    shows 'shop-disk .* % used'
    echo
}

case_moves() { for _ in $(seq "$ROUNDS"); do recover; move shop; done; check_rows; nobody_was_fenced; }

drbd_link() { on_each "1 2" "for end in sport dport; do ip rule $1 ipproto tcp \$end 7900 blackhole; done"; }

# Odd rounds cut only DRBD's connection, and then move to the copy that has caught up.
case_cut_links() {
    local round
    for round in $(seq "$ROUNDS"); do
        recover
        if [ $((round % 2)) = 0 ]; then cut_link_until_one_is_off; continue; fi
        drbd_link add
        wait_for "the other copy is behind" shows "n$OTHER is not in sync"
        client_writes
        if (hafen move shop --to "n$OTHER") >/dev/null 2>&1; then fail "it has moved to the copy that is behind"; fi
        drbd_link del
        recover
        move shop
    done
    recover
}

# power_cuts COUNT: prints the client's outages in seconds.
power_cuts() {
    local began count outages=()
    for _ in $(seq "$1"); do
        recover
        # The replica of `by_hand` counts as healthy while it begins to catch up.
        wait_for "the other copy is in sync" on $ACTIVE "! hafen status | grep 'not in sync'"
        began=$(now)
        cut_power
        count=$(row_count)
        POLL_SECONDS=0.2 wait_for "the database is back" has_rows $((count + 3))
        outages+=("$(since "$began")")
    done
    recover
    say "outages: ${outages[*]}; $(row_count) rows were acknowledged"
}

case_power_cuts() { power_cuts "$ROUNDS"; }

case_grow() {
    local pid
    recover
    pid=$(on $ACTIVE 'pidof mariadbd')
    sed -i 's/128MiB/1TiB/' "$SERVICE"
    push_is_refused "has only"
    sed -i 's/1TiB/256MiB/' "$SERVICE"
    push "Grow the volume"
    wait_for "it has grown" has_size $DATA 200
    [ "$(on $ACTIVE 'pidof mariadbd')" = "$pid" ] || fail "the database was restarted"
    recover
}

case_shell() {
    recover
    in_background $ACTIVE "cd $DATA; trap '' TERM; sleep 900"
    move shop
    recover
    nobody_was_fenced
}

# A private copy of the mounts as a container has it, a socket, a loop device, a swap file, and the open device.
case_other_users() {
    recover
    in_background $ACTIVE 'cd /; exec unshare --mount sleep 900'
    in_background $ACTIVE "cd /; exec socat UNIX-LISTEN:$DATA/socket,unlink-early /dev/null"
    in_background $ACTIVE 'cd /; exec sleep 900 </dev/drbd7900'
    on $ACTIVE "modprobe loop; cd $DATA; dd if=/dev/zero of=image bs=1M count=1 status=none; cp image swap; chmod 600 swap
        losetup --find image; mkswap swap; swapon swap; until test -S socket; do sleep 1; done" >/dev/null
    move shop
    on $ACTIVE "rm $DATA/image $DATA/swap"
    recover
    nobody_was_fenced
}

# Without its peer and without fencing, DRBD blocks the database's writes for good. Its writer then survives SIGKILL, and
# the restart in place must stop it all the same. No write that the peer lacks may be reported as done. `dd` has no flush
# after its write, which would fail in any case.
case_blocked_writes() {
    local count
    recover
    on $ACTIVE "dd if=/dev/zero of=$DATA/block bs=4k count=1 conv=fsync status=none; : >/run/acknowledged"
    in_background $ACTIVE "while dd if=/dev/zero of=$DATA/block bs=4k count=1 oflag=direct conv=notrunc; do echo; done >/run/acknowledged"
    writer_continues $ACTIVE
    touch "$RUN/switch-is-down"
    vm_off $OTHER
    wait_for "DRBD blocks writes" on $ACTIVE 'drbdsetup status | grep -q suspended:fencing'
    count=$(acknowledged $ACTIVE)
    on $ACTIVE 'pkill -KILL -x mariadbd'
    wait_for "the volume has stopped" on $ACTIVE "! grep -q ' $DATA ' /proc/mounts && drbdsetup status | grep -q role:Secondary"
    [ "$(acknowledged $ACTIVE)" = "$count" ] || fail "a write that the peer lacks was reported as done"
    wait_for "the handler ends with its resource" on $ACTIVE "! pgrep -f 'shims/hafen-fence-pee[r]'"
    rm "$RUN/switch-is-down"
    recover
}

secret_on() { on "$1" 'drbdsetup show hafen-shop-disk | grep shared-secret'; }
lost_connections() { on $ACTIVE 'dmesg | grep -c "Connection closed" || true'; }
has_other_secret_than() { [ "$(secret_on 1)" != "$1" ] && [ "$(secret_on 1)" = "$(secret_on 2)" ]; }

# New keys change the secret without a new connection, and the next connection uses it.
case_secret() {
    local previous count
    recover
    previous=$(secret_on 1) count=$(lost_connections)
    hafen keys --renew >/dev/null
    wait_for "both nodes have a new secret" has_other_secret_than "$previous"
    [ "$(lost_connections)" = "$count" ] || fail "the connection was closed"
    on $OTHER 'drbdadm -c /run/hafen/guests/shop-disk/shop-disk.res disconnect all'
    wait_for "the nodes have connected again" on $ACTIVE 'dmesg | tail -n 30 | grep "Peer authenticated"'
    recover
    nobody_was_fenced
}

case_rename() {
    recover
    sed -i 's/^    disk:/    data:/; s/shop-disk/shop-data/' "$MANIFESTS"/shop/*
    push_is_refused "from: shop-disk"
    sed -i 's/volume: vg0/&, from: shop-disk/' "$SERVICE"
    push "Rename the volume"
    settle $DATA
    recover
    nobody_was_fenced
}

other_service() { doc Resource notes "agent: 'ocf:heartbeat:Dummy', nodes: [n1, n2], volumes: { $1 }" >"$MANIFESTS/notes.yaml"; }

# A second service with XFS and a bare device: the first copy, growth, removal and destruction.
case_copy() {
    local volume='path: /srv/notes, type: xfs, volume: vg0' bare='bare: { size: 16MiB, volume: vg0 }'
    on_each "1 2" 'mkdir -p /srv/notes; hostname >/srv/notes/origin'
    other_service "data: { $volume, size: 300MiB }"
    push_is_refused "would hide"
    other_service "data: { $volume, size: 300MiB, initial: { copyFrom: n2 } }, $bare"
    push "Copy the files of n2"
    wait_for "the resync shows" shows 'resync at [0-9]+ %'
    settle /srv/notes
    move notes
    on 1 'grep -qx n2 /srv/notes/origin; echo hello >/dev/hafen/notes-bare'
    on 2 'grep -qx n2 /srv/notes/origin'
    sed -i 's/300MiB/400MiB/' "$MANIFESTS/notes.yaml"
    push "Grow XFS"
    wait_for "it has grown" has_size /srv/notes 300
    rm "$MANIFESTS/notes.yaml"
    push "Remove the service"
    settle
    on_each "1 2" 'lvs vg0/hafen-notes-data; grep -qx $(hostname) /srv/notes/origin'
    hafen disk destroy notes-bare >/dev/null
    on_each "1 2" '! lvs vg0/hafen-notes-bare'
    hafen disk switch notes /srv/notes --from disk:notes-data --to local >/dev/null
    nobody_was_fenced
}

# Without its name and its tags, the disk that `copy` has left is like one of a previous cluster.
case_adopt() {
    # shellcheck disable=SC2016 # for the machine's shell
    on_each "1 2" 'lvrename vg0 hafen-notes-data hafen-notes-kept
        for tag in $(lvs --noheadings -o tags vg0/hafen-notes-kept | tr , " "); do lvchange --deltag $tag vg0/hafen-notes-kept; done'
    other_service "kept: { path: /srv/kept, type: xfs, volume: vg0, size: 400MiB }"
    push "Use the disk of a previous cluster"
    wait_for "it is not used" shows 'hafen disk adopt notes-kept'
    hafen disk adopt notes-kept >/dev/null
    settle /srv/kept
    on $ACTIVE 'grep -qx n2 /srv/kept/origin'
    rm "$MANIFESTS/notes.yaml"
    push "Remove the service"
    settle
    hafen disk destroy notes-kept --yes >/dev/null
}

# A logical volume that has the name of a disk, but was never a part of DRBD.
case_foreign() {
    local before
    on_each "1 2" 'lvcreate --yes --name hafen-notes-old --size 20m vg0; mkfs.ext4 -q /dev/vg0/hafen-notes-old'
    before=$(on 1 'cksum /dev/vg0/hafen-notes-old')
    other_service "old: { path: /srv/old, volume: vg0, size: 16MiB }"
    push "Use a foreign volume"
    wait_for "it is not used" shows 'hafen disk adopt notes-old'
    hafen disk adopt notes-old >/dev/null
    wait_for "it is not adopted" shows 'no metadata of DRBD'
    rm "$MANIFESTS/notes.yaml"
    push "Remove the service"
    settle
    [ "$(on 1 'cksum /dev/vg0/hafen-notes-old')" = "$before" ] || fail "the volume was changed"
}

# For comparison with `power_cuts`: the same database on DRBD's own agent, as in the example `drbd-agent`.
case_by_hand() {
    local example=../../../manifests/drbd-agent/storage.yaml
    rm -r "$MANIFESTS/shop"
    push "Remove the database"
    settle
    hafen disk destroy shop-disk >/dev/null
    on_each "1 2" "lvcreate --yes --name db --size 128m vg0
        echo '$(sed -n 's/^#  //p' $example | sed "s/10.78.0.1/$NET./; s/disk { /&c-min-rate 10M; resync-rate 50M; /")' >/etc/drbd.d/db.res
        drbdadm create-md --force db; drbdadm up db; drbdadm wait-connect db"
    on 1 'drbdadm new-current-uuid --clear-bitmap db/0; drbdadm primary db; mkfs.ext4 -q -T default /dev/drbd0; drbdadm secondary db'
    on_each "1 2" 'drbdadm down db'
    # These machines activate no logical volume at boot.
    on_each "1 2" "sed -i '/^ExecStart=/i ExecStartPre=lvchange --activate y vg0/db' /etc/systemd/system/hafen.service"
    new_service mariadb --name shop --address "$ADDRESS/24" --nodes n1,n2
    sed -i '/^  volumes:/,+1d' "$SERVICE"
    {
        sed '/operations:/,/monitorPromoted/s/timeout: [0-9]*s/timeout: 3m/; s/interval: [0-9]*s/interval: 30s/' $example
        doc Resource shop-disk "agent: 'ocf:heartbeat:Filesystem', params: { device: /dev/drbd0, directory: $DATA, fstype: ext4 }"
        doc Order disk 'first: { resource: drbd-db, action: Promote }, then: { resource: shop-disk, action: Start }'
        doc Colocation disk 'resource: shop-disk, with: { resource: drbd-db, role: Promoted }'
        doc Order service 'first: { resource: shop-disk }, then: { resource: shop }'
        doc Colocation service 'resource: shop, with: { resource: shop-disk }'
    } >"$MANIFESTS/stack.yaml"
    push "Add the database by hand"
    settle $DATA
    create_table
    power_cuts $((ROUNDS < 5 ? ROUNDS : 5))
}

[ $# -gt 0 ] || set -- image install moves grow shell other_users blocked_writes secret mended_disk upgraded_disk \
    unseen_disk_error disk_error_in_maintenance last_copy dead_disk split_brain other_link second_node power_cut_in_sync \
    power_cut_in_growth manual rename copy adopt foreign cut_links power_cuts by_hand \
    install replaced_node recover third_node
run_cases "$@"
