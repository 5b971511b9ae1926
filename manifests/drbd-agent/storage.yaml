# The replicated disk: it runs on both nodes and is promoted on one.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: drbd }
spec:
  agent: ocf:linbit:drbd
  params:
    drbd_resource: db
  promoteIf: [sh, -c, 'test "$(drbdadm dstate $0 | uniq)" = UpToDate/UpToDate', db]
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
---
# Chooses the first primary. Later, only the last primary or a replica that is in sync with it is promoted.
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: drbd-first-on-n1 }
spec: { resource: drbd-db, nodes: [n1], role: Promoted, strength: Preferred, weight: 10 }
# /etc/drbd.d/db.res, the same on both nodes, for DRBD 8.4. The hostnames are the names of the nodes. A primary that
# has lost its peer blocks its writes until hafen has recorded that the other replica must not be promoted.
#
#   resource db {
#     net { protocol C; }
#     disk { fencing resource-and-stonith; }
#     handlers { fence-peer "sh /run/hafen/shims/hafen-fence-peer"; }
#     device /dev/drbd0; disk /dev/vg0/db; meta-disk internal;
#     on n1 { address 10.78.0.11:7788; }
#     on n2 { address 10.78.0.12:7788; }
#   }
