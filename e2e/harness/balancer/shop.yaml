apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: api }
spec:
  agent: ocf:lab:Api
  params: { version: "param-1" }
  files: { /etc/api.conf: { text: "file-1" } }
  operations: { start: { timeout: 10s } }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: apis }
spec: { resource: api, nodes: [n1, n2, n3], update: { atLeast: 1, minHealthy: 500ms } }
---
apiVersion: hafen/v1alpha1
kind: Balancer
metadata: { name: shop }
spec:
  address: 10.77.0.80/24
  port: 443
  backends: { resource: apis, port: 8080 }
  check: { path: /health }
  tls: { certificate: { file: /etc/shop.pem } }
