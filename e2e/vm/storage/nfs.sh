#!/bin/bash
# The recipe `nfs` on DRBD. The third machine is a client that holds a lock while it writes. See lib.sh for the usage.
VM_KIND=systemd
# shellcheck source=e2e/vm/storage/lib.sh
. "$(dirname "$0")/lib.sh"
DATA=/srv/files

# A write fails if its lock was lost, and the writer then ends.
check_client() {
    writer_continues 3
    has_lines $ACTIVE $DATA/export/numbers "$(acknowledged 3)"
    on $ACTIVE "grep -q 'type: lock' /proc/fs/nfsd/clients/*/states"
}

case_install() {
    boot_pair
    vm_start 3 '' fresh
    on_each "1 2" 'vgcreate vg0 /dev/vdc'
    join_slowly
    write_cluster
    new_service nfs --name files --address "$ADDRESS/24" --nodes n1,n2 --volume vg0 --size 64MiB
    push "Add a file server"
    trust_fencing
    settle $DATA
    on $ACTIVE "chmod 777 $DATA/export"
    vm_wait 3
    on 3 "mount -t nfs4 $ADDRESS:/ /mnt"
    start_writer 3 /mnt/numbers
    check_client
}

case_moves() { for _ in 1 2; do settle $DATA; move files; check_client; done; nobody_was_fenced; }
case_power_cut() { settle $DATA; cut_power; check_client; }

case_new_export() {
    settle $DATA
    sed -i 's|clients: \[|&192.0.2.0/24, |' "$MANIFESTS/files/files.yaml"
    push "Allow another network"
    wait_for "it is exported" on $ACTIVE 'exportfs | grep 192.0.2.0'
    check_client
}

[ $# -gt 0 ] || set -- image install moves new_export power_cut
run_cases "$@"
