# A web server with TLS on one node at a time. The secret `tls` has the certificate chain and the key in PEM format.
#
# Once on each node: apt install nginx procps && systemctl disable --now nginx
#
# Set `hosts`, and adapt site.conf.j2. A renewed certificate reloads the server.
#
# Lost writes: files that are written on the node, such as uploads, stay there. What is in `files` is on every node.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: shop }
spec:
  agent: systemd:nginx
  nodes: [n1, n2]
  address: 10.77.0.107/24
  params: { hosts: [www.example.org] }
  secrets:
    tls: { file: /etc/hafen/secrets/shop-tls }
  files:
    /etc/nginx/conf.d/shop.conf: { template: site.conf.j2 }
    /etc/nginx/shop.pem: { text: "{{ secrets.tls | safe }}\n" }
    /var/www/shop/index.html: { text: "served by {{ node.name }}\n" }
    /usr/local/sbin/nginx-shop: { template: control.sh.j2, mode: "0755" }
  check: [/usr/local/sbin/nginx-shop, check]
  onChange: [/usr/local/sbin/nginx-shop, reload]
  health: { http: "https://127.0.0.1/", interval: 2s }
