//! The environment and the argument of an OCF agent (OCF 1.1, "Resource Agent Actions" and "Parameter passing").
//!
//! The environment variables are computed from the request and this node's directories. Only
//! [`inherited_env_variables`] and `proxy` read the daemon's own environment.
//!
//! The variables are the same as Pacemaker's, because agents are written for Pacemaker: `OCF_RESKEY_*` for parameters,
//! `OCF_RESKEY_CRM_meta_*` for meta attributes, interval 0 for a probe. The agent sees the instance as `db`, and as
//! `db:0` only if the clone is globally unique: agents use this name for cluster-wide attributes, which the replicas of
//! an anonymous clone share.

use super::secrets::DecryptedSecrets;
use hafen_model::{ActionKind, AgentRequest, CHECK_LEVEL_VARIABLE, CloneMeta, NotifyData, NotifyPhase};
use std::collections::BTreeMap;
use std::path::Path;

/// The Pacemaker feature set that hafen reports to agents. From 3.10.0 on, agents set their promotion score with
/// `crm_attribute --promotion`. With an older one they use `crm_master`.
const CRM_FEATURE_SET: &str = "3.16.2";
/// Root's usual `PATH`, which agents expect. For OCF agents, hafen puts the directory of its replacements for
/// Pacemaker's tools in front.
pub const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Environment variables, by name.
type Environment = BTreeMap<String, String>;

/// The paths and settings of this node that go into an OCF agent's environment.
pub struct OcfNodeContext<'a> {
    pub ocf_root: &'a Path,
    pub shim_dir: &'a Path,
    pub socket: &'a Path,
    /// Directory for state that must not survive a boot (`HA_RSCTMP`).
    pub scratch_dir: &'a Path,
    pub extra_ocf_env: &'a [(String, String)],
}

/// The name of an action in OCF 1.1.
fn action_name(kind: ActionKind) -> &'static str {
    match kind {
        ActionKind::Probe | ActionKind::Monitor => "monitor",
        ActionKind::Start => "start",
        ActionKind::Stop => "stop",
        ActionKind::Promote => "promote",
        ActionKind::Demote => "demote",
        ActionKind::MigrateTo => "migrate_to",
        ActionKind::MigrateFrom => "migrate_from",
        ActionKind::Notify => "notify",
        ActionKind::Reload => "reload-agent",
    }
}

/// The agent's only argument for this request.
pub fn action_argument(request: &AgentRequest) -> &'static str {
    match request.kind {
        ActionKind::Reload if request.legacy_reload => "reload",
        kind => action_name(kind),
    }
}

/// The name of the instance, as agents know it.
pub fn instance_name(request: &AgentRequest) -> String {
    match &request.definition.clone {
        Some(clone) if clone.globally_unique => request.instance.to_string(),
        Some(_) | None => request.instance.resource.to_string(),
    }
}

/// The complete environment for one run of an agent.
pub fn environment(
    request: &AgentRequest,
    provider: &str,
    name: &str,
    node_context: &OcfNodeContext<'_>,
    secrets: &DecryptedSecrets,
) -> Environment {
    let mut env = base_environment(node_context.ocf_root, node_context.shim_dir);
    set_variable(&mut env, "OCF_RESOURCE_INSTANCE", instance_name(request));
    set_variable(&mut env, "OCF_RESOURCE_TYPE", name.to_owned());
    set_variable(&mut env, "OCF_RESOURCE_PROVIDER", provider.to_owned());
    set_variable(&mut env, "HA_RSCTMP", node_context.scratch_dir.display().to_string());
    set_variable(&mut env, "HAFEN_SOCKET", node_context.socket.display().to_string());
    set_variable(&mut env, "HAFEN_NODE", request.node.to_string());
    set_variable(&mut env, "HAFEN_INSTANCE", request.instance.to_string());
    if let Some(epoch) = request.epoch {
        set_variable(&mut env, "HAFEN_EPOCH", epoch.to_string());
    }
    if let Some(depth) = request.depth {
        set_variable(&mut env, CHECK_LEVEL_VARIABLE, depth.to_string());
    }
    for (param, value) in &request.definition.resource.params {
        set_variable(&mut env, &format!("OCF_RESKEY_{param}"), value.clone());
    }
    for (param, value) in secrets {
        set_variable(&mut env, &format!("OCF_RESKEY_{param}"), value.to_string());
    }
    // Set after the parameters, so that no parameter can overwrite these variables.
    set_variable(&mut env, "OCF_RESKEY_crm_feature_set", CRM_FEATURE_SET.to_owned());
    set_meta_attribute(&mut env, "name", action_argument(request).to_owned());
    set_meta_attribute(&mut env, "timeout", request.timeout.as_millis().to_string());
    let interval_ms = if request.kind == ActionKind::Monitor { request.interval.as_millis() } else { 0 };
    set_meta_attribute(&mut env, "interval", interval_ms.to_string());
    set_meta_attribute(&mut env, "on_node", request.node.to_string());
    set_meta_attribute(&mut env, "on_node_uuid", request.node.to_string());
    if let Some(clone) = &request.definition.clone {
        set_clone_variables(clone, request.instance.number, &mut env);
    }
    if let Some(notify_data) = &request.notify_data {
        set_notify_variables(notify_data, &mut env);
    }
    if let Some(peer) = &request.peer {
        let is_incoming_migration = request.kind == ActionKind::MigrateFrom;
        let source = if is_incoming_migration { peer } else { &request.node };
        let target = if is_incoming_migration { &request.node } else { peer };
        set_meta_attribute(&mut env, "migrate_source", source.to_string());
        set_meta_attribute(&mut env, "migrate_target", target.to_string());
    }
    env.extend(crate::proxy::for_resource_agent(name));
    env.extend(node_context.extra_ocf_env.iter().cloned());
    env
}

/// The environment variables that every agent gets, even when it only prints its metadata.
pub fn base_environment(ocf_root: &Path, shim_dir: &Path) -> Environment {
    let mut env = BTreeMap::from([
        ("OCF_ROOT".to_owned(), ocf_root.display().to_string()),
        ("OCF_RA_VERSION_MAJOR".to_owned(), "1".to_owned()),
        ("OCF_RA_VERSION_MINOR".to_owned(), "1".to_owned()),
        ("PATH".to_owned(), format!("{}:{SEARCH_PATH}", shim_dir.display())),
        // Agents call `${HA_SBIN_DIR}/crm_attribute`. This variable makes them find hafen's replacements for
        // Pacemaker's tools.
        ("HA_SBIN_DIR".to_owned(), shim_dir.display().to_string()),
        // Turn off the debug output of agents. Without a log facility and a log file, ocf_log writes to standard error,
        // which hafen captures.
        ("HA_debug".to_owned(), "0".to_owned()),
        ("LC_ALL".to_owned(), "C".to_owned()),
        // ocf-shellfuncs calls `crm_mon` through this shell, in the syntax of bash.
        ("SHELL".to_owned(), "/bin/bash".to_owned()),
    ]);
    env.extend(inherited_env_variables());
    env
}

/// Variables that programs expect: a home directory, which systemd does not set for a service, and the time zone.
pub fn inherited_env_variables() -> impl Iterator<Item = (String, String)> {
    let home = std::env::var("HOME").unwrap_or_else(|_| "/root".to_owned());
    let time_zone = std::env::var("TZ").ok().map(|time_zone| ("TZ".to_owned(), time_zone));
    [("HOME".to_owned(), home)].into_iter().chain(time_zone)
}

fn set_variable(env: &mut Environment, name: &str, value: String) {
    env.insert(name.to_owned(), value);
}

fn set_meta_attribute(env: &mut Environment, name: &str, value: String) {
    env.insert(meta_variable(name), value);
}

pub(crate) fn meta_variable(attribute: &str) -> String {
    format!("OCF_RESKEY_CRM_meta_{}", attribute.replace('-', "_"))
}

fn set_clone_variables(clone: &CloneMeta, number: Option<u32>, env: &mut Environment) {
    set_meta_attribute(env, "clone", number.unwrap_or(0).to_string());
    set_meta_attribute(env, "clone_max", clone.max.to_string());
    set_meta_attribute(env, "clone_node_max", clone.per_node.to_string());
    set_meta_attribute(env, "notify", clone.notify.to_string());
    set_meta_attribute(env, "globally_unique", clone.globally_unique.to_string());
    set_meta_attribute(env, "interleave", clone.interleave.to_string());
    set_meta_attribute(env, "ordered", clone.ordered.to_string());
    set_meta_attribute(env, "promotable", clone.promoted_max.is_some().to_string());
    if let Some(max) = clone.promoted_max {
        // Set each limit under its name in OCF 1.1 (`promoted_…`), and under the name that older agents read
        // (`master_…`).
        for name in ["promoted_max", "master_max"] {
            set_meta_attribute(env, name, max.to_string());
        }
        for name in ["promoted_node_max", "master_node_max"] {
            set_meta_attribute(env, name, clone.promoted_per_node.to_string());
        }
    }
}

/// Sets the `notify_*` variables, which list the replicas of a clone that are active or about to change (Pacemaker
/// Explained, "Clone notifications").
fn set_notify_variables(notify_data: &NotifyData, env: &mut Environment) {
    if let Some((phase, operation)) = notify_data.announced_action {
        let phase = match phase {
            NotifyPhase::Before => "pre",
            NotifyPhase::After => "post",
        };
        set_meta_attribute(env, "notify_type", phase.to_owned());
        set_meta_attribute(env, "notify_operation", action_name(operation).to_owned());
    }
    let instances = &notify_data.instances;
    let replica_lists = [
        ("start", &instances.start),
        ("stop", &instances.stop),
        ("promote", &instances.promote),
        ("demote", &instances.demote),
        ("active", &instances.active),
        ("promoted", &instances.promoted),
        ("master", &instances.promoted),
        ("unpromoted", &instances.unpromoted),
        ("slave", &instances.unpromoted),
    ];
    for (name, list) in replica_lists {
        set_meta_attribute(
            env,
            &format!("notify_{name}_resource"),
            join_names(list.iter().map(|(instance, _)| instance.to_string())),
        );
        set_meta_attribute(
            env,
            &format!("notify_{name}_uname"),
            join_names(list.iter().map(|(_, node)| node.to_string())),
        );
    }
    set_meta_attribute(env, "notify_inactive_resource", join_names(instances.inactive.iter().map(ToString::to_string)));
    let available_nodes = join_names(instances.available.iter().map(ToString::to_string));
    for name in ["notify_available_uname", "notify_all_uname", "notify_all_hosts"] {
        set_meta_attribute(env, name, available_nodes.clone());
    }
}

/// Joins names with spaces, as Pacemaker does. An empty list becomes a single space, because agents test for exactly
/// that.
fn join_names(names: impl Iterator<Item = String>) -> String {
    let joined_names = names.collect::<Vec<_>>().join(" ");
    if joined_names.is_empty() { " ".to_owned() } else { joined_names }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use hafen_model::*;
    use std::sync::Arc;
    use std::time::Duration;

    pub fn resource(agent: &str, params: &[(&str, &str)]) -> Resource {
        Resource {
            params: params.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
            operations: BTreeMap::new(),
            requires: Requires::Quorum,
            ..Resource::new(agent.parse().unwrap())
        }
    }

    pub fn request(
        kind: ActionKind,
        instance: InstanceId,
        resource: Resource,
        clone: Option<CloneMeta>,
    ) -> AgentRequest {
        AgentRequest {
            kind,
            instance,
            definition: Arc::new(InstanceDefinition { resource, clone }),
            epoch: (kind != ActionKind::Probe).then_some(Epoch(7)),
            node: "n1".into(),
            timeout: Duration::from_secs(20),
            interval: Duration::from_secs(10),
            depth: None,
            peer: None,
            notify_data: None,
            legacy_reload: false,
            files: None,
            health: None,
            gate: None,
            is_leased: false,
            is_health_check_only: false,
        }
    }

    pub fn promotable_clone() -> CloneMeta {
        CloneMeta {
            max: 2,
            per_node: 1,
            promoted_max: Some(1),
            promoted_per_node: 1,
            notify: true,
            globally_unique: false,
            interleave: true,
            ordered: false,
        }
    }

    fn env_of(request: &AgentRequest) -> Environment {
        let node_context = OcfNodeContext {
            ocf_root: Path::new("/usr/lib/ocf"),
            shim_dir: Path::new("/run/hafen/shims"),
            socket: Path::new("/var/lib/hafen/hafen.sock"),
            scratch_dir: Path::new("/run/hafen/scratch"),
            extra_ocf_env: &[],
        };
        environment(request, "heartbeat", "Stateful", &node_context, &DecryptedSecrets::new())
    }

    #[test]
    fn an_agent_gets_the_same_variables_as_under_pacemaker() {
        let resource = resource("ocf:heartbeat:Stateful", &[("state", "/tmp/x"), ("CRM_meta_timeout", "forged")]);
        let env =
            env_of(&request(ActionKind::Monitor, InstanceId::numbered("db", 1), resource, Some(promotable_clone())));
        for (name, value) in [
            ("OCF_RESOURCE_INSTANCE", "db"),
            ("OCF_RESKEY_state", "/tmp/x"),
            ("OCF_RESKEY_CRM_meta_timeout", "20000"),
            ("OCF_RESKEY_CRM_meta_interval", "10000"),
            ("OCF_RESKEY_CRM_meta_clone", "1"),
            ("OCF_RESKEY_CRM_meta_master_max", "1"),
            ("OCF_RESKEY_CRM_meta_promoted_max", "1"),
            ("OCF_RESKEY_CRM_meta_notify", "true"),
            ("HAFEN_EPOCH", "7"),
            ("HAFEN_INSTANCE", "db:1"),
        ] {
            assert_eq!(env.get(name).map(String::as_str), Some(value), "{name}");
        }
        assert!(env["PATH"].starts_with("/run/hafen/shims:"));
    }

    #[test]
    fn a_probe_has_interval_zero_and_no_epoch() {
        let resource = resource("ocf:heartbeat:Dummy", &[]);
        let env = env_of(&request(ActionKind::Probe, InstanceId::plain("d"), resource, None));
        assert_eq!(env["OCF_RESKEY_CRM_meta_interval"], "0");
        assert_eq!(env["OCF_RESKEY_CRM_meta_name"], "monitor");
        assert!(!env.contains_key("HAFEN_EPOCH") && !env.contains_key("OCF_RESKEY_CRM_meta_clone_max"));
    }

    #[test]
    fn the_depth_of_a_monitor_is_no_parameter() {
        let monitor = request(ActionKind::Monitor, InstanceId::plain("d"), resource("ocf:heartbeat:Dummy", &[]), None);
        assert!(!env_of(&monitor).contains_key("OCF_CHECK_LEVEL"), "the agent decides");
        let env = env_of(&AgentRequest { depth: Some(20), ..monitor });
        assert_eq!(env["OCF_CHECK_LEVEL"], "20");
        assert!(!env.contains_key("OCF_RESKEY_OCF_CHECK_LEVEL"));
    }

    #[test]
    fn both_ends_of_a_migration_get_source_and_target() {
        for (kind, source, target) in [(ActionKind::MigrateTo, "n1", "n2"), (ActionKind::MigrateFrom, "n2", "n1")] {
            let mut request =
                request(kind, InstanceId::plain("vm"), resource("ocf:heartbeat:VirtualDomain", &[]), None);
            request.peer = Some("n2".into());
            let env = env_of(&request);
            assert_eq!(env["OCF_RESKEY_CRM_meta_migrate_source"], source);
            assert_eq!(env["OCF_RESKEY_CRM_meta_migrate_target"], target);
        }
    }

    #[test]
    fn only_a_globally_unique_instance_has_its_number_in_its_name() {
        let unique_clone = CloneMeta { globally_unique: true, ..promotable_clone() };
        let resource = resource("ocf:heartbeat:IPaddr2", &[]);
        let env = env_of(&request(ActionKind::Start, InstanceId::numbered("ip", 1), resource, Some(unique_clone)));
        assert_eq!(env["OCF_RESOURCE_INSTANCE"], "ip:1");
    }

    #[test]
    fn a_notification_names_the_operation_and_the_instances() {
        let resource = resource("ocf:heartbeat:Stateful", &[]);
        let mut request =
            request(ActionKind::Notify, InstanceId::numbered("db", 1), resource, Some(promotable_clone()));
        let instance_on = |number, node: &str| (InstanceId::numbered("db", number), NodeId::from(node));
        let instances = NotifyReplicaLists {
            promote: vec![instance_on(1, "n1")],
            active: vec![instance_on(0, "n2"), instance_on(1, "n1")],
            inactive: vec![InstanceId::numbered("db", 2)],
            available: vec!["n1".into(), "n2".into()],
            ..NotifyReplicaLists::default()
        };
        request.notify_data = Some(Arc::new(NotifyData {
            announced_action: Some((NotifyPhase::Before, ActionKind::Promote)),
            instances: instances.clone(),
        }));
        let env = env_of(&request);
        for (name, value) in [
            ("type", "pre"),
            ("operation", "promote"),
            ("promote_resource", "db:1"),
            ("promote_uname", "n1"),
            ("active_uname", "n2 n1"),
            ("start_uname", " "),
            ("master_uname", " "),
            ("promoted_uname", " "),
            ("inactive_resource", "db:2"),
            ("available_uname", "n1 n2"),
            ("all_hosts", "n1 n2"),
        ] {
            assert_eq!(env[&format!("OCF_RESKEY_CRM_meta_notify_{name}")], value, "{name}");
        }
        // The action `promote` also gets the lists of replicas, but no `notify_type`.
        request.kind = ActionKind::Promote;
        request.notify_data = Some(Arc::new(NotifyData { announced_action: None, instances }));
        let env = env_of(&request);
        assert_eq!(env["OCF_RESKEY_CRM_meta_notify_promote_uname"], "n1");
        assert!(!env.contains_key("OCF_RESKEY_CRM_meta_notify_type"));
    }
}
