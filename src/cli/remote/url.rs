//! The URLs of a cluster: those that git has for a node's repository (git-push(1), "GIT URLS"), and that of the API.

use hafen_model::DEFAULT_PORT;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ClusterUrl {
    Local {
        data_dir: PathBuf,
    },
    Ssh(SshUrl),
    /// `address` is `HOST:PORT`.
    Https {
        address: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SshUrl {
    pub user: Option<String>,
    pub host: String,
    pub port: Option<u16>,
    pub data_dir: PathBuf,
}

impl SshUrl {
    /// The argument of ssh for logging in to `host` as the user of this URL.
    pub fn destination(&self, host: &str) -> String {
        match &self.user {
            Some(user) => format!("{user}@{host}"),
            None => host.to_owned(),
        }
    }
}

impl ClusterUrl {
    pub fn parse(url: &str) -> Option<Self> {
        let url = url.trim_end_matches('/');
        match url.split_once("://") {
            Some(("https", address)) if !address.contains(['/', '@']) => {
                let has_port = split_at_colon(address).is_some();
                let address = if has_port { address.to_owned() } else { format!("{address}:{DEFAULT_PORT}") };
                Some(Self::Https { address })
            }
            Some(("ssh" | "git+ssh" | "ssh+git", rest)) => {
                let rest = percent_decode_str(rest).decode_utf8().ok()?;
                let (authority, path) = rest.split_at(rest.find('/')?);
                match split_at_colon(authority) {
                    Some((login, "")) => Self::ssh(login, None, path),
                    Some((login, port)) => Self::ssh(login, Some(port.parse().ok()?), path),
                    None => Self::ssh(authority, None, path),
                }
            }
            Some(("file", path)) => Some(Self::Local { data_dir: data_dir_of(path)? }),
            Some(_) => None,
            None if url.starts_with('/') => Some(Self::Local { data_dir: data_dir_of(url)? }),
            None => {
                let (login, path) = split_at_colon(url)?;
                // `[HOST:PORT]` has one colon, and an IPv6 address has more.
                if let Some((login, port)) = login.split_once(':')
                    && let Ok(port) = port.trim_end_matches(']').parse()
                {
                    return Self::ssh(login, Some(port), path);
                }
                Self::ssh(login, None, path)
            }
        }
    }

    fn ssh(login: &str, port: Option<u16>, path: &str) -> Option<Self> {
        let login = login.replace(['[', ']'], "");
        let (user, host) = match login.rsplit_once('@') {
            Some((user, host)) => (Some(user.to_owned()), host.to_owned()),
            None => (None, login),
        };
        Some(Self::Ssh(SshUrl { user, host, port, data_dir: data_dir_of(path)? }))
    }

    pub fn data_dir(&self) -> Option<&Path> {
        match self {
            Self::Local { data_dir } | Self::Ssh(SshUrl { data_dir, .. }) => Some(data_dir),
            Self::Https { .. } => None,
        }
    }
}

/// Splits at the first colon after the brackets of an IPv6 address.
fn split_at_colon(text: &str) -> Option<(&str, &str)> {
    let start = text.find(']').unwrap_or(0);
    let colon = start + text[start..].find(':')?;
    Some((&text[..colon], &text[colon + 1..]))
}

fn data_dir_of(repository: &str) -> Option<PathBuf> {
    let repository = PathBuf::from(format!("{}.git", repository.trim_end_matches(".git")));
    if !repository.is_absolute() || !repository.ends_with(hafen_daemon::REPOSITORY_DIR) {
        return None;
    }
    repository.parent().map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_as_git_reads_them() {
        for (url, user, host, port) in [
            ("n1:/d/repo.git", None, "n1", None),
            ("ada@corp@n1.example.org:/d/repo.git/", Some("ada@corp"), "n1.example.org", None),
            ("ada@[2001:db8::1]:/d/repo.git", Some("ada"), "2001:db8::1", None),
            ("git+ssh://ada%40corp@n1:/d/repo", Some("ada@corp"), "n1", None),
            ("[n1:2222]:/d/repo.git", None, "n1", Some(2222)),
            ("ssh://n1/d/repo.git", None, "n1", None),
            ("ssh://ada@[2001:db8::1]:2222/d/repo.git", Some("ada"), "2001:db8::1", Some(2222)),
        ] {
            let expected = SshUrl { user: user.map(Into::into), host: host.into(), port, data_dir: "/d".into() };
            assert_eq!(ClusterUrl::parse(url), Some(ClusterUrl::Ssh(expected)), "{url}");
        }
        for url in ["/d/repo.git", "file:///d/repo.git"] {
            assert_eq!(ClusterUrl::parse(url), Some(ClusterUrl::Local { data_dir: "/d".into() }));
        }
        for url in ["https://[::1]", "https://[::1]:7443/"] {
            assert_eq!(ClusterUrl::parse(url), Some(ClusterUrl::Https { address: "[::1]:7443".into() }));
        }
    }

    #[test]
    fn the_url_of_a_git_server_is_not_that_of_a_cluster() {
        for url in ["git@example.org:ops/repo.git", "https://example.org/ops/repo.git", "n1:/srv/prod.git", "origin"] {
            assert_eq!(ClusterUrl::parse(url), None, "{url}");
        }
    }
}
