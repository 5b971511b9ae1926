# Two time servers behind one address. The address is on n1, which has the better clock, whenever chrony runs there.
#
# Once on n1 and n2: apt install chrony && systemctl disable chrony
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: ntp }
spec:
  agent: systemd:chrony
  params: { clients: 10.77.0.0/24, pool: 2.debian.pool.ntp.org }
  address: 10.77.0.102/24
  files:
    /etc/chrony/chrony.conf: { template: chrony.conf.j2, adopt: true }
  check: [chronyd, -p, -f, /etc/chrony/chrony.conf]
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: ntp-pair }
spec: { resource: ntp, max: 2 }
---
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: ntp-nodes }
spec: { resource: ntp-pair, nodes: [n1, n2], strength: Required }
---
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: ntp-better-clock }
spec: { resource: ntp-address, nodes: [n1], strength: Preferred }
