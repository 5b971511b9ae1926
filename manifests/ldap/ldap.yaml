# LDAP servers. The primary accepts writes and has the address; the other servers replicate from it.
#
# Once on each node: apt install slapd ldap-utils && systemctl disable --now slapd
# Then move the files in /var/lib/ldap away. To keep a directory, save it with `ldapsearch` before, and load it with
# `ldapadd` after the push.
#
# Set `suffix`. The secret `admin` is the password of cn=admin below it.
#
# Lost writes: replication is asynchronous, so a failover can lose the newest writes. A node that was away during a
# failover or move keeps its database in /var/lib/ldap/before-TIME, and copies the directory again.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: people }
spec:
  agent: systemd:slapd
  address: 10.77.0.101/24
  params:
    suffix: dc=example,dc=org
    # The position of a node here is its serverID, so add new nodes at the end, and remove none.
    servers: [n1, n2]
  secrets:
    admin: { file: /etc/hafen/secrets/people-admin }
  files:
    /etc/systemd/system/slapd.service: { template: slapd.service }
    /etc/ldap/slapd.conf: { template: slapd.conf.j2, group: openldap, mode: "0640" }
    /usr/local/sbin/ldap-in-sync: { template: ldap-in-sync.j2, mode: "0755" }
    /usr/local/sbin/ldap-position: { template: ldap-position.j2, mode: "0755" }
    /usr/local/sbin/ldap-rejoin: { template: ldap-rejoin.j2, mode: "0755" }
  check: [slaptest, -u, -f, /etc/ldap/slapd.conf]
  health: { command: [ldapwhoami, -x, -H, "ldapi:///"] }
  promoteIf: [/usr/local/sbin/ldap-in-sync]
  replication: { position: [/usr/local/sbin/ldap-position] }
  rejoin: [/usr/local/sbin/ldap-rejoin]
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: people-replicas }
spec:
  resource: people
  nodes: [n1, n2]
  promotable: {}
---
# This node is promoted first.
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: people-first-primary }
spec: { resource: people-replicas, nodes: [n1], role: Promoted, strength: Preferred, weight: 10 }
---
# Every node is a client, and uses only the floating address.
apiVersion: hafen/v1alpha1
kind: Files
metadata: { name: people-clients }
spec:
  files:
    /etc/ldap/ldap.conf:
      text: |
        {% set address = service("people").address %}
        TLS_CACERT /etc/ssl/certs/ca-certificates.crt
        URI ldap://{{ "[" ~ address ~ "]" if ":" in address else address }}
        BASE {{ service("people").params.suffix }}
      adopt: true
