# The service: first the address, then the server that listens on it.
apiVersion: hafen/v1alpha1
kind: Group
metadata: { name: web }
spec:
  members: [web-ip, web-server]
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: web-ip }
spec:
  agent: ocf:heartbeat:IPaddr2
  params:
    ip: 10.77.0.100
    cidr_netmask: "24"
    nic: eth0
  operations:
    monitor: { interval: 10s, timeout: 20s }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: web-server }
spec:
  agent: ocf:heartbeat:nginx
  params:
    configfile: /etc/nginx/nginx.conf
  operations:
    start: { timeout: 40s }
    stop: { timeout: 60s }
    monitor: { interval: 10s, timeout: 30s }
