# The three nodes of the playground, and the device that switches them off.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: playground }
spec:
  # A fenced node stays off until `hafen playground on NODE`. By default, hafen would switch it on again.
  fencing: { action: "Off", maxFences: 100 }
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: switch }
spec: { agent: fence_playground }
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
