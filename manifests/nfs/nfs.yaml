# An NFS 4 server on a volume that follows it. Its clients keep their open files and their locks through a failover.
#
# Once on each node: apt install nfs-kernel-server && systemctl disable --now nfs-server nfsdcld
#
# Clients mount ADDRESS:/, which is /srv/myshare/export on the active node. Create their directories there. These nodes
# can have no other exports, and should not mount this one.
#
# Lost writes: none with the default option `hard` of the clients, which repeat what the server has not synced.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: myshare }
spec:
  agent: systemd:nfs-server
  nodes: [n1, n2]
  address: 10.77.0.109/24
  volumes:
    data: { path: /srv/myshare, size: 10GiB, volume: vg0 }
  params:
    clients: [10.77.0.0/24]
    options: rw,root_squash
  files:
    # With `fsid`, file handles do not depend on the device.
    /etc/exports.d/hafen.exports:
      text: |
        {% for client in params.clients %}
        /srv/myshare/export {{ client }}({{ params.options }},sync,fsid=0,no_subtree_check,mountpoint=/srv/myshare)
        {% endfor %}
    # The next node finds the clients that may reclaim their locks in `storagedir`. Its grace period ends as soon as all
    # have done so. A change of this file needs `hafen restart myshare`.
    /etc/nfs.conf.d/hafen.conf:
      text: |
        [nfsd]
        vers3 = n
        lease-time = 30
        grace-time = 90
        [nfsdcld]
        storagedir = /srv/myshare/clients
    # Clients reclaim their locks only from a server with the same scope, which is its host name.
    /etc/systemd/system/nfs-server.service.d/hafen.conf:
      text: |
        [Unit]
        Requires=nfsdcld.service
        [Service]
        ExecStartPre=
        ExecStartPre=mountpoint /srv/myshare
        ExecStartPre=mkdir -p /srv/myshare/export
        ExecStartPre=exportfs -r
        ExecStart=
        ExecStart=unshare --uts sh -c 'echo myshare >/proc/sys/kernel/hostname && exec rpc.nfsd'
    # This daemon keeps a file open on the volume.
    /etc/systemd/system/nfsdcld.service.d/hafen.conf:
      text: |
        [Unit]
        PartOf=nfs-server.service
        StopWhenUnneeded=yes
  onChange: [exportfs, -r]
  health: { tcp: "127.0.0.1:2049" }
  operations:
    start: { timeout: 4m }
