# Galera: every copy that is promoted takes writes.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db }
spec:
  agent: ocf:heartbeat:galera
  params:
    binary: /usr/bin/mysqld_safe
    config: /etc/db.cnf
    datadir: /var/lib/db
    log: /var/log/db.log
    pid: /run/mysqld/mysqld.pid
    socket: /run/mysqld/mysqld.sock
    wsrep_cluster_address: gcomm://n1,n2,n3
    check_user: root
  operations:
    start: { timeout: 120s }
    stop: { timeout: 120s }
    promote: { timeout: 120s }
    demote: { timeout: 120s }
    monitor: { interval: 3s, timeout: 60s }
    monitorPromoted: { interval: 3s, timeout: 60s }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: copies }
spec: { resource: db, max: 3, promotable: { max: 3 } }
