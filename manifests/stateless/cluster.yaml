# A web server that fails over without any fencing device, as with keepalived.
#
# Shows: `stateless`, and two nodes with a witness. The witness is a small third machine that only votes.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: stateless }
spec: {}
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1 }
spec: { addresses: [10.77.0.11, 10.78.0.11] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2 }
spec: { addresses: [10.77.0.12, 10.78.0.12] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n3 }
spec: { addresses: [10.77.0.13, 10.78.0.13], role: Witness }
