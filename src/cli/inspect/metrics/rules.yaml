# Alert rules for hafen, from `hafen metrics --rules`. Prometheus should scrape every node.
groups:
  - name: hafen
    rules:
      # Every node reports on the whole cluster. The alerts use the nodes with a quorum, or all nodes if none has one.
      - record: instance:hafen_quorum:current
        expr: hafen_quorum >= on (cluster) group_left () max by (cluster) (hafen_quorum)

      - alert: HafenQuorumLost
        expr: max by (cluster) (hafen_quorum) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster }}: No node has a quorum"
          description: Nothing can fail over. Run `hafen status` on a node that is still up.

      - alert: HafenClusterUnreachable
        expr: >-
          max by (cluster) (max_over_time(hafen_quorum{cluster!=""}[1d]) unless on (instance) hafen_quorum)
          unless on (cluster) hafen_quorum
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster }}: Prometheus reaches no node"
          description: Run `systemctl status hafen` on a node. If that runs, look for the token in `hafen token --list`.

      - alert: HafenResourceDown
        expr: max by (cluster, resource) (hafen_resource_down and on (cluster, instance) instance:hafen_quorum:current) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.resource }} is down"
          description: Run `hafen why {{ $labels.resource }}`.

      - alert: HafenRedundancyLost
        expr: >-
          max by (cluster) (hafen_survivable_losses and on (cluster, instance) instance:hafen_quorum:current) == 0
          and on (cluster) count by (cluster, instance) (hafen_node_online) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: The next lost node causes an outage"
          description: Run `hafen status`. If it is healthy, `hafen overview --losses` shows what the manifests lack.

      - alert: HafenNodeLost
        expr: max by (cluster, node) (hafen_node_lost and on (cluster, instance) instance:hafen_quorum:current) == 1
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} is lost"
          description: Run `hafen status` on another node.

      - alert: HafenLinkDown
        expr: hafen_link_up == 0 and on (cluster, instance, node) hafen_node_online == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.instance }} does not hear {{ $labels.node }} on link {{ $labels.link }}"
          description: Run `hafen status` there, and check the cables and the switch of that link.

      - alert: HafenInstancesMissing
        expr: >-
          max by (cluster, resource) (
            0 < hafen_resource_instances_running < hafen_resource_instances_wanted
            and on (cluster, instance) instance:hafen_quorum:current
          )
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.resource }} has too few instances"
          description: Run `hafen why {{ $labels.resource }}`.

      # If the cluster was not scraped 15 minutes ago, the last count before that gap takes its place.
      - alert: HafenResourceFailed
        expr: >-
          max by (cluster, resource, node) (hafen_resource_failures) > 0
          unless max by (cluster, resource, node) (hafen_resource_failures)
            <= max by (cluster, resource, node) (
              hafen_resource_failures offset 15m
              or (last_over_time(hafen_resource_failures[1d] offset 15m) unless on (cluster) hafen_quorum offset 15m)
            )
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.resource }} has failed on {{ $labels.node }}"
          description: Run `hafen logs {{ $labels.resource }}`.

      - alert: HafenReplicaBehind
        expr: max by (cluster, resource, node) (hafen_replica_in_sync and on (cluster, instance) instance:hafen_quorum:current) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: The replica of {{ $labels.resource }} on {{ $labels.node }} could not take over"
          description: Run `hafen status`.

      - alert: HafenDiskBehind
        expr: max by (cluster, disk, node) (hafen_disk_in_sync and on (cluster, instance) instance:hafen_quorum:current) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: The disk {{ $labels.disk }} is not current on {{ $labels.node }}"
          description: Run `hafen status`.

      - alert: HafenFencingDeviceFailing
        expr: max by (cluster, device) (hafen_fencing_device_failing and on (cluster, instance) instance:hafen_quorum:current) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: The fencing device {{ $labels.device }} fails its check"
          description: Run `hafen fence check`.

      - alert: HafenFencingUnverified
        expr: >-
          max by (cluster, node, level) (hafen_fencing_level_verified) == 0
          or min by (cluster, node, level) (hafen_fencing_level_proof_age_seconds) > 365 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: Fencing level {{ $labels.level }} of {{ $labels.node }} was not tested within a year"
          description: >-
            On another node, run `hafen drain {{ $labels.node }}`,
            `hafen fence test {{ $labels.node }} --level {{ $labels.level }}` and `hafen undrain {{ $labels.node }}`.

      - alert: HafenVolumeNearlyFull
        expr: >-
          max by (cluster, disk) (hafen_volume_used_bytes / (hafen_volume_used_bytes + hafen_volume_available_bytes)
          and on (cluster, instance) instance:hafen_quorum:current) > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: The volume {{ $labels.disk }} is nearly full"
          description: Run `hafen status`.

      - alert: HafenOverrideForgotten
        expr: max by (cluster, kind, scope) (hafen_override_age_seconds and on (cluster, instance) instance:hafen_quorum:current) > 86400
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.cluster }}: The {{ $labels.kind }} of {{ $labels.scope }} is older than a day"
          description: Run `hafen overview`, which names the command that ends it.

      - alert: HafenDegraded
        expr: max by (cluster) (hafen_health{state="degraded"} and on (cluster, instance) instance:hafen_quorum:current) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: The cluster is degraded"
          description: Run `hafen status`.

      - alert: HafenWarning
        expr: max by (cluster, subject) (hafen_problem{severity="warning"} and on (cluster, instance) instance:hafen_quorum:current) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: There is a warning about {{ $labels.subject }}"
          description: Run `hafen status`.
