# Two rooms. A label gives each node's room; `pingd` is set on the nodes by the agent ocf:pacemaker:ping.
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1, labels: { room: cellar } }
spec:
  addresses: [10.77.0.11]
  fencing: [[pdu]]
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2, labels: { room: cellar } }
spec:
  addresses: [10.77.0.12]
  fencing: [[pdu]]
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n3, labels: { room: attic } }
spec:
  addresses: [10.77.0.13]
  fencing: [[pdu]]
