# This guest's disk is on two volumes that DRBD replicates.
apiVersion: hafen/v1alpha1
kind: VirtualMachine
metadata: { name: shop }
spec:
  memory: 2GiB
  disks: { root: { image: debian-12, size: 20GiB, volume: vg0, nodes: [n1, n2] } }
  networks: [{ bridge: br0, address: 192.0.2.50/24, gateway: 192.0.2.254, dns: [192.0.2.254] }]
  login:
    user: admin
    sshKeys: ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g replace-with-your-key"]
  health: { tcp: "192.0.2.50:22" }
  backup: { directory: /srv/backups, every: 24h, at: "02:00", keep: 7 }
---
# This guest's disk is in a directory that the nodes share. It gets its address by DHCP, and `hafen vm list` shows it.
apiVersion: hafen/v1alpha1
kind: VirtualMachine
metadata: { name: wiki }
spec:
  memory: 2GiB
  disks: { root: { image: debian-12, size: 20GiB, folder: /srv/images } }
  networks: [{ bridge: br0 }]
  login:
    user: admin
    sshKeys: ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g replace-with-your-key"]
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
