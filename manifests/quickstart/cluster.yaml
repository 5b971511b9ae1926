# Three nodes and a web server behind a virtual address: the smallest useful cluster.
#
# Shows: a Cluster with all defaults, three voters with two networks each, one fencing device for all of them, and a
# service with its address and its config file.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: quickstart }
spec: {}
---
# Can power off any of the nodes; it identifies them by their node names.
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu }
spec:
  agent: fence_lab
