# A unit that comes from git itself. It notes in /run/app.read what it has read.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: app }
spec:
  agent: systemd:app
  params: { word: first }
  secrets: { key: { file: /var/key } }
  address: 10.77.0.105/24
  files:
    /etc/systemd/system/app.service:
      text: |
        [Service]
        Type=oneshot
        RemainAfterExit=yes
        ExecStart=/bin/sh -c '! grep poison /etc/app/conf.d/a && cat /etc/app/conf.d/a /mnt/small/b >/run/app.read'
    /etc/app/conf.d/a: { text: "{{ params.word }}\n" }
    /mnt/small/b: { text: "{{ params.word }} {{ secrets.key }}\n", owner: nobody }
    /etc/issue: { text: "app\n", adopt: true }
  check: [sh, -c, "! grep hang /etc/app/conf.d/a || sleep 60; ! grep typo /mnt/small/b"]
---
# Debian 12's podman cannot run a quadlet, so the container stays stopped. systemd checks what it knows of the unit.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: wiki }
spec:
  agent: systemd:wiki
  params: { image: registry.example/wiki }
  targetRole: Stopped
  files:
    /etc/containers/systemd/wiki.container:
      text: |
        [Container]
        Image={{ params.image }}
        PublishPort={{ service("app").address }}:80:8080
        [Service]
        TimeoutStartSec=2min
  check:
    - sh
    - -c
    - >-
      { sed 's/Container]/X-&/' /etc/containers/systemd/wiki.container; echo ExecStart=/bin/true; } >/tmp/wiki.service &&
      systemd-analyze verify /tmp/wiki.service >/tmp/wiki.said 2>&1 && ! grep wiki.service /tmp/wiki.said
