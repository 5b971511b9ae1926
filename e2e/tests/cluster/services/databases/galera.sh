# shellcheck shell=bash
prepare() {
    new_mariadb <<CNF
binlog_format=ROW
wsrep_on=ON
wsrep_cluster_address=gcomm://n1,n2,n3
wsrep_provider=/usr/lib/galera/libgalera_smm.so
wsrep_provider_options=gcache.size=8M
wsrep_node_address=$(hostname -i)
CNF
}
replicates() { sql "SHOW STATUS LIKE 'wsrep_cluster_size'" | grep -qw 3; }
write() { sql "INSERT INTO shop.orders VALUES ($1)"; }
written() { sql 'SELECT id FROM shop.orders'; }
