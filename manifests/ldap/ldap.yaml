# Two LDAP servers. The primary accepts writes and has the address; the other server replicates from it.
#
# Once on n1 and n2:
#   apt install slapd ldap-utils && systemctl disable --now slapd
#   put the admin's password into /etc/hafen/secrets/ldap-admin
# Once on n2, and on n1 unless it has your directory: move the files in /var/lib/ldap away.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: ldap }
spec:
  agent: systemd:slapd
  params: { suffix: "dc=example,dc=org" }
  secrets: { admin: { file: /etc/hafen/secrets/ldap-admin } }
  address: 10.77.0.101/24
  files:
    /etc/systemd/system/slapd.service: { template: slapd.service }
    /etc/ldap/slapd.conf: { template: slapd.conf.j2, group: openldap, mode: "0640" }
    /usr/local/sbin/ldap-in-sync: { template: ldap-in-sync.j2, mode: "0755" }
    /usr/local/sbin/ldap-rejoin: { template: ldap-rejoin.j2, mode: "0755" }
  check: [slaptest, -u, -f, /etc/ldap/slapd.conf]
  promoteIf: [/usr/local/sbin/ldap-in-sync]
  rejoin: [/usr/local/sbin/ldap-rejoin]
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: ldap-pair }
spec: { resource: ldap, max: 2, promotable: {} }
---
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: ldap-nodes }
spec: { resource: ldap-pair, nodes: [n1, n2], strength: Required }
---
# The node that has the initial data is promoted first.
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: ldap-begins-here }
spec: { resource: ldap-pair, nodes: [n1], role: Promoted, strength: Preferred, weight: 10 }
---
# Every node is a client, and uses only the floating address.
apiVersion: hafen/v1alpha1
kind: Files
metadata: { name: ldap-clients }
spec:
  files:
    /etc/ldap/ldap.conf:
      text: |
        URI ldap://{{ service("ldap").address }}
        BASE {{ service("ldap").params.suffix }}
      adopt: true
