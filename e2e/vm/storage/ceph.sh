#!/bin/bash
# CephFS and GlusterFS in a Clone, and a volume and a guest on RBD. The machines have the key of one Ceph user that is
# not `admin`. The servers run on this machine, in the machines' network (servers.sh). See lib.sh for the usage.
VM_KIND='' IMAGE=ceph
VM_PACKAGES=resource-agents,ceph-common,glusterfs-client,libvirt-daemon-system,libvirt-clients,libxml2-utils,qemu-system-x86,qemu-utils,qemu-block-extra
# shellcheck source=e2e/vm/storage/lib.sh
. "$(dirname "$0")/lib.sh"
SERVER=$NET.254 SERVERS=$RUN/servers

# The guest (e2e/harness/guests/writer.s) changes its disk all the time.
guest_disk_digest() { ip netns exec "$NS" rbd --conf "$SERVERS/server.conf" export disks/hafen-shop-root - 2>/dev/null | cksum; }
guest_disk_differs() { [ "$(guest_disk_digest)" != "$1" ]; }
guest_writes() { wait_for "the guest writes" guest_disk_differs "$(guest_disk_digest)"; }

case_install() {
    rm -rf "$SERVERS"
    mkdir "$SERVERS"
    # `unshare` ignores SIGTERM while it waits, so `timeout` turns that into SIGKILL.
    beside timeout --kill-after 1 1d unshare --pid --kill-child --mount-proc ./servers.sh "$SERVERS" "$SERVER" >"$RUN/servers.log" 2>&1
    wait_for "the servers work; see $RUN/servers.log" test -e "$SERVERS/ready"
    ../../harness/guests/writer.sh "$RUN/writer.img"
    boot_pair payload/libvirt-boot "$RUN/writer.img" "$SERVERS"/ceph.{conf,client.hafen.keyring}
    on_each "1 2" "cp /opt/hafen/ceph.* /etc/ceph; until [ -e /run/booted ]; do sleep 2; done
        echo \"<secret><usage type='ceph'><name>client.hafen secret</name></usage></secret>\" >/tmp/secret.xml
        sed -n 's/.*key = //p' /etc/ceph/*.keyring >/tmp/key
        virsh secret-set-value \$(virsh secret-define /tmp/secret.xml | cut -d' ' -f2) --file /tmp/key"
    join_slowly
    write_cluster "pair: { delay: 20s }, hosts: { cephUser: hafen },
        images: { writer: { file: /opt/hafen/writer.img, sha256: '$(sha256sum <"$RUN/writer.img" | cut -c-64)' } }"
    push "Add the second node"
    trust_fencing
}

case_mounts() {
    local directory
    {
        doc Resource web "agent: 'ocf:heartbeat:Dummy', volumes: {
            ceph: { path: /srv/ceph, source: '$SERVER:/', type: ceph, options: name=hafen },
            gluster: { path: /srv/gluster, source: '$SERVER:/shared', type: glusterfs } }"
        doc Clone webs 'resource: web'
    } >"$MANIFESTS/web.yaml"
    push "Add a clone"
    settle
    for directory in /srv/ceph /srv/gluster; do
        on_each "1 2" "hostname >$directory/\$(hostname); sync $directory/\$(hostname)"
        on_each "1 2" "grep n1 $directory/n1; grep n2 $directory/n2"
    done
}

case_volume() {
    doc Resource app "agent: 'ocf:heartbeat:Dummy', volumes: { data: { path: /srv/app, rbd: disks, size: 32MiB } }" >"$MANIFESTS/app.yaml"
    push "Add a volume"
    settle /srv/app
    on $ACTIVE 'seq 9 >/srv/app/first'
    sed -i s/32MiB/64MiB/ "$MANIFESTS/app.yaml"
    push "Grow it"
    # shellcheck disable=SC2016 # for the machine's shell
    wait_for "it has grown" on $ACTIVE '[ $(df -m --output=size /srv/app | tail -n 1) -gt 40 ]'
    move app
    has_lines $ACTIVE /srv/app/first 9
    on $OTHER '[ ! -e /dev/rbd0 ]'
}

case_guest() {
    {
        doc VirtualMachine shop 'memory: 64MiB, driver: Emulated, migratable: false, disks: { root: { image: writer, size: 8MiB, rbd: disks } }'
        doc Colocation shop 'resource: shop, with: { resource: app }'
    } >"$MANIFESTS/shop.yaml"
    push "Add a guest"
    settle /srv/app
    guest_writes
}

case_power_cut() {
    local count
    start_writer $ACTIVE /srv/app/numbers
    count=$(acknowledged $ACTIVE)
    cut_power
    wait_for "the volume has moved" is_mounted $ACTIVE /srv/app
    has_lines $ACTIVE /srv/app/numbers "$count"
    guest_writes
    on $ACTIVE "for file in /srv/{ceph,gluster}/n$OTHER; do echo again >>\$file; sync \$file; done"
    settle /srv/app
    on $OTHER "grep -q again /srv/ceph/n$OTHER; grep -q again /srv/gluster/n$OTHER"
}

[ $# -gt 0 ] || set -- image install mounts volume guest power_cut
run_cases "$@"
