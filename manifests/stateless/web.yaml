# Once on n1 and n2: apt install nginx && systemctl disable --now nginx
#
# Lost writes: the service must keep no data. On a node that is lost, it may still run without its address.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: web }
spec:
  agent: systemd:nginx
  address: 10.77.0.100/24
  stateless: true
  health: { http: "http://127.0.0.1/", interval: 2s }
