# The stack of manifests/machines/erp.yaml, with the long times of emulated hosts.
apiVersion: hafen/v1alpha1
kind: VirtualMachine
metadata: { name: erp }
spec:
  memory: 16MiB
  disks: { root: { device: /srv/erp/erp.qcow2, format: Qcow2 } }
  domain: erp.xml.j2
  shutdownTimeout: 20s
  migratable: false
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: erp-fs }
spec:
  agent: ocf:heartbeat:Filesystem
  params: { device: /dev/drbd1, directory: /srv/erp, fstype: ext4 }
  operations:
    start: { timeout: 3m }
    stop: { timeout: 3m }
    monitor: { interval: 2m, timeout: 2m }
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
    start: { timeout: 3m }
    stop: { timeout: 3m }
    promote: { timeout: 3m }
    demote: { timeout: 3m }
    notify: { timeout: 3m }
    monitor: { interval: 30s, timeout: 2m }
    monitorPromoted: { interval: 2m, timeout: 2m }
  quorumLoss: Freeze
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: erp-disk }
spec: { resource: erp-drbd, max: 2, notify: true, promotable: {} }
---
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
