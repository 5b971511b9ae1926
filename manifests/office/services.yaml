apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: directory }
spec: { agent: "systemd:slapd" }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: files }
spec: { agent: "systemd:smbd" }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: mail }
spec: { agent: "systemd:postfix" }
---
# Reports only read the mail, so they stay down rather than cause mail to move.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: reports }
spec: { agent: "systemd:reports", influence: WhileStopped }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: reachable }
spec:
  agent: ocf:pacemaker:ping
  params: { host_list: 10.77.0.1, name: pingd }
---
# Runs on every node and sets the `pingd` attribute that a Location rule uses.
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: reachable-everywhere }
spec: { resource: reachable }
