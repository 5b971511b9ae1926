# The cluster of the quickstart, so that this example can be validated and simulated.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: nfs }
spec: {}
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu }
spec: { agent: fence_lab }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1 }
spec: { addresses: [10.77.0.11, 10.78.0.11], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2 }
spec: { addresses: [10.77.0.12, 10.78.0.12], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n3 }
spec: { addresses: [10.77.0.13, 10.78.0.13], fencing: [[pdu]] }
