# A web server whose page follows it from node to node. On a real cluster, its agent would be `systemd:nginx`.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: web }
spec:
  agent: ocf:playground:process
  params: { command: hafen playground serve @PORT@ srv/web.txt }
  files:
    /srv/web.txt: { text: "served by {{ node.name }}\n" }
  health: { http: "http://127.0.0.1:@PORT@/" }
