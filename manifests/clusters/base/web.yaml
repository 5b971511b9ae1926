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
    ip: ${network}.100
    # A numeric variable is converted to a string where a string is needed.
    cidr_netmask: ${netmask}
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
---
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: web-not-on-spare }
spec:
  resource: web
  nodes: ${spare}
  strength: Avoid
