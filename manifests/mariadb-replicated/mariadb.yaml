# MariaDB on two nodes, without a shared disk. The primary accepts writes and has the address.
#
# Once on each node: apt install mariadb-server mariadb-backup socat && systemctl disable --now mariadb
#
# The first primary creates an empty database, and the other node copies it. Create your users and databases on the
# primary with `mariadb`. The nodes must reach each other on `port`, and for a copy on `port` + 10000.
#
# Lost writes: none in InnoDB. Each commit waits for the replica while that is in sync. A primary
# that has none continues alone; `replication: { minInSync: 1 }` blocks its writes instead.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: invoices }
spec:
  agent: systemd:mariadb-invoices
  address: 10.77.0.106/24
  database: { engine: MariaDB, data: /var/lib/mariadb/invoices, port: 3306 }
  secrets:
    replication: { file: /etc/hafen/secrets/invoices-replication }
  files:
    /etc/mariadb-invoices/settings.conf: { template: my.cnf.j2 }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: invoices-replicas }
spec:
  resource: invoices
  nodes: [n1, n2]
  promotable: {}
---
# This node is promoted first. To start with existing data, put it into `data` there before the first push.
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: invoices-first-primary }
spec: { resource: invoices-replicas, nodes: [n1], role: Promoted, strength: Preferred, weight: 10 }
