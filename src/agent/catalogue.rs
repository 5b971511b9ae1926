//! Which agents are installed on this machine, and the metadata of the agents that the caller names.
//!
//! The caller passes agent names (`ocf:PROVIDER:TYPE`, `fence_…`) and gets an [`AgentCatalogue`]. An agent is installed
//! if its file is in one of the agents' directories and is executable. Only the named agents are run for their
//! metadata: a few at a time, each with a time-out. The metadata is cached until the agent's file changes. If an agent
//! does not answer, it has no metadata, and hafen cannot check the parameters that manifests give to that agent.

use super::metadata;
use super::ocf;
use super::process::{self, OutputCapture, Program};
use futures_util::StreamExt;
use hafen_model::{AgentCatalogue, AgentMetadata, AgentRef, ExecStatus};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

/// How long an agent may take to print its metadata. Agents in Python need half a second on a busy machine.
const METADATA_TIMEOUT: Duration = Duration::from_secs(10);
/// How many agents print their metadata at the same time. The limit keeps these processes from starving the services of
/// a small machine.
const MAX_CONCURRENT_METADATA_QUERIES: usize = 8;

/// Finds the agents that are installed on this machine, and caches their metadata. Cloned values share one cache.
#[derive(Clone)]
pub struct Catalogue {
    ocf_root: PathBuf,
    fence_dirs: Vec<PathBuf>,
    cache: Arc<Mutex<MetadataCache>>,
}

/// Modification time and size of an agent's file. If either changes, the metadata is read again.
type MtimeAndSize = (SystemTime, u64);

type MetadataCache = BTreeMap<PathBuf, (MtimeAndSize, Arc<AgentMetadata>)>;

/// Like [`Catalogue::read`], for a caller that reads only once and needs no cache.
pub async fn read_catalogue(names: &BTreeSet<String>, ocf_root: &Path, fence_dirs: &[PathBuf]) -> AgentCatalogue {
    Catalogue::new(ocf_root.to_owned(), fence_dirs.to_vec()).read(names).await
}

impl Catalogue {
    pub fn new(ocf_root: PathBuf, fence_dirs: Vec<PathBuf>) -> Self {
        Self { ocf_root, fence_dirs, cache: Arc::default() }
    }

    /// All installed agents, and the metadata of the named ones. Names of agents that are not installed are skipped.
    pub async fn read(&self, names: &BTreeSet<String>) -> AgentCatalogue {
        let names: Vec<String> = names.iter().cloned().collect();
        let queries = names.into_iter().map(|name| async move {
            let metadata = self.metadata(&name).await?;
            Some((name, (*metadata).clone()))
        });
        let metadata_by_agent: Vec<_> =
            futures_util::stream::iter(queries).buffered(MAX_CONCURRENT_METADATA_QUERIES).collect().await;
        AgentCatalogue {
            metadata: metadata_by_agent.into_iter().flatten().collect(),
            installed: self.list_installed_agents(),
            ..AgentCatalogue::default()
        }
    }

    /// The metadata of one agent. None if the agent is not installed or does not answer.
    pub async fn metadata(&self, name: &str) -> Option<Arc<AgentMetadata>> {
        let path = self.agent_path(name)?;
        let file_version = mtime_and_size(&path)?;
        if let Some((cached_file_version, metadata)) = self.lock_cache().get(&path)
            && *cached_file_version == file_version
        {
            return Some(metadata.clone());
        }
        let metadata = Arc::new(self.query_metadata(name, &path).await?);
        self.lock_cache().insert(path, (file_version, metadata.clone()));
        Some(metadata)
    }

    /// The path of an agent's executable. None if the agent is not installed.
    pub fn agent_path(&self, name: &str) -> Option<PathBuf> {
        match name.parse::<AgentRef>() {
            Ok(AgentRef::Ocf { provider, name }) => {
                Some(self.ocf_root.join("resource.d").join(provider).join(name)).filter(|path| is_executable(path))
            }
            Ok(AgentRef::Systemd { .. } | AgentRef::Foreign { .. }) => None,
            Err(_) if is_fence_agent_name(name) => {
                self.fence_dirs.iter().map(|dir| dir.join(name)).find(|path| is_executable(path))
            }
            Err(_) => None,
        }
    }

    fn list_installed_agents(&self) -> BTreeSet<String> {
        let mut agents = BTreeSet::new();
        let providers_dir = self.ocf_root.join("resource.d");
        for provider in file_names_in(&providers_dir) {
            let dir = providers_dir.join(&provider);
            for name in file_names_in(&dir) {
                if !name.starts_with('.') && is_executable(&dir.join(&name)) {
                    agents.insert(format!("ocf:{provider}:{name}"));
                }
            }
        }
        for dir in &self.fence_dirs {
            for name in file_names_in(dir) {
                if is_fence_agent_name(&name) && is_executable(&dir.join(&name)) {
                    agents.insert(name);
                }
            }
        }
        agents
    }

    async fn query_metadata(&self, name: &str, path: &Path) -> Option<AgentMetadata> {
        let args: &[&str] = if is_fence_agent_name(name) { &["-o", "metadata"] } else { &["meta-data"] };
        let mut env = ocf::base_environment(&self.ocf_root, Path::new("/usr/sbin"));
        if let Ok(AgentRef::Ocf { provider, name }) = name.parse::<AgentRef>() {
            env.insert("OCF_RESOURCE_TYPE".into(), name);
            env.insert("OCF_RESOURCE_PROVIDER".into(), provider);
        }
        let program_result = process::run(Program {
            path: path.to_owned(),
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            env,
            stdin: None,
            timeout: METADATA_TIMEOUT,
            capture: OutputCapture::StdoutOnly,
            cgroup: None,
            mount_namespace: None,
            journal_file: None,
        })
        .await;
        let failure_reason = match program_result.status {
            ExecStatus::Exited(0) => match metadata::parse(program_result.output.expose()) {
                Ok(metadata) => return Some(metadata),
                Err(error) => error.to_string(),
            },
            status => format!("the agent ended with {status:?}"),
        };
        tracing::debug!(agent = name, why = failure_reason, "an agent printed no metadata");
        None
    }

    fn lock_cache(&self) -> std::sync::MutexGuard<'_, MetadataCache> {
        // Each entry is inserted in one step, so the map is consistent even after another thread panicked.
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_fence_agent_name(name: &str) -> bool {
    name.starts_with("fence_") && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-')
}

fn is_executable(path: &Path) -> bool {
    fs::metadata(path)
        .is_ok_and(|file_metadata| file_metadata.is_file() && file_metadata.permissions().mode() & 0o111 != 0)
}

fn mtime_and_size(path: &Path) -> Option<MtimeAndSize> {
    let file_metadata = fs::metadata(path).ok()?;
    Some((file_metadata.modified().ok()?, file_metadata.len()))
}

fn file_names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn real_agents_are_listed_with_their_metadata() {
        let names = ["ocf:heartbeat:IPaddr2", "ocf:heartbeat:Nonsense", "fence_apc", "systemd:nginx", "x"];
        let names = names.map(str::to_owned).into();
        let catalogue = read_catalogue(&names, Path::new("/usr/lib/ocf"), &["/usr/sbin".into()]).await;
        assert!(catalogue.installed.contains("ocf:heartbeat:Dummy") && catalogue.installed.contains("fence_ipmilan"));
        assert!(catalogue.metadata["ocf:heartbeat:IPaddr2"].parameters["ip"].required);
        assert!(catalogue.metadata["fence_apc"].actions.contains_key("status"));
        assert_eq!(catalogue.metadata.len(), 2);
    }

    #[tokio::test]
    async fn metadata_is_cached_until_the_agent_file_changes() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("resource.d/test");
        fs::create_dir_all(&dir).unwrap();
        let agent = dir.join("a");
        let write_agent = |shortdesc: &str| {
            let script = format!(
                "#!/bin/sh\necho x >>{}/asked\necho '<resource-agent name=\"a\"><shortdesc>{shortdesc}</shortdesc></resource-agent>'\n",
                root.path().display()
            );
            fs::write(&agent, script).unwrap();
            fs::set_permissions(&agent, fs::Permissions::from_mode(0o755)).unwrap();
        };
        let catalogue = Catalogue::new(root.path().into(), vec![]);
        write_agent("one");
        for _ in 0..2 {
            assert_eq!(catalogue.metadata("ocf:test:a").await.unwrap().shortdesc, "one");
        }
        write_agent("another");
        assert_eq!(catalogue.metadata("ocf:test:a").await.unwrap().shortdesc, "another");
        assert_eq!(fs::read_to_string(root.path().join("asked")).unwrap().lines().count(), 2);
    }
}
