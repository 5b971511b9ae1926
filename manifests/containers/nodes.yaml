apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1 }
spec: { addresses: [10.77.0.11], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2 }
spec: { addresses: [10.77.0.12], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n3 }
spec: { addresses: [10.77.0.13], fencing: [[pdu]] }
---
# A remote node, managed through one of the three voters. It is fenced by a device, like any other node.
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: storage }
spec:
  role: Remote
  connection: storage-link
  fencing: [[pdu]]
---
# A guest node is fenced by stopping its virtual machine.
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: legacy }
spec:
  role: Remote
  connection: legacy-link
