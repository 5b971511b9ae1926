apiVersion: hafen/v1alpha1
kind: VirtualMachine
metadata: { name: shop }
spec:
  memory: 16MiB
  disks: { root: { image: writer, size: 8MiB, volume: vg0, nodes: [n1, n2] } }
  domain: shop.xml.j2
  shutdownTimeout: 20s
