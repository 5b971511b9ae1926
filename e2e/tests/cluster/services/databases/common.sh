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
