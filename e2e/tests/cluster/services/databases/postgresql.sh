DATA=/var/lib/postgresql/db
pg() { runuser -u postgres -- /usr/local/pg/"$1" "${@:2}"; }
query() { pg psql -h /run/postgresql -Atc "$1"; }

prepare() {
    ln -s "$(dirname "$(find /usr/lib/postgresql -name initdb | sort -V | tail -1)")" /usr/local/pg
    if [ ! -e /srv/shared/first ]; then
        pg initdb --no-sync --wal-segsize=1 $DATA
        printf '%s\n' "listen_addresses = '*'" 'wal_keep_size = 16MB' >>$DATA/postgresql.conf
        echo 'host replication postgres 10.77.0.0/24 trust' >>$DATA/pg_hba.conf
        echo 'CREATE TABLE orders (id bigint)' | pg postgres --single -D $DATA
        mv $DATA /srv/shared/first
    fi
    cp -a /srv/shared/first $DATA
}
# The agent refuses to start a former primary, which may have transactions that nobody else got.
at_boot() {
    [ -e /var/lib/pgsql/tmp/PGSQL.lock ] || return 0
    until rm -rf $DATA && PGCONNECT_TIMEOUT=2 pg pg_basebackup -h 10.77.0.100 -D $DATA --checkpoint=fast --no-sync; do sleep 1; done
    rm /var/lib/pgsql/tmp/PGSQL.lock
}
replicates() {
    local replica
    replica=$(query "SELECT application_name FROM pg_stat_replication WHERE sync_state = 'sync'")
    [ -n "$replica" ] && [ "$(hafen shim crm_attribute -l reboot -N "$replica" -n db-status -G -q)" = HS:sync ]
}
write() { query "INSERT INTO orders VALUES ($1)"; }
written() { query 'SELECT id FROM orders'; }
