apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: vm }
spec:
  # Every instruction of the hosts is emulated.
  detection: { heartbeat: 500ms, suspectAfter: 15s }
  fencing: { maxFences: 100 }
  hosts: { connect: Tcp }
  images: { writer: { file: /opt/hafen/writer.img, sha256: "SHA256" } }
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu }
spec: { agent: fence_lab }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1 }
spec: { addresses: [10.79.7.1], role: Agent, fencing: [[pdu]], capacity: { memory: 256 } }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2 }
spec: { addresses: [10.79.7.2], role: Agent, fencing: [[pdu]], capacity: { memory: 256 } }
