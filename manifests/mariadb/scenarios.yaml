# Failures that this cluster must survive. Simulate them: hafen simulate manifests/mariadb --suite manifests/mariadb
apiVersion: hafen/v1alpha1
kind: Scenario
metadata: { name: a-node-dies }
spec:
  steps:
    - nodeDown: [n1]
  expect:
    placed: { mydb: [n2] }
    fenced: [n1]
    homeless: []
    quorum: true
---
# The second fencing level handles this case.
apiVersion: hafen/v1alpha1
kind: Scenario
metadata: { name: a-power-strip-and-a-node-die }
spec:
  steps:
    - deviceDown: [pdu-a]
      nodeDown: [n1]
  expect:
    placed: { mydb: [n2] }
    homeless: []
---
# hafen never assumes that a node is off: its services wait for `hafen fence confirm`, or until the node reboots.
apiVersion: hafen/v1alpha1
kind: Scenario
metadata: { name: without-any-fencing-it-waits }
spec:
  steps:
    - deviceDown: [pdu-a, pdu-b]
      nodeDown: [n1]
  expect:
    homeless: [mydb, mydb-address, mydb-disk]
    fenced: []
---
# After a failed stop the node is fenced, and the database starts elsewhere.
apiVersion: hafen/v1alpha1
kind: Scenario
metadata: { name: a-database-that-hangs }
spec:
  steps:
    - fail:
        - { resource: mydb, operation: Monitor, node: n1 }
        - { resource: mydb, operation: Stop, node: n1 }
  expect:
    placed: { mydb: [n2] }
    fenced: [n1]
---
# With two of three nodes down there is no quorum; when one of them returns, the database runs again.
apiVersion: hafen/v1alpha1
kind: Scenario
metadata: { name: the-majority-is-lost-and-comes-back }
spec:
  steps:
    - nodeDown: [n1, n2]
    - nodeUp: [n2]
  expect:
    placed: { mydb: [n2] }
    quorum: true
