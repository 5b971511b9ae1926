apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: single }
spec: { fencing: { enabled: false } }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1 }
spec: { addresses: [10.77.0.11, 10.78.0.11] }
