# On two volumes that DRBD keeps equal.
apiVersion: hafen/v1alpha1
kind: VirtualMachine
metadata: { name: shop }
spec:
  memory: 2GiB
  disks: { root: { image: debian-12, size: 20GiB, volume: vg0, nodes: [n1, n2] } }
  networks: [{ bridge: br0 }]
---
# In a folder that the hosts share.
apiVersion: hafen/v1alpha1
kind: VirtualMachine
metadata: { name: wiki }
spec:
  memory: 2GiB
  disks: { root: { image: debian-12, size: 20GiB, folder: /srv/images } }
  networks: [{ bridge: br0 }]
  cloudInit: wiki-init.yaml.j2
---
# Constraints name guests like any resource.
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: shop-first }
spec:
  first: { resource: shop }
  then: { resource: wiki }
  strength: Advisory
