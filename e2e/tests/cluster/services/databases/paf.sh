# shellcheck shell=bash
# A standby must not stream from itself while it still has the address.
configure() {
    printf '%s\n' "primary_conninfo = 'host=10.77.0.100 application_name=$(hostname) connect_timeout=2'" \
        "synchronous_standby_names = 'ANY 1 (*)'" 'wal_sender_timeout = 10s' 'wal_receiver_timeout = 5s' \
        'wal_retrieve_retry_interval = 1s' >$DATA/postgresql.auto.conf
    printf '%s\n' 'local all all trust' 'host replication all samehost reject' 'host replication postgres 10.77.0.0/24 trust' >$DATA/pg_hba.conf
}
prepare() {
    cp -r /srv/shared/paf/. /usr/lib/ocf
    install -d -o postgres /run/postgresql
    new_postgresql
    configure
}
# PAF's manual demands a new copy for a primary that has crashed.
at_boot() {
    install -d -o postgres /run/postgresql
    [ ! -e $DATA/standby.signal ] && [ ! -e /srv/shared/unattended ] || return 0
    copy_primary
    configure
    touch $DATA/standby.signal
    pg pg_ctl -D $DATA -l /dev/null start && pg pg_ctl -D $DATA stop
}
replicates() {
    local node
    [ "$(query "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")" = 2 ] || return
    for node in n1 n2 n3; do [ "$(hafen shim crm_master -r db -l forever -N $node -G -q)" -gt 1 ] || return; done
}
write() { query "INSERT INTO orders VALUES ($1)"; }
written() { query 'SELECT id FROM orders'; }
crash() { kill -KILL "$(head -n 1 $DATA/postmaster.pid)"; }
write_locally() { PGOPTIONS='-c synchronous_commit=local' write "$1" && echo "$1" >>/srv/shared/confirmed; }
