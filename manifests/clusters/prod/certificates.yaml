# Documents that only one cluster uses are next to its Overlay.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: certificates }
spec:
  agent: systemd:certificates.service
---
apiVersion: hafen/v1alpha1
kind: Colocation
metadata: { name: certificates-with-web }
spec: { resource: certificates, with: { resource: web } }
