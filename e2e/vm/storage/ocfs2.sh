#!/bin/bash
# The recipe `ocfs2` on a disk that both machines share. See lib.sh for the usage.
VM_KIND=systemd
# shellcheck source=e2e/vm/storage/lib.sh
. "$(dirname "$0")/lib.sh"
DATA=/srv/images

# survive FAULT: both machines write, and the survivor must get the other's files with all that was acknowledged.
survive() {
    local i counts=()
    settle
    for i in 1 2; do
        on $i 'pkill -x writer || true'
        start_writer $i "$DATA/$1-$i"
        counts[i]=$(acknowledged $i)
    done
    "$1"
    has_lines $ACTIVE "$DATA/$1-$OTHER" "${counts[OTHER]}"
    writer_continues $ACTIVE
}

# The second machine joins the file system while the first one writes.
case_install() {
    qemu-img create -q -f raw "$RUN/shared" 512M
    boot_pair
    on 1 'mkfs.ocfs2 -q -F -b 4k --node-slots 2 -J size=8M --nodiscard /dev/vdd' >/dev/null
    join_slowly
    write_cluster
    new_service ocfs2 --name images --nodes n1 --disk /dev/vdd
    push "Add a file system"
    trust_fencing
    settle $DATA
    start_writer 1 $DATA/first
    sed -i 's/\[n1\]/[n1, n2]/' "$MANIFESTS/images/images.yaml"
    push "Add a node"
    wait_for "n2 has it" is_mounted 2 $DATA
    writer_continues 1
    has_lines 2 $DATA/first "$(acknowledged 1)"
}

case_power_cut() { ACTIVE=1 OTHER=2; survive cut_power; }
case_cut_link() { survive cut_link_until_one_is_off; }

[ $# -gt 0 ] || set -- image install power_cut cut_link
run_cases "$@"
