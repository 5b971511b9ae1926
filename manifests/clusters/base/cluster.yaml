# A value inside brackets or braces needs quotes; elsewhere they are optional.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: "${cluster}" }
spec:
  quorumLoss: ${quorumLoss}
  defaults:
    failure: { threshold: "${failures}", timeout: 10m }
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu }
spec:
  agent: fence_apc
  params: { ip: "${network}.250", username: hafen }
  secrets: { password: { file: /etc/hafen/secrets/pdu } }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1 }
spec: { addresses: ["${network}.11"], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2 }
spec: { addresses: ["${network}.12"], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n3 }
spec: { addresses: ["${network}.13"], fencing: [[pdu]] }
