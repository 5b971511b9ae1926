# Both power supplies of a node are in one fencing level: the node is off only when both are off.
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1, labels: { rack: a } }
spec:
  addresses: [10.77.0.11, 10.78.0.11]
  fencing: [[pdu-a, pdu-b]]
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2, labels: { rack: b } }
spec:
  addresses: [10.77.0.12, 10.78.0.12]
  fencing: [[pdu-a, pdu-b]]
