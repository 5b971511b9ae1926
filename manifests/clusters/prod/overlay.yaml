# The production cluster.
apiVersion: hafen/v1alpha1
kind: Overlay
metadata: { name: prod }
spec:
  bases: [../base]
  values:
    cluster: prod
    network: 192.0.2
    quorumLoss: Freeze
  patches:
    # nginx has many certificates to read here.
    - kind: Resource
      name: web-server
      spec:
        operations: { start: { timeout: 2m } }
