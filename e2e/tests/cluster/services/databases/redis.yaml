# Redis with one replica.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db }
spec:
  agent: ocf:heartbeat:redis
  params:
    config: /etc/redis/redis.conf
  operations:
    start: { timeout: 120s }
    stop: { timeout: 120s }
    promote: { timeout: 120s }
    demote: { timeout: 120s }
    notify: { timeout: 120s }
    monitor: { interval: 3s, timeout: 60s }
    monitorPromoted: { interval: 3s, timeout: 60s }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: copies }
spec: { resource: db, max: 2, promotable: { max: 1 }, notify: true }
---
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: has-data }
spec: { resource: copies, nodes: [n1, n2], strength: Required, discovery: Exclusive }
