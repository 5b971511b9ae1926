#!/bin/sh
# Starts libvirt on a lab node, unless it runs. The node has no KVM, no AppArmor and no SSH.
set -eu
[ -e /.hafen-lab-root ] || { echo "refused: this is no lab node" >&2; exit 1; }
echo $$ >/sys/fs/cgroup/shell/cgroup.procs 2>/dev/null || true # outlives a killed daemon
if [ ! -e /etc/libvirt/lab ]; then
    rm -f /etc/libvirt/qemu/networks/autostart/*
    printf '%s\n' listen_tls=0 listen_tcp=1 'auth_tcp="none"' "host_uuid=\"$(cat /proc/sys/kernel/random/uuid)\"" >/etc/libvirt/libvirtd.conf
    printf '%s\n' 'user="root"' 'group="root"' remember_owner=0 'security_driver="none"' 'namespaces=[]' 'cgroup_controllers=[]' \
        'stdio_handler="file"' 'migration_address="0.0.0.0"' keepalive_interval=1 keepalive_count=5 >/etc/libvirt/qemu.conf
    touch /etc/libvirt/lab
fi
if [ ! -e /dev/net/tun ]; then
    mkdir -p /dev/net
    mknod -m 666 /dev/net/tun c 10 200
    ip link add br0 up type bridge
fi
pidof libvirtd >/dev/null || libvirtd --daemon --listen </dev/null >/dev/null 2>&1
