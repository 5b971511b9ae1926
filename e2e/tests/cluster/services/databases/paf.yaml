# PAF with the constraints of its manual: the address stays until the demoted primary has sent all of its log.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db }
spec:
  agent: ocf:heartbeat:pgsqlms
  params: { bindir: /usr/local/pg, pgdata: /var/lib/postgresql/db }
  operations:
    start: { timeout: 60s }
    stop: { timeout: 60s }
    promote: { timeout: 30s }
    demote: { timeout: 120s }
    notify: { timeout: 60s }
    monitor: { interval: 3s, timeout: 30s }
    monitorPromoted: { interval: 3s, timeout: 30s }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: copies }
spec: { resource: db, promotable: { max: 1 }, notify: true }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: primary }
spec:
  agent: ocf:heartbeat:IPaddr2
  params: { ip: 10.77.0.100, cidr_netmask: "24", nic: eth0 }
---
apiVersion: hafen/v1alpha1
kind: Colocation
metadata: { name: address-with-primary }
spec: { resource: primary, with: { resource: copies, role: Promoted } }
---
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: promote-first }
spec: { first: { resource: copies, action: Promote }, then: { resource: primary, action: Start }, symmetric: false }
---
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: demote-first }
spec: { first: { resource: copies, action: Demote }, then: { resource: primary, action: Stop }, symmetric: false }
