# The service. Every process of a Linux host may listen on 127.0.0.100, so no address has to move, and the kernel itself
# refuses a second server there.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: web }
spec:
  agent: ocf:demo:web
  params: { ip: 127.0.0.100, port: "8080" }
  operations:
    monitor: { interval: 10s, timeout: 10s }
