# A database on a DRBD resource that you configure yourself. For a new disk, the example `drbd` is simpler.
#
# Shows: a promotable Clone, an Order and a Colocation with its promoted role, a preferred Location by label, a pair,
# and a fencing level in which both power supplies of a node must be off.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: drbd }
spec:
  pair: {}
  detection: { profile: Default }
  fencing: { enabled: true, timeout: 60s, action: Reboot }
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu-a }
spec:
  agent: fence_apc_snmp
  params: { ip: 10.78.0.5, username: hafen }
  secrets: { password: { file: /etc/hafen/secrets/pdu } }
  targets: { n1: "1", n2: "2" }
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu-b }
spec:
  agent: fence_apc_snmp
  params: { ip: 10.78.0.6, username: hafen }
  secrets: { password: { file: /etc/hafen/secrets/pdu } }
  targets: { n1: "1", n2: "2" }
