# This guest runs from an existing qcow2 image, on a file system on the admin's own DRBD resource `erp`.
apiVersion: hafen/v1alpha1
kind: VirtualMachine
metadata: { name: erp }
spec:
  memory: 8GiB
  disks: { root: { device: /srv/erp/erp.qcow2, format: Qcow2 } }
  networks: [{ bridge: br0 }]
  # Only one node can mount the file system.
  migratable: false
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: erp-fs }
spec:
  agent: ocf:heartbeat:Filesystem
  params: { device: /dev/drbd0, directory: /srv/erp, fstype: ext4 }
  operations:
    start: { timeout: 1m }
    stop: { timeout: 1m }
    monitor: { interval: 20s, timeout: 40s }
  quorumLoss: Freeze
---
apiVersion: hafen/v1alpha1
kind: Group
metadata: { name: erp-stack }
spec: { members: [erp-fs, erp] }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: erp-drbd }
spec:
  agent: ocf:linbit:drbd
  params: { drbd_resource: erp }
  promoteIf: [sh, -c, 'test "$(drbdadm dstate $0 | uniq)" = UpToDate/UpToDate', erp]
  operations:
    start: { timeout: 240s }
    stop: { timeout: 100s }
    promote: { timeout: 90s }
    demote: { timeout: 90s }
    notify: { timeout: 90s }
    monitor: { interval: 20s, timeout: 20s }
    monitorPromoted: { interval: 10s, timeout: 20s }
  quorumLoss: Freeze
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: erp-disk }
spec: { resource: erp-drbd, max: 2, notify: true, promotable: {} }
---
# Chooses the first primary.
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: erp-first-on-n1 }
spec: { resource: erp-disk, nodes: [n1], role: Promoted, strength: Preferred, weight: 10 }
---
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: erp-disk-first }
spec:
  first: { resource: erp-disk, action: Promote }
  then: { resource: erp-stack, action: Start }
---
apiVersion: hafen/v1alpha1
kind: Colocation
metadata: { name: erp-with-its-disk }
spec:
  resource: erp-stack
  with: { resource: erp-disk, role: Promoted }
