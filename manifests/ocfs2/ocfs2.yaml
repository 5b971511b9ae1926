# An OCFS2 file system that several nodes mount at once, from a shared disk. Prefer NFS or CephFS if you have them.
#
# Once on each node: apt install ocfs2-tools kmod psmisc && systemctl disable --now ocfs2 o2cb
# Once on one node: mkfs.ocfs2 --node-slots 8 /dev/disk/by-label/ocfs2
#
# Each node's name must be its hostname, and TCP port 7777 must be open. OCFS2 has a quorum of its own: it resets a node
# that loses the disk or the first network. After the loss of a node, the others wait for its locks for over a minute.
#
# Lost writes: none that were synced. Programs on several nodes that write to one file must use `flock`.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: mydisk-o2cb }
spec:
  agent: systemd:o2cb
  params:
    # A node's number is its position here. So add a new node at the end, and leave a removed one in the list.
    members: [n1, n2]
  files:
    # hafen's fencing must end within the idle timeout. Otherwise the two may choose different survivors.
    /etc/default/o2cb:
      adopt: true
      text: |
        O2CB_ENABLED=true
        O2CB_BOOTCLUSTER=hafen
        O2CB_HEARTBEAT_THRESHOLD=31
        O2CB_IDLE_TIMEOUT_MS=60000
        O2CB_KEEPALIVE_DELAY_MS=2000
        O2CB_RECONNECT_DELAY_MS=2000
    /etc/ocfs2/cluster.conf:
      text: |
        cluster:
          name = hafen
          heartbeat_mode = local
          node_count = {{ nodes | selectattr("name", "in", params.members) | list | length }}
        {% for name in params.members %}
        {% set number = loop.index %}
        {% for member in nodes if member.name == name %}

        node:
          cluster = hafen
          name = {{ name }}
          number = {{ number }}
          ip_address = {{ member.address }}
          ip_port = 7777
        {% endfor %}
        {% endfor %}
  # This adds new nodes while the file system stays mounted.
  onChange: [o2cb, register-cluster, hafen]
  operations:
    start: { timeout: 4m }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: mydisk-mount }
spec:
  agent: ocf:heartbeat:Filesystem
  params: { directory: /srv/mydisk, device: /dev/disk/by-label/ocfs2, fstype: ocfs2 }
  # Each timeout must outlast the recovery from a lost node.
  operations:
    start: { timeout: 4m }
    stop: { timeout: 4m }
    monitor: { interval: 30s, timeout: 4m }
---
apiVersion: hafen/v1alpha1
kind: Group
metadata: { name: mydisk-stack }
spec:
  members: [mydisk-o2cb, mydisk-mount]
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: mydisk }
spec:
  resource: mydisk-stack
  nodes: [n1, n2]
  interleave: true
