//! The recipes of `hafen new service`, and how a recipe becomes the manifests of one service.
//!
//! A recipe is an example from `manifests/`, compiled into the program. So it is valid as it stands, and tests load it
//! like any example. To adapt it, this module replaces the example's name, and a few of its values. A recipe must
//! therefore follow these conventions, which a test checks:
//!
//! - The name of its service occurs only where that name is meant.
//! - `address` and each field with the value `[n1, n2]` are lines of their own. `nodes: [n1]` means the first node.
//! - A secret is a file in [`SECRET_FILE_PREFIX`]. It becomes a stored secret of the same name.
//! - The comment at its top names the packages, and the writes that a failover can lose.

use super::distribution::Distribution;
use super::storage::StorageArgs;
use super::{text_file, yaml_list, yaml_text};
use hafen_manifest::{SourceFile, stored_secret};
use ipnet::IpNet;

const SECRET_FILE_PREFIX: &str = "{ file: /etc/hafen/secrets/";
const ADDRESS_LINE_PREFIX: &str = "  address: ";
const NODES: &str = "[n1, n2]";
const FIRST_NODE: &str = "nodes: [n1]";
const NETWORKS: &str = "[10.77.0.0/24]";

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Recipe {
    /// Any systemd unit, on one node at a time
    Unit,
    /// A REST service on several nodes, behind a Balancer
    Api,
    /// MariaDB on DRBD or a shared disk
    Mariadb,
    /// MariaDB with a synchronous replica
    MariadbReplicated,
    /// MariaDB with Galera, on three or more nodes
    Galera,
    /// PostgreSQL with synchronous replicas
    Postgresql,
    /// Redis with replicas
    Redis,
    /// OpenLDAP with replicas
    Ldap,
    /// Time servers with chrony
    Ntp,
    /// Name servers for a zone that is in git
    Bind,
    /// A web server with TLS
    Nginx,
    /// An NFS server on DRBD or a shared disk
    Nfs,
    /// A shared disk that several nodes mount at once
    Ocfs2,
    /// A job that runs regularly on one node
    Job,
    /// The file /etc/hosts
    Hosts,
}

pub(super) struct Example {
    /// The name of the service in the example.
    pub name: &'static str,
    pub manifest: &'static str,
    /// The file name and the text of each template.
    pub templates: &'static [(&'static str, &'static str)],
}

/// An [`Example`] from these files in a directory of `manifests/`.
macro_rules! example {
    ($directory:literal, $name:literal, $manifest:literal, [$($template:literal),*]) => {
        Example {
            name: $name,
            manifest: include_str!(concat!("../../../../manifests/", $directory, "/", $manifest)),
            templates: &[$(($template, include_str!(concat!("../../../../manifests/", $directory, "/", $template)))),*],
        }
    };
}

/// What the user has chosen.
#[derive(Debug, Default)]
pub(super) struct Settings {
    pub name: String,
    pub addresses: Vec<IpNet>,
    /// Empty if all nodes are eligible.
    pub nodes: Vec<String>,
    pub unit: Option<String>,
    pub storage: StorageArgs,
    pub distribution: Distribution,
}

/// A secret that a service needs.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NeededSecret {
    pub name: String,
    pub source: SecretSource,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretSource {
    /// A password that only the nodes use, so that nobody needs to know it.
    Generated,
    /// A password that clients use.
    Password,
    CertificateAndKey,
}

impl Recipe {
    pub fn example(self) -> Example {
        match self {
            Self::Unit => example!("unit", "myservice", "unit.yaml", []),
            Self::Api => example!("balancer", "myapi", "api.yaml", []),
            Self::Mariadb => example!("mariadb", "mydb", "db.yaml", ["create.sh.j2", "control.sh.j2"]),
            Self::MariadbReplicated => example!("mariadb-replicated", "invoices", "mariadb.yaml", ["my.cnf.j2"]),
            Self::Galera => example!("galera", "stock", "galera.yaml", ["my.cnf.j2"]),
            Self::Postgresql => {
                example!("postgresql", "orders", "postgresql.yaml", ["pg_hba.conf.j2", "postgresql.conf.j2"])
            }
            Self::Redis => example!("redis", "sessions", "redis.yaml", ["redis.conf.j2"]),
            Self::Ldap => example!(
                "ldap",
                "people",
                "ldap.yaml",
                ["ldap-in-sync.j2", "ldap-position.j2", "ldap-rejoin.j2", "slapd.conf.j2", "slapd.service"]
            ),
            Self::Ntp => example!("ntp", "mytime", "ntp.yaml", ["chrony.conf.j2", "health.sh.j2"]),
            Self::Bind => example!("bind", "mydns", "bind.yaml", ["zone.j2", "control.sh.j2"]),
            Self::Nginx => example!("nginx", "shop", "nginx.yaml", ["site.conf.j2", "control.sh.j2"]),
            Self::Nfs => example!("nfs", "myshare", "nfs.yaml", []),
            Self::Ocfs2 => example!("ocfs2", "mydisk", "ocfs2.yaml", []),
            Self::Job => example!("job", "report", "job.yaml", []),
            Self::Hosts => example!("hosts", "hostnames", "hosts.yaml", []),
        }
    }

    /// The word for this recipe on the command line.
    pub fn name(self) -> String {
        clap::ValueEnum::to_possible_value(&self).map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub fn takes_address(self) -> bool {
        self.example().manifest.lines().any(|line| line.starts_with(ADDRESS_LINE_PREFIX))
    }

    pub fn needs_node_names(self) -> bool {
        matches!(self, Self::Galera | Self::Ocfs2) || self.example().manifest.contains(FIRST_NODE)
    }

    pub fn secret(self, service_name: &str) -> Option<NeededSecret> {
        let (suffix, source) = match self {
            Self::Postgresql | Self::MariadbReplicated => ("replication", SecretSource::Generated),
            Self::Redis => ("password", SecretSource::Password),
            Self::Ldap => ("admin", SecretSource::Password),
            Self::Nginx => ("tls", SecretSource::CertificateAndKey),
            Self::Unit
            | Self::Api
            | Self::Mariadb
            | Self::Galera
            | Self::Ntp
            | Self::Bind
            | Self::Nfs
            | Self::Ocfs2
            | Self::Job
            | Self::Hosts => return None,
        };
        Some(NeededSecret { name: format!("{service_name}-{suffix}"), source })
    }

    /// The files of the service, in a directory of its name. The manifest is the first of them.
    pub fn files(self, settings: &Settings) -> Vec<SourceFile> {
        let (example, name) = (self.example(), &settings.name);
        let mut files = vec![text_file(format!("{name}/{name}.yaml"), self.manifest(settings))];
        for (file_name, text) in example.templates {
            files.push(text_file(
                format!("{name}/{file_name}"),
                settings.distribution.adapt(self, text).replace(example.name, name),
            ));
        }
        files
    }

    pub fn manifest(self, settings: &Settings) -> String {
        let name = &settings.name;
        let mut text = settings.distribution.adapt(self, self.example().manifest).replace(self.example().name, name);
        if let Some(unit) = &settings.unit {
            text = text.replace(&format!("--now {name}\n"), &format!("--now {unit}\n"));
            text = text.replace(&format!("systemd:{name}\n"), &format!("systemd:{unit}\n"));
        }
        if let Some(secret) = self.secret(name) {
            let reference = stored_secret::reference(&format!("../{}", stored_secret::path(&secret.name)));
            text = text.replace(&format!("{SECRET_FILE_PREFIX}{} }}", secret.name), &reference);
        }
        text = settings.storage.adapt(self, text);
        if self == Self::Galera {
            text = text.replace("[n1, n2, n3]", NODES).replace("n1,n2,n3", &settings.nodes.join(","));
            text = text.replace("{ max: 3 }", &format!("{{ max: {} }}", settings.nodes.len()));
        }
        let mut manifest = String::new();
        for line in text.lines() {
            if let Some(line) = adapt_line(line, settings) {
                manifest += &format!("{line}\n");
            }
        }
        manifest
    }
}

/// Puts the user's addresses and nodes into a line of the example. Returns `None` if the line is not needed.
fn adapt_line(line: &str, settings: &Settings) -> Option<String> {
    if line.starts_with(ADDRESS_LINE_PREFIX) {
        return match settings.addresses.as_slice() {
            [] => None,
            [address] => Some(format!("{ADDRESS_LINE_PREFIX}{}", yaml_text(&address.to_string()))),
            addresses => Some(format!("{ADDRESS_LINE_PREFIX}{}", yaml_list(addresses))),
        };
    }
    if let Some(key) = line.strip_suffix(NODES) {
        return if settings.nodes.is_empty() { None } else { Some(format!("{key}{}", yaml_list(&settings.nodes))) };
    }
    let first_node = format!("nodes: {}", yaml_list(settings.nodes.first()));
    let networks = yaml_list(settings.addresses.iter().map(IpNet::trunc));
    Some(line.replace(FIRST_NODE, &first_node).replace(NETWORKS, &networks))
}
