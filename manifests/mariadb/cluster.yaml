# A database on shared storage, with two ways to power off each node.
#
# Shows: fencing levels in order (the second is used only when the first fails), secrets in files, and defaults for
# all resources in the Cluster.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: mariadb }
spec:
  fencing: { timeout: 60s, action: Reboot }
  defaults:
    stickiness: 100
    failure: { threshold: 3, timeout: 10m }
---
# The first level: a power strip. Each node is plugged into the outlet of its number.
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu-a }
spec:
  agent: fence_apc_snmp
  params: { ip: 10.78.0.5, username: hafen }
  secrets: { password: { file: /etc/hafen/secrets/pdu-a } }
  targets: { n1: "1", n2: "2", n3: "3" }
---
# The second level, used if the first does not respond: the strip that feeds the first one, with an outlet per node.
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu-b }
spec:
  agent: fence_apc_snmp
  params: { ip: 10.78.0.6, username: hafen }
  secrets: { password: { file: /etc/hafen/secrets/pdu-b } }
  targets: { n1: "1", n2: "2", n3: "3" }
