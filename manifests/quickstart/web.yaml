# The service. Its address and its configuration follow it from node to node.
#
# Once on each node: apt install nginx && systemctl disable --now nginx
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: web }
spec:
  agent: systemd:nginx
  address: 10.77.0.100/24
  files:
    /etc/nginx/conf.d/web.conf:
      text: |
        server { listen 8080; return 200 "served by {{ node.name }}\n"; }
  check: [nginx, -t]
  onChange: Reload
  health: { http: "http://127.0.0.1:8080/" }
