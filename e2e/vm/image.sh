#!/bin/bash
# Makes what the test VMs boot from, in $VM_DIR: base.ext4 (a small Debian with the files of root/), vmlinuz and initrd.gz.
#
# Needs root and the network. Only mmdebstrap mounts or changes its root: files are put into a folder, and `mkfs -d`
# makes a disk of it. About two minutes the first time, then seconds.
set -eu
HERE=$(dirname "$(readlink -f "$0")") DIR=${VM_DIR:-/var/tmp/hafen-vm}
PACKAGES=systemd-sysv,libpam-systemd,dbus,udev,kmod,e2fsprogs,iproute2,iputils-ping,iputils-arping,procps,psmisc
PACKAGES=$PACKAGES,busybox-static,socat,git,drbd-utils,${VM_PACKAGES:-resource-agents,mariadb-server}
ROOT=$DIR/root-$(echo $PACKAGES | cksum | cut -d' ' -f1)
case $DIR in /tmp | /tmp/* | / | '') echo "VM_DIR=$DIR: use a folder that nobody clears" >&2; exit 64 ;; esac
[ "$(id -u)" = 0 ] || { echo "virtual machines need root, to install packages and to make their network" >&2; exit 1; }
"$HERE/../deps.sh" machines
mkdir -p "$DIR"

if [ ! -d "$ROOT" ]; then
    rm -rf --one-file-system "$ROOT.new"
    # The scripts of the packages must not see the processes of this machine. The kernel is only unpacked.
    # shellcheck disable=SC2016 # for the shell of the hook
    unshare --pid --fork --mount-proc mmdebstrap --quiet --variant=apt --include=$PACKAGES \
        --dpkgopt=force-unsafe-io --customize-hook='rm "$1"/etc/dpkg/dpkg.cfg.d/99mmdebstrap' \
        --customize-hook='export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG && cd "$1/tmp" &&
            apt-get download $(apt-cache depends linux-image-amd64 | sed -n "s/.*Depends: //p") &&
            dpkg --fsys-tarfile linux-image-*.deb | tar -x --keep-directory-symlink -C "$1"' \
        bookworm "$ROOT.new"
    depmod -b "$ROOT.new" "$(ls "$ROOT.new/lib/modules")"
    mv "$ROOT.new" "$ROOT"
fi
ln -sfn "$ROOT" "$DIR/root"
RELEASE=$(ls "$ROOT/lib/modules")
cp "$ROOT/boot/vmlinuz-$RELEASE" "$DIR/vmlinuz"

cp -r "$HERE/root/." "$ROOT"
cp "$HERE/../harness/lab/fence_lab" "$ROOT/usr/sbin/"
: >"$ROOT/etc/resolv.conf"
rm -f "$ROOT/etc/hostname"
printf '%s\n' '127.0.0.1 localhost' '10.79.7.1 n1' '10.79.7.2 n2' '10.79.7.3 n3' >"$ROOT/etc/hosts"
# An empty id is made at the boot, and enables no units.
: >"$ROOT/etc/machine-id"
chroot "$ROOT" systemctl -q --root=/ enable vm-access needed
rm -f "$ROOT"/etc/systemd/system/multi-user.target.wants/{mariadb,postgresql,logd,e2scrub_reap,nfs-server,rpcbind}.service
rm -f "$ROOT"/etc/rc?.d/S??{o2cb,ocfs2}
rm -f "$ROOT"/etc/systemd/system/*.wants/{nfs-client.target,{iscsid,open-iscsi,multipathd,lvm2-monitor,blk-availability}.*}
# These only cost time.
for unit in {timers,getty}.target systemd-{udev-trigger,modules-load,binfmt,pstore,sysusers,random-seed}.service modprobe@.service \
    {dev-hugepages,dev-mqueue,sys-kernel-{debug,tracing,config},sys-fs-fuse-connections}.mount; do
    ln -sf /dev/null "$ROOT/etc/systemd/system/$unit"
done

# An initrd of busybox and the modules that reach an ext4 root on a virtio disk.
INITRD=$DIR/initrd.d
rm -rf "$INITRD"
mkdir -p "$INITRD"/{bin,proc,sys,dev,new,m}
cp "$ROOT/bin/busybox" "$INITRD/bin/"
: >"$INITRD/m/order"
for module in virtio_pci virtio_blk virtio_net virtio_rng crc32c_generic libcrc32c ext4; do
    modprobe -d "$ROOT" -S "$RELEASE" --show-depends "$module" 2>/dev/null | awk '$1 == "insmod" { print $2 }' | while read -r file; do
        name=$(basename "$file")
        [ -e "$INITRD/m/$name" ] || { cp "$file" "$INITRD/m/$name"; echo "$name" >>"$INITRD/m/order"; }
    done
done
cat >"$INITRD/init" <<'INIT'
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc p /proc; mount -t sysfs s /sys; mount -t devtmpfs d /dev
while read -r m; do insmod "/m/$m"; done </m/order
n=0; while [ ! -b /dev/vda ] && [ $n -lt 100 ]; do sleep 0.05; n=$((n + 1)); done
mount -t ext4 -o rw,noatime /dev/vda /new || exec sh
umount /sys /proc; mount --move /dev /new/dev
exec switch_root /new "$VM_INIT"
INIT
chmod +x "$INITRD/init"
(cd "$INITRD" && find . | cpio -o -H newc 2>/dev/null | gzip -1 >"$DIR/initrd.gz")
rm -f "$DIR/base.ext4"
truncate -s 2G "$DIR/base.ext4"
mkfs.ext4 -q -F -d "$ROOT" "$DIR/base.ext4"
echo "the VMs' disk is made: $DIR/base.ext4" >&2
