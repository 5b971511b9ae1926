# Two nodes that run virtual machines, as a pair. docs/machines.md lists what the nodes need.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: office }
spec:
  pair: {}
  survive: 1
  hosts: { link: 1 }
  images:
    debian-12:
      # Take a dated image from cloud.debian.org, and its checksum from the file SHA512SUMS beside it.
      url: https://images.example.org/debian-12-genericcloud-amd64.qcow2
      sha512: 5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f5b0f
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1 }
spec:
  addresses: [192.0.2.1, 198.51.100.1]
  capacity: { memory: 61440 }
  fencing: [[bmc-n1], [pdu]]
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: bmc-n1 }
spec:
  agent: fence_ipmilan
  params: { ip: 203.0.113.1, username: hafen }
  secrets: { password: { file: /etc/hafen/secrets/bmc } }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2 }
spec:
  addresses: [192.0.2.2, 198.51.100.2]
  capacity: { memory: 61440 }
  fencing: [[bmc-n2], [pdu]]
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: bmc-n2 }
spec:
  agent: fence_ipmilan
  params: { ip: 203.0.113.2, username: hafen }
  secrets: { password: { file: /etc/hafen/secrets/bmc } }
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu }
spec:
  agent: fence_apc_snmp
  params: { ip: 203.0.113.9 }
  targets: { n1: "1", n2: "2" }
