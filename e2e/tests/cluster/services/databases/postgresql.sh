# shellcheck shell=bash
prepare() { new_postgresql; }
# The agent refuses to start a former primary, which may have transactions that nobody else got.
at_boot() {
    [ -e /var/lib/pgsql/tmp/PGSQL.lock ] || return 0
    copy_primary
    rm /var/lib/pgsql/tmp/PGSQL.lock
}
replicates() {
    local replica
    replica=$(query "SELECT application_name FROM pg_stat_replication WHERE sync_state = 'sync'")
    [ -n "$replica" ] && [ "$(hafen shim crm_attribute -l reboot -N "$replica" -n db-status -G -q)" = HS:sync ]
}
write() { query "INSERT INTO orders VALUES ($1)"; }
written() { query 'SELECT id FROM orders'; }
