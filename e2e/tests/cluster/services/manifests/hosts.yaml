apiVersion: hafen/v1alpha1
kind: Files
metadata: { name: hosts }
spec:
  files:
    /etc/hosts:
      adopt: true
      text: |
        127.0.0.1 localhost
        {% for each in nodes %}
        {{ each.address }} {{ each.name }}
        {% endfor %}
        {{ service("people").node.address }} ldap-primary
  onChange: [sh, -c, "echo $(date +%s%3N) $(getent hosts ldap-primary) >>/srv/shared/reactions"]
