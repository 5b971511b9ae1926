apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: shop }
spec: {}
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1, labels: { rack: a } }
spec: { addresses: [192.0.2.1], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2, labels: { rack: a } }
spec: { addresses: [192.0.2.2], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n3, labels: { rack: b } }
spec: { addresses: [192.0.2.3], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu }
spec:
  agent: fence_apc
  params: { ip: 192.0.2.100, username: admin }
  secrets: { password: { file: /etc/hafen/secrets/pdu } }
