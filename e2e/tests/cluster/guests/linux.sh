#!/bin/bash
# usage: linux.sh DIR        Makes DIR/vmlinuz and DIR/initrd: Debian's kernel, which echoes on port 7 of 10.77.0.150.
set -eu
"$(dirname "$0")/../../../deps.sh" machines >&2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get download "$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: //p')" >&2
dpkg --fsys-tarfile linux-image-*.deb | tar -x --wildcards './boot/vmlinuz*' '*/virtio*.ko' '*failover.ko'
mkdir initrd
modules="virtio_ring virtio virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci failover net_failover virtio_net"
for module in $modules; do find . -name "$module.ko" -not -path './initrd/*' -exec cp {} initrd \; ; done
cp /bin/busybox initrd/
cat >initrd/init <<INIT
#!/busybox sh
for module in $modules; do /busybox insmod /\$module.ko; done
/busybox ip address add 10.77.0.150/24 dev eth0
/busybox ip link set eth0 up
exec /busybox nc -ll -p 7 -e /busybox cat
INIT
chmod +x initrd/init
cp boot/vmlinuz* "$1/vmlinuz"
(cd initrd && find . | cpio --quiet -o -H newc) >"$1/initrd"
