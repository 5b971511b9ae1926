# The file /etc/hosts, with the names of all nodes. hafen saves the present file, and restores it if you remove this.
#
# It needs no package. Copy the other lines of your present file into `text`. This adds the address of a service:
#   {{ service("db").address }} db
#
# Lost writes: a change by hand is undone within seconds. The edited file is kept in /var/lib/hafen/files/edits.
apiVersion: hafen/v1alpha1
kind: Files
metadata: { name: hostnames }
spec:
  nodes: [n1, n2]
  files:
    /etc/hosts:
      adopt: true
      onDrift: Restore
      text: |
        127.0.0.1 localhost
        ::1 localhost ip6-localhost ip6-loopback
        {% for each in nodes %}
        {{ each.address }} {{ each.name }}
        {% endfor %}
