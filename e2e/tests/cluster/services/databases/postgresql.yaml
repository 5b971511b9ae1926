# PostgreSQL with a synchronous standby, which follows the address of the primary.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db }
spec:
  agent: ocf:heartbeat:pgsql
  params:
    pgctl: /usr/local/pg/pg_ctl
    psql: /usr/local/pg/psql
    pgdata: /var/lib/postgresql/db
    socketdir: /run/postgresql
    logfile: /var/log/postgresql/db.log
    rep_mode: sync
    node_list: n1 n2
    master_ip: 10.77.0.100
    restore_command: /bin/false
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
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: primary }
spec:
  agent: ocf:heartbeat:IPaddr2
  params: { ip: 10.77.0.100, cidr_netmask: "24", nic: eth0 }
---
apiVersion: hafen/v1alpha1
kind: Colocation
metadata: { name: address-with-primary }
spec: { resource: primary, with: { resource: copies, role: Promoted } }
---
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: primary-before-address }
spec: { first: { resource: copies, action: Promote }, then: { resource: primary } }
