# PostgreSQL with synchronous replication. The primary accepts writes and has the address.
#
# Once on each node: apt install postgresql && systemctl disable --now postgresql
#
# The first primary creates an empty database cluster, and the other nodes copy it. Create your roles and databases on
# the primary with `runuser -u postgres psql`. Clients from the network `clients` log in with a password.
#
# Lost writes: none. Each commit waits for the replicas that are in sync, and no other one is promoted. A primary
# that has none continues alone; `replication: { minInSync: 1 }` blocks its writes instead.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: orders }
spec:
  agent: systemd:postgresql-orders
  address: 10.77.0.104/24
  database: { engine: PostgreSQL, data: /var/lib/postgresql/orders, port: 5432 }
  params: { clients: [10.77.0.0/24] }
  secrets:
    replication: { file: /etc/hafen/secrets/orders-replication }
  files:
    /etc/postgresql-orders/settings.conf: { template: postgresql.conf.j2 }
    /etc/postgresql-orders/pg_hba.conf: { template: pg_hba.conf.j2 }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: orders-replicas }
spec:
  resource: orders
  nodes: [n1, n2]
  promotable: {}
---
# This node is promoted first. To start with existing data, put it into `data` there before the first push.
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: orders-first-primary }
spec: { resource: orders-replicas, nodes: [n1], role: Promoted, strength: Preferred, weight: 10 }
