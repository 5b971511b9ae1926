# A small office: constraints over many resources at once.
#
# Shows: sets in Order and Colocation, a Location rule with an attribute and a calendar, colocation by a node label,
# and a resource that never causes another running resource to move.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: office }
spec: {}
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu }
spec:
  agent: fence_lab
