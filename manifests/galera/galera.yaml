# MariaDB with Galera, on three or more nodes. Each server accepts writes, and one has the address.
#
# Once on each node: apt install mariadb-server rsync && systemctl disable --now mariadb
# The agent needs the commands `mysql` and `mysqld_safe`, which MariaDB 11 may have in its -compat packages.
#
# The nodes must resolve each other's names; the recipe `hosts` does that. The database is empty at first. Create
# your users and databases on any node with `mariadb`. After a stop of all servers, all nodes must be up for a start.
# Galera asks its peers for no password, so allow the ports 4444, 4567 and 4568 only between the nodes.
#
# Lost writes: none in InnoDB tables, because each commit has reached all servers before it is acknowledged.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: stock }
spec:
  agent: ocf:heartbeat:galera
  address: 10.77.0.107/24
  params:
    wsrep_cluster_address: gcomm://n1,n2,n3
    binary: /usr/bin/mysqld_safe
    config: /etc/galera-stock.cnf
    datadir: /var/lib/galera-stock
    log: /var/log/galera-stock.log
    pid: /run/mysqld/mysqld.pid
    socket: /run/mysqld/mysqld.sock
    check_user: root
    enable_creation: true
  files:
    /etc/galera-stock.cnf: { template: my.cnf.j2 }
    /var/lib/galera-stock: { directory: true, owner: mysql, group: mysql, mode: "0750" }
  operations:
    start: { timeout: 2m }
    stop: { timeout: 10m }
    # A server that has been away for long copies the whole database.
    promote: { timeout: 30m }
    demote: { timeout: 10m }
    monitor: { interval: 3s, timeout: 60s }
    monitorPromoted: { interval: 3s, timeout: 60s }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: stock-servers }
spec:
  resource: stock
  nodes: [n1, n2, n3]
  promotable: { max: 3 }
