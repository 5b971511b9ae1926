# Containers, a virtual machine and a remote node that does not run hafen, as found in Pacemaker clusters.
#
# Shows: a Bundle, a guest node (its virtual machine, its connection, its Node) and a remote node. This version supports
# them only in plans (`hafen plan DIR --state FILE`) and does not run them: `hafen validate` reports HA0526.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: containers }
spec: {}
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu }
spec:
  agent: fence_lab
