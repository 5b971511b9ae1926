# PostgreSQL with Debian's unit, promoted in place. It removes standby.signal itself at its promotion, so that is no file
# of the set: every start makes it.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: pg }
spec:
  agent: systemd:postgresql@VERSION-pair
  params: { data: /var/lib/postgresql/VERSION/pair }
  address: 10.77.0.104/24
  files:
    /run/systemd/system/postgresql@VERSION-pair.service.d/standby.conf:
      text: |
        [Service]
        ExecStartPre=/usr/bin/install -o postgres -m 600 /dev/null {{ params.data }}/standby.signal
    /etc/postgresql/VERSION/pair/conf.d/pair.conf:
      text: |
        listen_addresses = '*'
        wal_keep_size = 16MB
        wal_retrieve_retry_interval = 200ms
        primary_conninfo = 'host={% for home in service().homes if home.name != node.name %}{{ home.address }}{% endfor %} port=5544'
    /usr/local/sbin/pg-pair:
      mode: "0755"
      text: |
        #!/bin/sh
        is() { [ "$(runuser -u postgres -- psql -p 5544 -Atc "SELECT $1")" = t ]; }
        case $1 in
        in-sync) is "status = 'streaming' AND latest_end_lsn - flushed_lsn < 1000000 FROM pg_stat_wal_receiver" ;;
        {% if promoted %}
        role) is "CASE WHEN pg_is_in_recovery() THEN pg_promote() ELSE pg_reload_conf() END" ;;
        {% else %}
        role) systemctl restart postgresql@VERSION-pair && is "pg_is_in_recovery()" ;;
        {% endif %}
        esac
  onChange: [pg-pair, role]
  promoteIf: [pg-pair, in-sync]
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: pg-pair }
spec: { resource: pg, max: 2, promotable: {} }
---
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: pg-nodes }
spec: { resource: pg-pair, nodes: [n1, n2], strength: Required }
---
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: pg-begins-here }
spec: { resource: pg-pair, nodes: [n1], role: Promoted, strength: Preferred, weight: 10 }
