# A job that runs regularly, on one node only.
#
# It needs no package. Set `schedule` (see `man systemd.time`) and `command`, which systemd runs without a shell.
#
# Lost writes: a run is missed if it is due during a failover, and cut short if its node fails. A planned move waits up
# to 80 s for a run to end; a longer timeout of `stop` extends that.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: report }
spec:
  agent: systemd:job-report.timer
  nodes: [n1, n2]
  params:
    schedule: daily
    command: /usr/bin/logger the job report ran
  files:
    /etc/systemd/system/job-report.timer:
      text: |
        [Timer]
        OnCalendar={{ params.schedule }}
        AccuracySec=1s
    /etc/systemd/system/job-report.service:
      text: |
        [Service]
        Type=oneshot
        ExecStart={{ params.command | replace("%", "%%") }}
  check: [systemd-analyze, verify, /etc/systemd/system/job-report.timer, /etc/systemd/system/job-report.service]
