# Name servers for one zone, which is in git. The address is on one of the nodes where BIND runs.
#
# Once on each node: apt install bind9 bind9-dnsutils && systemctl disable --now named
#
# Set `zone`, and write the records into zone.j2.
#
# Lost writes: none. Every node has the zone from git, and dynamic updates are refused.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: mydns }
spec:
  agent: systemd:named
  address: 10.77.0.106/24
  params:
    zone: example.org
    # The addresses of name servers outside of the cluster that may transfer the zone.
    secondaries: []
  files:
    /etc/bind/named.conf.local:
      adopt: true
      text: |
        zone "{{ params.zone }}" {
          type primary;
          file "/etc/bind/db.mydns";
          allow-transfer { {{ (params.secondaries or ["none"]) | join("; ") }}; };
        };
    /etc/bind/db.mydns: { template: zone.j2 }
    /usr/local/sbin/bind-mydns: { template: control.sh.j2, mode: "0755" }
  check: [/usr/local/sbin/bind-mydns, check]
  onChange: [/usr/local/sbin/bind-mydns, reload]
  health: { command: [/usr/local/sbin/bind-mydns, health], interval: 2s }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: mydns-servers }
spec:
  resource: mydns
  nodes: [n1, n2]
