# shellcheck shell=bash
# What e2e/tests/cluster/services/databases/mod.rs runs on a node. Each database adds:
#   prepare      makes the files of an empty database
#   replicates   on the primary: succeeds if every replica could take over
#   write N      on the primary: succeeds if a replica has confirmed the number
#   written      prints all numbers
cd /

# What an admin does on a node that has lost its power, before hafen starts there.
at_boot() { :; }

write_from() {
    local number=$((10#$1))
    while :; do
        number=$((number + 1))
        if write $number; then echo $number >>/srv/shared/confirmed; fi
    done
}

# new_mariadb: an empty database with a user for the agent. Settings come from standard input.
new_mariadb() {
    { printf '%s\n' '[mysqld]' innodb_buffer_pool_size=32M innodb_log_file_size=8M skip-name-resolve; cat; } >/etc/db.cnf
    cat >/tmp/db.sql <<'SQL'
FLUSH PRIVILEGES;
GRANT ALL ON *.* TO agent@'%' IDENTIFIED BY 'hunter2';
CREATE DATABASE shop;
CREATE TABLE shop.orders (id BIGINT PRIMARY KEY);
SQL
    mariadb-install-db --no-defaults --user=mysql --datadir=/var/lib/db --skip-test-db --innodb-log-file-size=8M --extra-file=/tmp/db.sql
    (umask 077 && echo hunter2 >/etc/db.password)
}
sql() { mariadb --no-defaults --socket=/run/mysqld/mysqld.sock -NBe "$1"; }

DATA=/var/lib/postgresql/db
pg() { runuser -u postgres -- /usr/local/pg/"$1" "${@:2}"; }
query() { pg psql -h /run/postgresql -Atc "$1"; }

new_postgresql() {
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
copy_primary() {
    until rm -rf $DATA && PGCONNECT_TIMEOUT=2 pg pg_basebackup -h 10.77.0.100 -D $DATA --checkpoint=fast --no-sync; do sleep 1; done
}
