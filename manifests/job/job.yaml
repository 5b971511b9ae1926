# A job that runs regularly, on one node only.
#
# It needs no package. Set `schedule` (see `man systemd.time`) and `command`, which systemd runs without a shell.
#
# `hafen status` shows its last and next run, and `hafen run report` runs it now.
#
# Lost writes: a run is cut short if its node fails. One that was due while the timer was stopped follows at its start. A
# planned move waits up to 80 s for a run to end; a longer timeout of `stop` extends that.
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
        Persistent=true
    /etc/systemd/system/job-report.service:
      text: |
        [Service]
        Type=oneshot
        ExecStart={{ params.command | replace("%", "%%") }}
  check: [systemd-analyze, verify, /etc/systemd/system/job-report.timer, /etc/systemd/system/job-report.service]
