#!/bin/sh
# Prepares a lab node with systemd as a host of guests, at each of its boots. libvirt keeps Debian's defaults wherever a
# namespace allows that: QEMU is unprivileged, and hosts reach each other over SSH. Guests share the client's network.
set -eu
[ -e /.hafen-lab-root ] || { echo "refused: this is no lab node" >&2; exit 1; }
if [ ! -e /etc/libvirt/lab ]; then
    rm -f /etc/libvirt/qemu/networks/autostart/*
    echo "host_uuid=\"$(cat /proc/sys/kernel/random/uuid)\"" >/etc/libvirt/libvirtd.conf
    # libvirt does not know that the lab's shared directory is shared, so it must not count the users of a file in it.
    printf '%s\n' remember_owner=0 'security_driver="none"' 'cgroup_controllers=[]' >/etc/libvirt/qemu.conf
    echo 'UsePAM no' >/etc/ssh/sshd_config.d/lab.conf
    usermod --password '*' root
    touch /etc/libvirt/lab
fi
if [ ! -e /dev/net/tun ]; then
    mkdir -p /dev/net
    mknod -m 666 /dev/net/tun c 10 200
    address=$(ip -br -4 addr show eth0 | awk '{ print $3 }')
    ip link add br0 address "$(cat /sys/class/net/eth0/address)" up type bridge
    ip addr del "$address" dev eth0
    ip link set eth0 master br0
    ip addr add "$address" dev br0
    install -D -m 600 /srv/shared/key /root/.ssh/id_ed25519
    install -m 600 /srv/shared/key.pub /root/.ssh/authorized_keys
fi
systemctl start ssh libvirtd hafen hafen-shutdown
