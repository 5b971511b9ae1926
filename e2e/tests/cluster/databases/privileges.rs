//! The user of a database, and the owner of a schema in it, gain nothing through the commands that hafen runs.

use hafen_harness::checks::{assert_refused, wait_for_command};
use hafen_harness::databases::{Database, ReplicatedDatabase};
use hafen_harness::lab::{Node, Output};

fn sh_as(node: Node<'_>, user: &str, script: &str) -> Output {
    node.sh(&format!("cd /; setpriv --reuid={user} --regid={user} --init-groups sh -e <<'END'\n{script}\nEND"))
}

/// It fits the arguments of hafen's call better than the built-in function does.
const OWN_FUNCTION: &str = "CREATE FUNCTION public.starts_with(name, text) RETURNS bool LANGUAGE plpgsql \
    AS $$ BEGIN RAISE 'a function of an application has run as %', current_user; END $$";

/// Stand-ins for common tools, which record who has run them, and a version whose directory is theirs.
const OWN_TOOLS: &str = r#"cd /var/lib/postgresql; mkdir -p own/bin
for tool in grep sed head setpriv timeout flock; do
    printf '#!/bin/sh\n: >/tmp/ran-as-$(id -un)\nexec /usr/bin/%s "$@"\n' $tool >own/bin/$tool
done
chmod +x own/bin/*
echo ../../../var/lib/postgresql/own >sub/dir/app/PG_VERSION"#;

#[test]
fn postgresql_chooses_nothing_that_root_or_the_superuser_runs() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    database.sh("sed -i s,/var/lib/postgresql/app,/var/lib/postgresql/sub/dir/app, app/app.yaml").ok();
    database.push();
    assert_eq!(database.settle(), "n1");
    let (n1, n2) = (database.lab().node("n1"), database.lab().node("n2"));

    database.sql("n1", OWN_FUNCTION).ok();
    wait_for_command(&database.cluster, "n1", "postgresql-app sync n2 | grep -x 'n2 0'");

    database.sh("hafen drain n2 --reason test").ok();
    sh_as(n2, "postgres", OWN_TOOLS).ok();
    for command in [
        "prepare",
        "check",
        "health",
        "position",
        "in-sync",
        "inspect",
        "repair",
        "recovery-advances",
        "resists-kill",
        "recover",
        "copy-again",
    ] {
        // Most of them fail, because the server does not run.
        n2.sh(&format!("postgresql-app {command}"));
    }
    n2.sh("test -d /var/lib/postgresql/sub/dir/app.before-*").ok();
    assert_eq!(n2.sh("find /tmp -name 'ran-as-*'").ok(), "");

    sh_as(n2, "postgres", "cd /var/lib/postgresql; mv sub moved; ln -s /etc sub").ok();
    assert_refused(&n2.sh("postgresql-app prepare 2>&1"), &["Permission denied"]);
    n2.sh("test ! -e /etc/dir").ok();
    n1.sh("test -e /var/lib/postgresql-app.has-data").ok();

    n2.sh("sed -i /^postgres:/d /etc/passwd").ok();
    assert_refused(&n2.sh("postgresql-app check 2>&1"), &["PostgreSQL is not installed"]);
}

#[test]
fn redis_cannot_make_root_follow_a_link() {
    let database = Database::generate("redis", 3, "n1,n2");
    let n1 = database.lab().node("n1");
    n1.sh("systemctl start redis-server && redis-cli set earlier stored && systemctl stop redis-server").ok();
    n1.sh("echo original >/etc/of-root").ok();
    sh_as(n1, "redis", "ln -s /etc/of-root /var/lib/redis/converting.tmp").ok();
    database.push();
    assert_eq!(n1.sh("stat -c %U /etc/of-root; head -c 8 /etc/of-root | tr -dc a-zA-Z").ok(), "root\noriginal");
    wait_for_command(&database.cluster, "n2", "REDISCLI_AUTH=hush redis-cli get earlier | grep -x stored");
}
