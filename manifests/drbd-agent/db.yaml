# The file system, the address and the database start in this order, on the node where the disk is promoted.
apiVersion: hafen/v1alpha1
kind: Group
metadata: { name: db }
spec:
  members: [db-fs, db-ip, mariadb]
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db-fs }
spec:
  agent: ocf:heartbeat:Filesystem
  params:
    device: /dev/drbd0
    directory: /var/lib/mysql
    fstype: ext4
  operations:
    start: { timeout: 60s }
    stop: { timeout: 60s }
    monitor: { interval: 20s, timeout: 40s }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db-ip }
spec:
  agent: ocf:heartbeat:IPaddr2
  params:
    ip: 10.77.0.102
    cidr_netmask: "24"
    nic: eth0
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: mariadb }
spec:
  agent: ocf:heartbeat:mysql
  params:
    binary: /usr/sbin/mariadbd
    client_binary: /usr/bin/mariadb
    config: /etc/mysql/my.cnf
    datadir: /var/lib/mysql
    user: mysql
    pid: /run/mysqld/mysqld.pid
    socket: /run/mysqld/mysqld.sock
  operations:
    start: { timeout: 120s }
    stop: { timeout: 120s }
    monitor: { interval: 10s, timeout: 30s }
---
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: drbd-before-db }
spec:
  first: { resource: drbd-db, action: Promote }
  then: { resource: db, action: Start }
---
apiVersion: hafen/v1alpha1
kind: Colocation
metadata: { name: db-with-drbd }
spec:
  resource: db
  with: { resource: drbd-db, role: Promoted }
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
