//! Adapts a recipe, which is written for Debian, to the distribution of its nodes.

use super::recipes::Recipe;
use crate::error::{CliError, CliErrorKind};
use crate::print::term;
use hafen_api::types::MemberView;
use std::collections::BTreeMap;

const OVERRIDE_HINT: &str = "`--distribution debian` writes the files for Debian, which you can then adapt";
/// Only the comment at the top of a manifest has this.
const PACKAGE_MANAGER: Replacement = ("apt install", "dnf install");

type Replacement = (&'static str, &'static str);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Distribution {
    /// Debian or Ubuntu
    #[default]
    Debian,
    /// RHEL 9, or a rebuild such as AlmaLinux or Rocky Linux
    Rhel,
}

impl Distribution {
    /// The distribution of the eligible nodes, which are all if `nodes` is empty. None if it is unknown.
    pub fn of_nodes(members: &[MemberView], nodes: &[String]) -> Result<Option<Self>, CliError> {
        let mut found = BTreeMap::new();
        for member in members.iter().filter(|member| nodes.is_empty() || nodes.contains(&member.name)) {
            if let Some(distribution) = member.distribution.iter().find_map(|id| Self::from_id(id)) {
                found.insert(distribution, format!("{} runs {}", member.name, member.distribution[0]));
            } else {
                term::print_warning(&format!("{} is not known to run Debian, Ubuntu or RHEL", member.name));
            }
        }
        if found.len() > 1 {
            let message = format!("{}, so no recipe fits both", Vec::from_iter(found.into_values()).join(" and "));
            return Err(CliError::new(CliErrorKind::Failed, message)
                .hint("choose nodes of one distribution with `--nodes`")
                .hint(OVERRIDE_HINT));
        }
        Ok(found.into_keys().next())
    }

    fn from_id(id: &str) -> Option<Self> {
        match id {
            "debian" | "ubuntu" => Some(Self::Debian),
            "rhel" | "fedora" => Some(Self::Rhel),
            _ => None,
        }
    }

    pub fn ensure_supports(self, recipe: Recipe) -> Result<(), CliError> {
        let reason = match (self, recipe) {
            (Self::Rhel, Recipe::Mariadb) => "its unit prepares another data directory; use `mariadb-replicated`",
            (Self::Rhel, Recipe::Galera) => "Galera has other paths there, and needs rules for SELinux",
            (Self::Rhel, Recipe::Nfs) => "its records of clients on the volume need rules for SELinux",
            (Self::Rhel, Recipe::Ocfs2) => "its kernel has no OCFS2",
            (Self::Rhel, Recipe::Ldap) => "it has no OpenLDAP server",
            (Self::Rhel, Recipe::Bind) => "its BIND reads only /etc/named.conf, and listens only on loopback",
            _ => return Ok(()),
        };
        Err(CliError::new(
            CliErrorKind::Failed,
            format!("the recipe `{}` does not work on RHEL: {reason}", recipe.name()),
        )
        .hint(OVERRIDE_HINT))
    }

    /// Adapts one file of an example.
    pub fn adapt(self, recipe: Recipe, text: &str) -> String {
        let mut text = text.to_owned();
        if self == Self::Rhel {
            for (debian, rhel) in rhel_replacements(recipe).iter().chain([&PACKAGE_MANAGER]) {
                text = text.replace(debian, rhel);
            }
        }
        text
    }
}

fn rhel_replacements(recipe: Recipe) -> &'static [Replacement] {
    match recipe {
        Recipe::Postgresql => &[("apt install postgresql", "dnf module install postgresql:16/server")],
        Recipe::MariadbReplicated => &[
            ("apt install", "dnf module enable mariadb:10.11 &&\n# dnf install"),
            ("with `mariadb`. ", "with `mariadb -S /run/mysqld/mysqld.sock`.\n# "),
        ],
        Recipe::Redis => &[("apt install redis-server", "dnf module install redis:7"), ("redis-server", "redis")],
        Recipe::Nginx => &[("procps", "procps-ng")],
        Recipe::Api => &[(
            "# The service must",
            "# With SELinux, also run: setsebool -P haproxy_connect_any on\n# The service must",
        )],
        Recipe::Ntp => &[
            ("systemd:chrony", "systemd:chronyd"),
            ("disable chrony", "disable chronyd"),
            ("/etc/chrony/chrony.conf", "/etc/chrony.conf"),
            ("=_chrony", "=chrony"),
            ("chrony.drift", "drift"),
            ("debian.pool", "rhel.pool"),
        ],
        Recipe::Unit
        | Recipe::Job
        | Recipe::Nfs
        | Recipe::Ocfs2
        | Recipe::Hosts
        | Recipe::Mariadb
        | Recipe::Galera
        | Recipe::Ldap
        | Recipe::Bind => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;

    #[test]
    fn every_replacement_still_finds_its_text() {
        for recipe in Recipe::value_variants() {
            let example = recipe.example();
            let text: String = example.templates.iter().map(|(_, text)| *text).chain([example.manifest]).collect();
            for (debian, _) in rhel_replacements(*recipe) {
                assert!(text.contains(debian), "{recipe:?} lacks `{debian}`");
            }
        }
    }
}
