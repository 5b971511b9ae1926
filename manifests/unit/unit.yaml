# A systemd unit on one node at a time.
#
# Once on each node: install the unit's package, and run: systemctl disable --now myservice
#
# Lost writes: what the service writes to a local disk stays on that node. Only `files` and `volumes` follow it.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: myservice }
spec:
  agent: systemd:myservice
  nodes: [n1, n2]
  address: 10.77.0.108/24
  volumes:
    data: { path: /srv/data, size: 10GiB, volume: vg0 }
  # Without a health check, a service that hangs counts as running:
  # health: { http: "http://127.0.0.1:8080/health" }
