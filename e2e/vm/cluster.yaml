# The cluster of systemd.sh. Emulated machines are some thirty times slower, so all times are long.
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: vm }
spec:
  detection: { heartbeat: 1s, suspectAfter: 15s }
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu }
spec: { agent: fence_lab }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1 }
spec: { addresses: [10.79.7.1], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2 }
spec: { addresses: [10.79.7.2], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n3 }
spec: { addresses: [10.79.7.3], role: Witness }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: drbd }
spec:
  agent: ocf:linbit:drbd
  params: { drbd_resource: db }
  operations:
    start: { timeout: 3m }
    stop: { timeout: 3m }
    promote: { timeout: 3m }
    demote: { timeout: 3m }
    notify: { timeout: 3m }
    monitor: { interval: 30s, timeout: 2m }
    monitorPromoted: { interval: 2m, timeout: 2m }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: disk }
spec: { resource: drbd, max: 2, promotable: { max: 1 }, notify: true }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: fs }
spec:
  agent: ocf:heartbeat:Filesystem
  params: { device: /dev/drbd0, directory: /srv/db, fstype: ext4 }
  operations:
    start: { timeout: 3m }
    stop: { timeout: 3m }
    monitor: { interval: 1h, timeout: 2m }
---
# No monitor runs during the test, so only an event can tell that it died.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: mariadb }
spec:
  agent: ocf:heartbeat:mysql
  params:
    binary: /usr/sbin/mariadbd
    config: /etc/mysql/my.cnf
    datadir: /srv/db/mysql
    pid: /run/mysqld/mysqld.pid
    socket: /run/mysqld/mysqld.sock
  operations:
    start: { timeout: 3m }
    stop: { timeout: 3m }
    monitor: { interval: 1h, timeout: 2m }
---
# Its stop has the default time-out.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: shop }
spec: { agent: "systemd:shop", operations: { start: { timeout: 3m }, monitor: { interval: 1m, timeout: 2m } } }
---
apiVersion: hafen/v1alpha1
kind: Group
metadata: { name: db }
spec: { members: [fs, mariadb, shop] }
---
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: disk-before-db }
spec: { first: { resource: disk, action: Promote }, then: { resource: db, action: Start } }
---
apiVersion: hafen/v1alpha1
kind: Colocation
metadata: { name: db-with-disk }
spec: { resource: db, with: { resource: disk, role: Promoted } }
