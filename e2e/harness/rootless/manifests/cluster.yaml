# What the quickstart is, for machines that are no machines: everything is a process of one user on one host.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: rootless }
spec: {}
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: switch }
spec: { agent: fence_demo }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1 }
spec: { addresses: [127.0.0.1], fencing: [[switch]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2 }
spec: { addresses: [127.0.0.2], fencing: [[switch]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n3 }
spec: { addresses: [127.0.0.3], fencing: [[switch]] }
