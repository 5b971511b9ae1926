//! Keeps the rules for the clients of PostgreSQL from admitting the role `replication`, which can read every file of
//! the database. The recipe of hafen 0.4 has no rule for that, and an upgrade does not change a user's template.

use hafen_model::{DatabaseEngine, FileSet};

const ROLE: &str = "replication";
/// `all` does not match the connections that stream WAL, so this cannot interrupt replication.
const REJECTION: &str = "host all replication all reject\n";

pub(crate) fn is_pg_hba(set: &FileSet, path: &str) -> bool {
    set.database.as_ref().is_some_and(|database| {
        database.engine == DatabaseEngine::PostgreSQL
            && path
                .strip_suffix("pg_hba.conf")
                .is_some_and(|dir| database.settings_file == format!("{dir}settings.conf"))
    })
}

/// Adds [`REJECTION`] after the rules that name the role, unless the replicas may need a later rule to log in.
pub(crate) fn reject_replication_role(text: &str) -> String {
    let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
    let rules: Vec<(usize, HostRule<'_>)> =
        lines.iter().enumerate().filter_map(|(index, line)| Some((index, HostRule::parse(line)?))).collect();
    if rules.iter().any(|(_, rule)| rule.is_for_replicas())
        && let Some(last) = rules.iter().rposition(|(_, rule)| rule.users.contains(&ROLE))
        && let Some((next_line, _)) = rules.get(last + 1)
        && lines[rules[last].0] != REJECTION
    {
        lines.insert(*next_line, REJECTION);
    }
    lines.concat()
}

struct HostRule<'a> {
    databases: Vec<&'a str>,
    users: Vec<&'a str>,
    address: &'a str,
}

impl<'a> HostRule<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split_whitespace();
        fields.next().filter(|kind| kind.starts_with("host"))?;
        let names = |field: &'a str| field.split(',').map(|name| name.trim_matches('"')).collect();
        Some(Self { databases: names(fields.next()?), users: names(fields.next()?), address: fields.next()? })
    }

    /// A replica also logs in to the database `postgres`, to rewind or copy its data.
    fn is_for_replicas(&self) -> bool {
        self.users.contains(&ROLE)
            && self.databases.iter().any(|name| matches!(*name, "postgres" | "all"))
            && !["127.", "::1/", "localhost"].iter().any(|loopback| self.address.starts_with(loopback))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEERS: &str = "local all all peer\nhost replication,postgres replication 192.0.2.1/32 scram-sha-256\n\
        hostssl replication,postgres replication 192.0.2.2/32 scram-sha-256\n";
    const CLIENTS: &str = "host all all 192.0.2.0/24 scram-sha-256\n";

    #[test]
    fn the_role_is_rejected_once_between_peers_and_clients() {
        let expected = [PEERS, REJECTION, CLIENTS].concat();
        assert_eq!(reject_replication_role(&[PEERS, CLIENTS].concat()), expected);
        assert_eq!(reject_replication_role(&expected), expected);
    }

    #[test]
    fn replicas_that_log_in_by_the_rule_for_clients_stay_admitted() {
        for rule in [
            "host replication all 192.0.2.0/24 scram-sha-256\n",
            "host replication replication 192.0.2.2/32 scram-sha-256\n",
            "host replication,postgres replication 127.0.0.1/32 scram-sha-256\n",
            "# host replication,postgres replication 192.0.2.2/32 scram-sha-256\n",
        ] {
            let text = [rule, CLIENTS].concat();
            assert_eq!(reject_replication_role(&text), text);
        }
    }
}
