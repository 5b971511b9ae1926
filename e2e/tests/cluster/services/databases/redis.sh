# shellcheck shell=bash
prepare() {
    printf '%s\n' 'port 6379' 'protected-mode no' 'dir /var/lib/redis' 'repl-diskless-sync-delay 0' >/etc/redis/redis.conf
}
replicates() { redis-cli info replication | grep -q state=online; }
write() { [ "$(printf 'SADD orders %s\nWAIT 1 1000\n' "$1" | redis-cli | xargs)" = "1 1" ]; }
written() { redis-cli SMEMBERS orders; }
