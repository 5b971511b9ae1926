//! Keeps the rules for the clients of PostgreSQL from admitting the role `replication`, which can read every file of
//! the database. The recipe of hafen 0.4 has no rule for that, and an upgrade does not change a user's template.

use hafen_model::{DatabaseEngine, FileSet};
use ipnet::IpNet;
use std::net::IpAddr;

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

/// Adds [`REJECTION`] after the rules that name the role, unless a peer may need a later rule to log in.
pub(crate) fn reject_replication_role(text: &str, peers: &[IpAddr]) -> String {
    let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
    let rules: Vec<(usize, HostRule<'_>)> =
        lines.iter().enumerate().filter_map(|(index, line)| Some((index, HostRule::parse(line)?))).collect();
    if peers.iter().all(|peer| rules.iter().any(|(_, rule)| rule.admits_replica(*peer)))
        && let Some(last) = rules.iter().rposition(|(_, rule)| rule.users.contains(&ROLE))
        && let Some((next_line, _)) = rules.get(last + 1)
        && !rules[last].1.rejects_role_everywhere()
    {
        lines.insert(*next_line, REJECTION);
    }
    lines.concat()
}

/// Whether a rule for all users lets the role log in to a database from another machine.
pub(crate) fn admits_role_as_client(text: &str) -> bool {
    for rule in text.lines().filter_map(HostRule::parse) {
        if rule.rejects_role_everywhere() {
            return false;
        }
        if rule.users.contains(&"all") && rule.databases != [ROLE] && !rule.is_rejection && !rule.is_for_loopback() {
            return true;
        }
    }
    false
}

struct HostRule<'a> {
    kind: &'a str,
    databases: Vec<&'a str>,
    users: Vec<&'a str>,
    address: &'a str,
    is_rejection: bool,
}

impl<'a> HostRule<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split('#').next()?.split_whitespace();
        let names = |field: &'a str| field.split(',').map(|name| name.trim_matches('"')).collect();
        Some(Self {
            kind: fields.next().filter(|kind| kind.starts_with("host"))?,
            databases: names(fields.next()?),
            users: names(fields.next()?),
            address: fields.next()?,
            is_rejection: fields.any(|field| field == "reject"),
        })
    }

    /// A replica also logs in to the database `postgres`, to rewind or copy its data. Only the server knows which
    /// addresses a name such as `samenet` stands for.
    fn admits_replica(&self, peer: IpAddr) -> bool {
        self.users.contains(&ROLE)
            && !self.is_rejection
            && self.databases.iter().any(|name| matches!(*name, "postgres" | "all"))
            && (self.address == "all" || self.address.parse::<IpNet>().is_ok_and(|network| network.contains(&peer)))
    }

    fn rejects_role_everywhere(&self) -> bool {
        self.is_rejection
            && self.kind == "host"
            && self.databases.contains(&"all")
            && self.users.contains(&ROLE)
            && self.address == "all"
    }

    fn is_for_loopback(&self) -> bool {
        ["127.", "::1/", "localhost", "samehost"].iter().any(|loopback| self.address.starts_with(loopback))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEERS: &str = "local all all peer\nhost replication,postgres replication 192.0.2.1/32 scram-sha-256\n\
        hostssl replication,postgres replication 192.0.2.2/32 scram-sha-256\n";
    const CLIENTS: &str = "host all all 192.0.2.0/24 scram-sha-256\n";

    fn protect(text: &str) -> String {
        reject_replication_role(text, &["192.0.2.1".parse().unwrap(), "192.0.2.2".parse().unwrap()])
    }

    #[test]
    fn the_role_is_rejected_once_between_peers_and_clients() {
        let expected = [PEERS, REJECTION, CLIENTS].concat();
        assert_eq!(protect(&[PEERS, CLIENTS].concat()), expected);
        assert_eq!(protect(&expected), expected);
        assert!(!admits_role_as_client(&expected));
    }

    #[test]
    fn replicas_that_may_log_in_by_the_rule_for_clients_stay_admitted() {
        for rule in [
            "host replication all 192.0.2.0/24 scram-sha-256\n",
            "host replication replication 192.0.2.0/24 scram-sha-256\n",
            "host replication,postgres replication 127.0.0.1/32 scram-sha-256\n",
            "# host replication,postgres replication 192.0.2.0/24 scram-sha-256\n",
            "host postgres replication 198.51.100.5/32 scram-sha-256\n",
            "host postgres replication 192.0.2.1/32 scram-sha-256\n",
            "host all replication 192.0.2.128/25 reject\n",
            "host all replication samehost scram-sha-256\n",
        ] {
            let text = [rule, CLIENTS].concat();
            assert_eq!(protect(&text), text);
            assert!(admits_role_as_client(&text), "{text}");
        }
    }

    #[test]
    fn only_a_rule_for_remote_clients_before_the_rejection_admits_the_role() {
        assert!(admits_role_as_client(&protect(&[CLIENTS, PEERS].concat())));
        for rule in ["host all all 127.0.0.1/32 md5", "host all all 0.0.0.0/0 reject", "host shop shop all md5"] {
            assert!(!admits_role_as_client(&[PEERS, rule].concat()), "{rule}");
        }
    }
}
