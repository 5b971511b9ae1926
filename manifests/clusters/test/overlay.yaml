# A small test cluster. A failed service may stay down until somebody fixes it.
apiVersion: hafen/v1alpha1
kind: Overlay
metadata: { name: test }
spec:
  bases: [../base]
  values:
    cluster: test
    network: 198.51.100
    failures: 1
    spare: [n2, n3]
  patches:
    - kind: Resource
      name: web-server
      spec: { operations: { monitor: { interval: 1m } } }
      remove: [operations.start, operations.stop]
