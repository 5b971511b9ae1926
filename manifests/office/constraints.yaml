# The directory starts first; then files and mail, in any order; reports last.
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: boot }
spec:
  sets:
    - members: [directory]
    - members: [files, mail]
      sequential: false
    - members: [reports]
---
# Reports run on the same node as mail; files and mail run in the same room as the directory.
apiVersion: hafen/v1alpha1
kind: Colocation
metadata: { name: reports-with-mail }
spec:
  resource: reports
  with: { resource: mail }
---
apiVersion: hafen/v1alpha1
kind: Colocation
metadata: { name: one-room }
spec:
  sets:
    - members: [files, mail]
      sequential: false
    - members: [directory]
  strength: Preferred
  nodeLabel: room
---
# Excludes nodes that are known to have lost the network.
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: mail-needs-the-network }
spec:
  resource: mail
  strength: Forbidden
  nodes:
    rule: { key: pingd, operator: Less, value: "1" }
---
# The attic is quiet at night and warm by day.
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: attic-at-night }
spec:
  resource: directory
  strength: Preferred
  weight: 50
  nodes:
    rule:
      all:
        - { key: room, operator: Equal, value: attic }
        - any:
            - { calendar: { hours: -6 } }
            - { calendar: { hours: 20- } }
