#!/bin/bash
# cloud-image.sh FILE: builds a qcow2 image like Debian's genericcloud, from Debian's packages: its cloud kernel,
# cloud-init, sshd and the guest agent. It has no user and no key.
#
# Needs root and the network. Only mmdebstrap mounts or changes its root: the disk is made from a directory. It takes
# a few minutes, and does nothing while FILE is newer than this script.
set -euo pipefail
IMAGE=$(realpath -m "$1")
[ ! "$IMAGE" -nt "$0" ] || exit 0
PACKAGES=linux-image-cloud-amd64,systemd-sysv,udev,dbus,ifupdown,cloud-init,openssh-server,qemu-guest-agent,sudo
mkdir -p "$(dirname "$IMAGE")"
WORK=$(mktemp -d "$IMAGE.XXXXXX")
trap 'rm -rf --one-file-system "$WORK"' EXIT
ROOT=$WORK/root

# The scripts of the packages must not see the processes of this machine. A small initrd boots faster under emulation.
# shellcheck disable=SC2016 # The variable is for the shell of the hook.
unshare --pid --fork --mount-proc mmdebstrap --quiet --variant=apt --include=$PACKAGES --dpkgopt=force-unsafe-io \
    --essential-hook='mkdir -p "$1/etc/initramfs-tools/conf.d" && echo MODULES=list >"$1/etc/initramfs-tools/conf.d/list"' \
    --customize-hook='printf "virtio_pci\nvirtio_blk\n" >>"$1/etc/initramfs-tools/modules" && chroot "$1" update-initramfs -u' \
    bookworm "$ROOT"
rm -f "$ROOT"/etc/ssh/ssh_host_* "$ROOT/etc/hostname"
: >"$ROOT/etc/machine-id"
: >"$ROOT/etc/resolv.conf"
echo '/dev/vda2 / ext4 noatime 0 0' >"$ROOT/etc/fstab"
# These steps only cost time under emulation.
cat >"$ROOT/etc/cloud/cloud.cfg.d/90-quick.cfg" <<'CONFIG'
ssh_genkeytypes: [ed25519]
cloud_config_modules: []
cloud_final_modules: []
CONFIG
for unit in timers.target getty.target cloud-config.service cloud-final.service e2scrub_reap.service; do
    ln -sf /dev/null "$ROOT/etc/systemd/system/$unit"
done

# The first partition has the boot loader and the kernel, and the second the root file system.
DISK=$WORK/disk.raw BOOT_OFFSET=$((1 << 20)) ROOT_OFFSET=$((65 << 20))
truncate -s 1089M "$DISK"
printf '%s\n' 'start=1MiB, size=64MiB, type=e, bootable' 'start=65MiB, type=83' | sfdisk --quiet "$DISK"
dd if=/usr/lib/syslinux/mbr/mbr.bin of="$DISK" conv=notrunc status=none
mformat -i "$DISK@@$BOOT_OFFSET" -T $((64 << 11)) -h 64 -s 32 -H 2048 ::
# The clock is read from the emulated HPET, because the TSC runs several times too fast on a busy machine.
printf '%s\n' 'DEFAULT linux' 'LABEL linux' 'KERNEL vmlinuz' \
    'APPEND initrd=initrd root=/dev/vda2 rw console=ttyS0 quiet mitigations=off tsc=unstable no_timer_check cryptomgr.notests' \
    >"$WORK/syslinux.cfg"
mcopy -i "$DISK@@$BOOT_OFFSET" "$WORK/syslinux.cfg" ::
mcopy -i "$DISK@@$BOOT_OFFSET" "$ROOT"/boot/vmlinuz-* ::vmlinuz
mcopy -i "$DISK@@$BOOT_OFFSET" "$ROOT"/boot/initrd.img-* ::initrd
syslinux --install --offset "$BOOT_OFFSET" "$DISK"
mkfs.ext4 -q -F -E "offset=$ROOT_OFFSET,nodiscard" -d "$ROOT" "$DISK" 1024M
qemu-img convert -f raw -O qcow2 "$DISK" "$WORK/disk.qcow2"
mv "$WORK/disk.qcow2" "$IMAGE"
