# Redis with replicas. The primary accepts writes and has the address. Clients log in with the secret `password`.
#
# Once on each node: apt install redis-server && systemctl disable --now redis-server
#
# Lost writes: replication is asynchronous, so a failover can lose the newest writes. A planned move loses none. After
# a failover, the previous primary keeps its files in /var/lib/redis/before-TIME. hafen never deletes those.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: sessions }
spec:
  agent: systemd:redis-server
  address: 10.77.0.105/24
  database: { engine: Redis, data: /var/lib/redis }
  secrets:
    password: { file: /etc/hafen/secrets/sessions-password }
  files:
    /etc/redis-sessions/settings.conf: { template: redis.conf.j2 }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: sessions-replicas }
spec:
  resource: sessions
  nodes: [n1, n2]
  promotable: {}
---
# This node is promoted first. The other nodes replace their data with its data.
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: sessions-first-primary }
spec: { resource: sessions-replicas, nodes: [n1], role: Promoted, strength: Preferred, weight: 10 }
