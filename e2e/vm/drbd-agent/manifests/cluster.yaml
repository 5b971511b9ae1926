# The pair of drbd-agent.sh. Emulated machines are some thirty times slower, so all times are long.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: vm }
spec:
  pair: { delay: 30s }
  detection: { heartbeat: 500ms, suspectAfter: 15s }
  fencing: { maxFences: 100 }
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu }
spec: { agent: fence_lab }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1 }
spec: { addresses: [10.79.7.1], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2 }
spec: { addresses: [10.79.7.2], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: drbd }
spec:
  agent: ocf:linbit:drbd
  params: { drbd_resource: db }
  promoteIf: [sh, -c, 'test "$(drbdadm dstate $0 | uniq)" = UpToDate/UpToDate', db]
  operations:
    start: { timeout: 3m }
    stop: { timeout: 3m }
    promote: { timeout: 3m }
    demote: { timeout: 3m }
    notify: { timeout: 3m }
    monitor: { interval: 30s, timeout: 2m }
    monitorPromoted: { interval: 2m, timeout: 2m }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: disk }
spec: { resource: drbd, max: 2, promotable: { max: 1 }, notify: true }
---
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: first }
spec: { resource: disk, nodes: [n1], role: Promoted, strength: Preferred, weight: 10 }
