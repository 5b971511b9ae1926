# MariaDB on a volume that follows it. Fencing ensures that only one node at a time has it mounted.
#
# Once on each node: apt install mariadb-server && systemctl disable --now mariadb
#
# Check the entry in `volumes`. The first start creates an empty database there. Create your users and databases on the
# active node with `mariadb`.
#
# Lost writes: none in InnoDB tables, because each commit is on the disk before it is acknowledged.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: mydb }
spec:
  agent: systemd:mariadb
  nodes: [n1, n2]
  address: 10.77.0.101/24
  volumes:
    disk: { path: /srv/mydb, owner: mysql, device: /dev/disk/by-label/mysql }
  files:
    /etc/mysql/mariadb.conf.d/90-hafen.cnf:
      text: |
        [mysqld]
        datadir = {{ service("mydb-disk").params.directory }}/mysql
        bind-address = *
        skip-name-resolve
        innodb-flush-log-at-trx-commit = 1
    /etc/systemd/system/mariadb.service.d/hafen.conf:
      text: |
        [Service]
        ExecStartPre=+/usr/local/sbin/mariadb-mydb check
        ExecStartPre=+/usr/local/sbin/mariadb-mydb-create
        Restart=no
    /usr/local/sbin/mariadb-mydb-create: { template: create.sh.j2, mode: "0755" }
    /usr/local/sbin/mariadb-mydb: { template: control.sh.j2, mode: "0755" }
  check: [/usr/local/sbin/mariadb-mydb, check]
  health: { command: [/usr/local/sbin/mariadb-mydb, health] }
  operations:
    # The recovery after a crash can take minutes.
    start: { timeout: 10m }
    stop: { timeout: 10m }
