---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: images }
spec:
  agent: ocf:lab:Api
  params: { version: "images-1", unit: images, port: "8081" }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: image-servers }
spec: { resource: images, nodes: [n1, n2], update: { minHealthy: 500ms } }
---
apiVersion: hafen/v1alpha1
kind: Balancer
metadata: { name: shop }
spec:
  address: 10.77.0.80/24
  port: [443, 8443]
  redirectFrom: 80
  nodes: [n1, n2]
  tls:
    - certificate: { file: /etc/first.pem }
    - certificate: { file: /etc/shop.pem }
  backends: { resource: apis, port: 8080 }
  check: { path: /health }
  routes:
    images:
      path: /images
      backends: { resource: image-servers, port: 8081 }
      check: { path: /health }
    archive:
      host: "*.example.org"
      balance: RoundRobin
      backends:
        - { address: 10.77.0.13, port: 9001, weight: 3 }
        - { address: 10.77.0.13, port: 9002 }
    old-images:
      host: old.example.org
      path: /images
      backends: { resource: image-servers, port: 8081 }
    direct:
      port: 81
      mode: Tcp
      backends: { resource: image-servers, port: 8081 }
    admin:
      port: 82
      backends: { resource: image-servers, port: 8081 }
