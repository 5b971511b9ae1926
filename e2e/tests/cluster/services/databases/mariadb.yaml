# MariaDB with semi-synchronous replication.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db }
spec:
  agent: ocf:heartbeat:mariadb
  params:
    binary: /usr/sbin/mariadbd
    config: /etc/db.cnf
    datadir: /var/lib/db
    log: /var/log/db.log
    pid: /run/mysqld/mysqld.pid
    socket: /run/mysqld/mysqld.sock
    node_list: n1 n2
    replication_user: agent
    test_user: agent
    test_table: shop.orders
  secrets:
    replication_passwd: { file: /etc/db.password }
    test_passwd: { file: /etc/db.password }
  operations:
    start: { timeout: 120s }
    stop: { timeout: 120s }
    promote: { timeout: 120s }
    demote: { timeout: 120s }
    notify: { timeout: 120s }
    monitor: { interval: 3s, timeout: 60s }
    monitorPromoted: { interval: 3s, timeout: 60s }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: copies }
spec: { resource: db, max: 2, promotable: { max: 1 }, notify: true }
---
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: has-data }
spec: { resource: copies, nodes: [n1, n2], strength: Required, discovery: Exclusive }
