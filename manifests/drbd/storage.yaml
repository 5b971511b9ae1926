# The replicated disk: it runs on both nodes and is promoted on one.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: drbd }
spec:
  agent: ocf:linbit:drbd
  params:
    drbd_resource: db
  operations:
    start: { timeout: 240s }
    stop: { timeout: 100s }
    promote: { timeout: 90s }
    demote: { timeout: 90s }
    notify: { timeout: 90s }
    monitor: { interval: 20s, timeout: 20s }
    monitorPromoted: { interval: 10s, timeout: 20s }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: drbd-db }
spec:
  resource: drbd
  max: 2
  perNode: 1
  promotable: { max: 1 }
  notify: true
  interleave: true
# /etc/drbd.d/db.res, the same on all three machines, for DRBD 9. DRBD's quorum replaces a `fence-peer` handler: a
# copy that may have missed writes cannot be promoted. The hostnames are the names of the nodes. On w1, which runs no
# resources, run `drbdadm up db` at boot.
#
#   resource db {
#     options { auto-promote no; quorum majority; on-no-quorum io-error; }
#     net { protocol C; }
#     device /dev/drbd0; disk /dev/vg0/db; meta-disk internal;
#     on n1 { node-id 0; address 10.78.0.11:7788; }
#     on n2 { node-id 1; address 10.78.0.12:7788; }
#     on w1 { node-id 2; address 10.78.0.13:7788; disk none; }
#     connection-mesh { hosts n1 n2 w1; }
#   }
