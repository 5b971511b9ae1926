# The database and its address. /srv/shared is mounted on every node (NFS, for instance), so nothing mounts it here;
# fencing ensures that only one node at a time has the database open.
apiVersion: hafen/v1alpha1
kind: Group
metadata: { name: db }
spec:
  members: [db-ip, mariadb]
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db-ip }
spec:
  agent: ocf:heartbeat:IPaddr2
  params:
    ip: 10.77.0.101
    cidr_netmask: "24"
    nic: eth0
  operations:
    monitor: { interval: 10s, timeout: 20s }
---
# `mysql` is the agent for one server; `mariadb` is the one for replication. Every acknowledged row is on the disk
# (`innodb-flush-log-at-trx-commit=1`): the next node finds it there.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: mariadb }
spec:
  agent: ocf:heartbeat:mysql
  params:
    binary: /usr/sbin/mariadbd
    client_binary: /usr/bin/mariadb
    config: /etc/mysql/my.cnf
    datadir: /srv/shared/mysql
    user: mysql
    group: mysql
    log: /var/log/mysqld.log
    pid: /run/mysqld/mysqld.pid
    socket: /run/mysqld/mysqld.sock
    additional_parameters: --bind-address=10.77.0.101 --innodb-flush-log-at-trx-commit=1 --skip-name-resolve
  operations:
    start: { timeout: 120s }
    stop: { timeout: 120s }
    monitor: { interval: 10s, timeout: 30s }
