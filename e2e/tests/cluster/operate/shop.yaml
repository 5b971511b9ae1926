apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db }
spec: { agent: "ocf:heartbeat:Stateful" }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: db-pair }
spec: { resource: db, max: 2, promotable: {} }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: queue }
spec:
  agent: ocf:heartbeat:Dummy
  params:
    state: /run/queue.state    # a <b>comment</b>
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: mail }
spec: { agent: "ocf:heartbeat:Dummy" }
---
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: queue-first }
spec: { first: { resource: queue }, then: { resource: mail } }
