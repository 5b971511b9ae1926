#!/bin/bash
# The example `xen` on two emulated Xen hosts. The guest writes its boot id and a counter to their shared disk.
# See lib.sh for the usage.
VM_KIND=xen IMAGE=xen SUSPECT_AFTER=40s
VM_PACKAGES=resource-agents,libxml2-utils,xen-hypervisor-4.17-amd64,xen-utils-4.17,qemu-system-xen,libvirt-daemon,libvirt-daemon-driver-xen,libvirt-clients
# shellcheck source=e2e/vm/storage/lib.sh
. "$(dirname "$0")/lib.sh"

last_write() { head -c 60 "$RUN/shared" | tr -d '\0'; }
boot_id() { last_write | cut -d' ' -f1; }
has_written_since() { [ "$(last_write)" != "$1" ]; }
guest_writes() { wait_for "the guest writes" has_written_since "$(last_write)"; }
has_guest() { on "$1" 'xl list wiki' >/dev/null; }

make_initrd() { # NAME MODULE... <END_OF_ITS_INIT
    local directory=$DIR/$1.d file
    mkdir -p "$directory"/{bin,proc,sys,dev,new}
    cp "$DIR/root/bin/busybox" "$directory/bin"
    {
        printf '%s\n' '#!/bin/busybox sh' '/bin/busybox --install -s /bin' 'mount -t proc p /proc; mount -t sysfs s /sys; mount -t devtmpfs d /dev'
        for file in $(modprobe -d "$DIR/root" -S "$(ls "$DIR/root/lib/modules")" --show-depends -a "${@:2}" | awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
            cp "$file" "$directory"
            echo "insmod /${file##*/}"
        done
        cat
    } >"$directory/init"
    chmod +x "$directory/init"
    (cd "$directory" && find . | cpio -o -H newc --quiet >"$DIR/$1")
}

case_image() {
    local offset
    ../image.sh
    # QEMU loads only an unpacked Xen, and Linux is unpacked much faster here than there.
    zcat "$DIR"/root/boot/xen-*-amd64.gz >"$DIR/xen"
    offset=$(LC_ALL=C grep -abo 7zXZ "$DIR/vmlinuz" | sed -n '1s/:.*//p')
    xz -dc --single-stream < <(tail -c "+$offset" "$DIR/vmlinuz") >"$DIR/vmlinux"
    # The SATA disks get the names that the virtio disks of other machines have.
    make_initrd initrd-xen ahci sd_mod e1000 crc32c_generic ext4 <<'INIT'
port=0
for name in vda vdb vdc vdd; do
    until disk=$(ls /sys/bus/scsi/devices/$port:0:0:0/block 2>/dev/null) && [ -b "/dev/$disk" ]; do sleep 1; done
    ln -s "$disk" /dev/$name
    port=$((port + 1))
done
mount -t ext4 -o rw,noatime /dev/vda /new || exec sh
umount /sys /proc; mount --move /dev /new/dev
exec switch_root /new "$VM_INIT"
INIT
    make_initrd initrd-guest xen-blkfront <<'INIT'
read -r id </proc/sys/kernel/random/boot_id
until [ -b /dev/xvda ]; do sleep 1; done
for count in $(seq 9999); do echo "$id $count" | dd of=/dev/xvda bs=4k conv=sync,fsync 2>/dev/null; sleep 5; done
INIT
}

case_install() {
    local example=../../../manifests/xen
    qemu-img create -q -f raw "$RUN/shared" 8M
    boot_pair payload/xen-boot "$DIR"/{vmlinux,initrd-guest}
    join_slowly
    write_cluster 'pair: { delay: 30s }'
    sed 's/transport: ssh/transport: tcp/; s/interval: 30s/interval: 2m/' $example/guest.yaml >"$MANIFESTS/guest.yaml"
    sed -e 's|/srv/xen/vmlinuz|/opt/hafen/vmlinux|; s|/srv/xen/initrd.img|/opt/hafen/initrd-guest|; s|/dev/disk/by-id/[^'\'']*|/dev/vdd|' \
        -e 's/>2048</>160</; /<interface/d; s/hvc0/& quiet mitigations=off cryptomgr.notests/' $example/wiki.xml.j2 >"$MANIFESTS/wiki.xml.j2"
    push "Add a guest"
    trust_fencing
    guest_writes
}

find_host() { settle; (has_guest $ACTIVE) 2>/dev/null || swap_roles; }

case_migrate() {
    local boot
    find_host
    boot=$(boot_id)
    move wiki
    has_guest $ACTIVE
    if (has_guest $OTHER) 2>/dev/null; then fail "the guest runs twice"; fi
    guest_writes
    [ "$(boot_id)" = "$boot" ] || fail "the guest has rebooted"
    nobody_was_fenced
}

case_power_cut() { find_host; cut_power; guest_writes; has_guest $ACTIVE; }

[ $# -gt 0 ] || set -- image install migrate power_cut
run_cases "$@"
