# This guest's disk is on two volumes that DRBD replicates.
apiVersion: hafen/v1alpha1
kind: VirtualMachine
metadata: { name: shop }
spec:
  memory: 2GiB
  disks: { root: { image: debian-12, size: 20GiB, volume: vg0, nodes: [n1, n2] } }
  networks: [{ bridge: br0 }]
---
# This guest's disk is in a directory that the nodes share.
apiVersion: hafen/v1alpha1
kind: VirtualMachine
metadata: { name: wiki }
spec:
  memory: 2GiB
  disks: { root: { image: debian-12, size: 20GiB, folder: /srv/images } }
  networks: [{ bridge: br0 }]
  cloudInit: wiki-init.yaml.j2
---
# Constraints refer to guests like any other resource.
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: shop-first }
spec:
  first: { resource: shop }
  then: { resource: wiki }
  strength: Advisory
