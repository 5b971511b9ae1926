# Once on each node: apt install mariadb-server lvm2 drbd-utils && systemctl disable --now mariadb
#
# The first start creates the volume in the volume group vg0 of both nodes, and copies the database of n1 to it.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db }
spec:
  agent: systemd:mariadb
  nodes: [n1, n2]
  address: 10.77.0.102/24
  volumes:
    data: { path: /var/lib/mysql, size: 20GiB, volume: vg0, owner: mysql, initial: { copyFrom: n1 } }
  files:
    /etc/mysql/mariadb.conf.d/90-hafen.cnf:
      text: |
        [mysqld]
        bind-address = *
  operations:
    # The recovery after a crash can take minutes.
    start: { timeout: 10m }
---
# Only a preference: if rack a is down, the database runs in rack b.
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: db-on-rack-a }
spec:
  resource: db
  nodes: { matchLabels: { rack: a } }
  strength: Preferred
  weight: 200
