# shellcheck shell=bash
prepare() {
    # As a semi-synchronous replica, a former primary drops the transactions that nobody confirmed. That is safe
    # only because this test never promotes a crashed primary before it has caught up (see docs/agents.md).
    new_mariadb <<CNF
server_id=${HOSTNAME#n}
log_bin=binlog
log_slave_updates=ON
read_only=ON
init_rpl_role=SLAVE
rpl_semi_sync_slave_enabled=ON
rpl_semi_sync_master_timeout=3600000
CNF
    # The agent promotes nobody before there is a first transaction.
    install -d -o mysql /run/mysqld
    mariadbd --defaults-file=/etc/db.cnf --user=mysql --datadir=/var/lib/db --server-id=1 --socket=/run/mysqld/mysqld.sock &
    until write 0; do sleep 0.5; done
    sql 'SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos'
    kill $!
    wait $!
}
replicates() { sql "SHOW STATUS LIKE 'Rpl_semi_sync_master_%'" | grep -cE 'clients.1|status.ON' | grep -q 2; }
write() { sql "INSERT INTO shop.orders VALUES ($1)"; }
written() { sql 'SELECT id FROM shop.orders'; }
