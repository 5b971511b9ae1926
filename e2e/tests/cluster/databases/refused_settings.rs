//! A push is refused for each setting with which the database would not start, not replicate, or lose commits.

use hafen_harness::checks::assert_refused;
use hafen_harness::databases::Database;

fn assert_each_refused(recipe: &'static str, template: &str, lines_and_reasons: &[(&str, &str)]) {
    let database = Database::generate(recipe, 3, "n1,n2");
    database.push();
    let settings = database.sh(&format!("cat {template}")).ok();
    for (line, reason) in lines_and_reasons {
        database.write_file(template, &format!("{settings}\n{line}\n"));
        assert_refused(&database.try_push(), &[reason]);
    }
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn postgresql() {
    let cases = [
        ("work_men = 9MB", "work_men"),
        ("synchronous_commit = off", "can lose commits"),
        ("fsync = off", "can lose commits"),
        ("synchronous_standby_names = '*'", "hafen sets this"),
        ("listen_addresses = 'localhost'", "could not connect"),
        ("max_wal_senders = 0", "prevents replication"),
        ("ssl = on\nssl_key_file = '/etc/shadow'", "cannot read the ssl_key_file"),
    ];
    assert_each_refused("postgresql", "app/postgresql.conf.j2", &cases);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn mariadb() {
    let cases = [
        ("max-conections = 9", "max-conections"),
        ("init_rpl_role = SLAVE", "can lose commits"),
        ("binlog-ignore-db = shop", "can lose commits"),
        ("loose-rpl-semi-sync-master-timeout = 1", "hafen sets this"),
        ("bind-address = 127.0.0.1", "could not connect"),
        ("innodb_undo_directory = /srv", "all files must be in"),
        ("event_scheduler = ON", "do not follow a failover"),
    ];
    assert_each_refused("mariadb-replicated", "app/my.cnf.j2", &cases);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn redis() {
    let cases = [
        ("maxmemmory 1gb", "maxmemmory"),
        ("dir /srv", "hafen sets this"),
        ("bind 127.0.0.1 -::1", "could not connect"),
        ("aclfile /etc/redis/users.acl", "replace the password"),
        ("rename-command INFO secret", "needs this command"),
    ];
    assert_each_refused("redis", "app/redis.conf.j2", &cases);
}
