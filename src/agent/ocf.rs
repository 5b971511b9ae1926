//! The environment and the argument of an OCF agent (OCF 1.1, "Resource Agent Actions" and "Parameter passing").
//!
//! A request and this node's folders → environment variables. Pure, except for [`inherited`].
//!
//! The variables are the same as Pacemaker's, because agents are written for Pacemaker: `OCF_RESKEY_*` for parameters,
//! `OCF_RESKEY_CRM_meta_*` for meta attributes, interval 0 for a probe. The agent sees the instance as `db`, and as
//! `db:0` only if the clone is globally unique: agents use this name for cluster-wide attributes, which the copies of
//! an anonymous clone share.

use super::process::CUT;
use super::secrets::Opened;
use hafen_model::{ActionKind, AgentRequest, CHECK_LEVEL, CloneMeta, Moment, NoticeView};
use std::collections::BTreeMap;
use std::path::Path;
use zeroize::Zeroizing;

/// From 3.10.0 on, agents set their promotion score with `crm_attribute --promotion`; below, with `crm_master`.
const CRM_FEATURE_SET: &str = "3.16.2";
/// The search path behind the folder of the shims. Agents expect root's search path.
pub const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The folders and files of this node that an agent needs to know.
pub struct Surroundings<'a> {
    pub ocf_root: &'a Path,
    pub shim_dir: &'a Path,
    pub socket: &'a Path,
    /// Folder for state that must not survive a boot (`HA_RSCTMP`).
    pub scratch: &'a Path,
    pub extra: &'a [(String, String)],
}

/// The name of an action in OCF 1.1.
fn argument(kind: ActionKind) -> &'static str {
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
pub fn argument_of(request: &AgentRequest) -> &'static str {
    match request.kind {
        ActionKind::Reload if request.legacy_reload => "reload",
        kind => argument(kind),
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
    around: &Surroundings<'_>,
    secrets: &Opened,
) -> BTreeMap<String, String> {
    let mut env = base(around.ocf_root, around.shim_dir);
    let mut set = |name: &str, value: String| {
        env.insert(name.to_owned(), value);
    };
    set("OCF_RESOURCE_INSTANCE", instance_name(request));
    set("OCF_RESOURCE_TYPE", name.to_owned());
    set("OCF_RESOURCE_PROVIDER", provider.to_owned());
    set("HA_RSCTMP", around.scratch.display().to_string());
    set("HAFEN_SOCKET", around.socket.display().to_string());
    set("HAFEN_NODE", request.node.to_string());
    set("HAFEN_INSTANCE", request.instance.to_string());
    if let Some(epoch) = request.epoch {
        set("HAFEN_EPOCH", epoch.to_string());
    }
    if let Some(depth) = request.depth {
        set(CHECK_LEVEL, depth.to_string());
    }
    for (param, value) in &request.definition.resource.params {
        set(&format!("OCF_RESKEY_{param}"), value.clone());
    }
    for (param, value) in secrets {
        set(&format!("OCF_RESKEY_{param}"), value.to_string());
    }
    // Set after the parameters, so that no parameter can overwrite these variables.
    set("OCF_RESKEY_crm_feature_set", CRM_FEATURE_SET.to_owned());
    let mut meta = |name: &str, value: String| {
        env.insert(format!("OCF_RESKEY_CRM_meta_{name}"), value);
    };
    meta("name", argument_of(request).to_owned());
    meta("timeout", request.timeout.as_millis().to_string());
    let interval = if request.kind == ActionKind::Monitor { request.interval.as_millis() } else { 0 };
    meta("interval", interval.to_string());
    meta("on_node", request.node.to_string());
    meta("on_node_uuid", request.node.to_string());
    if let Some(clone) = &request.definition.clone {
        about_clone(clone, request.instance.number, &mut meta);
    }
    if let Some(notice) = &request.notice {
        about_notice(notice, &mut meta);
    }
    if let Some(peer) = &request.peer {
        let (source, target) = match request.kind {
            ActionKind::MigrateFrom => (peer, &request.node),
            ActionKind::Probe
            | ActionKind::Monitor
            | ActionKind::Start
            | ActionKind::Stop
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateTo
            | ActionKind::Notify
            | ActionKind::Reload => (&request.node, peer),
        };
        meta("migrate_source", source.to_string());
        meta("migrate_target", target.to_string());
    }
    env.extend(around.extra.iter().cloned());
    env
}

/// The environment of every program that hafen runs, also of metadata runs.
pub fn base(ocf_root: &Path, shim_dir: &Path) -> BTreeMap<String, String> {
    let mut env = BTreeMap::from([
        ("OCF_ROOT".to_owned(), ocf_root.display().to_string()),
        ("OCF_RA_VERSION_MAJOR".to_owned(), "1".to_owned()),
        ("OCF_RA_VERSION_MINOR".to_owned(), "1".to_owned()),
        ("PATH".to_owned(), format!("{}:{SEARCH_PATH}", shim_dir.display())),
        // Agents call `${HA_SBIN_DIR}/crm_attribute`. This variable makes them find the shims.
        ("HA_SBIN_DIR".to_owned(), shim_dir.display().to_string()),
        // Debug lines are off. Without a log facility and a log file, ocf_log writes to standard error, which hafen
        // captures.
        ("HA_debug".to_owned(), "0".to_owned()),
        ("LC_ALL".to_owned(), "C".to_owned()),
        // ocf-shellfuncs calls `crm_mon` through this shell, in the syntax of bash.
        ("SHELL".to_owned(), "/bin/bash".to_owned()),
    ]);
    env.extend(inherited());
    env
}

/// Variables that programs expect: a home directory, which systemd does not set for a service, and the time zone.
pub fn inherited() -> impl Iterator<Item = (String, String)> {
    let home = std::env::var("HOME").unwrap_or_else(|_| "/root".to_owned());
    let zone = std::env::var("TZ").ok().map(|zone| ("TZ".to_owned(), zone));
    [("HOME".to_owned(), home)].into_iter().chain(zone)
}

fn about_clone(clone: &CloneMeta, number: Option<u32>, meta: &mut impl FnMut(&str, String)) {
    meta("clone", number.unwrap_or(0).to_string());
    meta("clone_max", clone.max.to_string());
    meta("clone_node_max", clone.per_node.to_string());
    meta("notify", clone.notify.to_string());
    meta("globally_unique", clone.globally_unique.to_string());
    meta("interleave", clone.interleave.to_string());
    meta("ordered", clone.ordered.to_string());
    meta("promotable", clone.promoted_max.is_some().to_string());
    if let Some(max) = clone.promoted_max {
        // Set both names: those of OCF 1.1, and those that older agents read.
        for name in ["promoted_max", "master_max"] {
            meta(name, max.to_string());
        }
        for name in ["promoted_node_max", "master_node_max"] {
            meta(name, clone.promoted_per_node.to_string());
        }
    }
}

/// Which copies are active and which will be, in the variables of Pacemaker Explained, "Clone notifications".
fn about_notice(notice: &NoticeView, meta: &mut impl FnMut(&str, String)) {
    if let Some((moment, operation)) = notice.about {
        let moment = match moment {
            Moment::Before => "pre",
            Moment::After => "post",
        };
        meta("notify_type", moment.to_owned());
        meta("notify_operation", argument(operation).to_owned());
    }
    let copies = &notice.copies;
    let lists = [
        ("start", &copies.start),
        ("stop", &copies.stop),
        ("promote", &copies.promote),
        ("demote", &copies.demote),
        ("active", &copies.active),
        ("promoted", &copies.promoted),
        ("master", &copies.promoted),
        ("unpromoted", &copies.unpromoted),
        ("slave", &copies.unpromoted),
    ];
    for (name, list) in lists {
        meta(&format!("notify_{name}_resource"), words(list.iter().map(|(instance, _)| instance.to_string())));
        meta(&format!("notify_{name}_uname"), words(list.iter().map(|(_, node)| node.to_string())));
    }
    meta("notify_inactive_resource", words(copies.inactive.iter().map(ToString::to_string)));
    let available = words(copies.available.iter().map(ToString::to_string));
    for name in ["notify_available_uname", "notify_all_uname", "notify_all_hosts"] {
        meta(name, available.clone());
    }
}

/// Joins names as Pacemaker does. An empty list is one space, because agents compare with that.
fn words(names: impl Iterator<Item = String>) -> String {
    let joined = names.collect::<Vec<_>>().join(" ");
    if joined.is_empty() { " ".to_owned() } else { joined }
}

/// The values of parameters whose names suggest a secret.
pub fn secret_values<'a>(params: impl IntoIterator<Item = (&'a String, &'a String)>) -> Vec<Zeroizing<String>> {
    let speaks = |name: &str| {
        let name = name.to_ascii_lowercase();
        ["passw", "passwd", "secret", "token", "credential", "apikey", "api_key"].iter().any(|word| name.contains(word))
    };
    params.into_iter().filter(|(name, _)| speaks(name)).map(|(_, value)| Zeroizing::new(value.clone())).collect()
}

/// Replaces the secrets in a text, also the rest of a secret where the text was cut off at its beginning or end. Very
/// short secrets stay, because they occur in any text by chance.
pub fn scrub(text: String, secrets: &[Zeroizing<String>]) -> String {
    let mut secrets: Vec<&str> = secrets.iter().map(|secret| secret.as_str()).collect();
    // Replace longer secrets first. If one secret is part of another, the rest of the longer one would stay visible.
    secrets.sort_unstable_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.retain(|secret| secret.len() >= SECRET_LENGTH_MIN);
    secrets.into_iter().fold(text, |text, secret| cover_ends(text.replace(secret, COVER), secret))
}

/// Covers a partial secret at either end of the text. Long output loses its beginning, and a killed program's output
/// loses its end.
fn cover_ends(mut text: String, secret: &str) -> String {
    let parts = || secret.char_indices().map(|(at, _)| at).filter(|at| *at > 0);
    let begin = if text.starts_with(CUT) { CUT.len() } else { 0 };
    // Skip the replacement character that is left where the cut went through a character.
    let begin = begin + text[begin..].len() - text[begin..].trim_start_matches(char::REPLACEMENT_CHARACTER).len();
    let rest = parts().find(|at| secret.len() - at >= SECRET_LENGTH_MIN && text[begin..].starts_with(&secret[*at..]));
    if let Some(at) = rest.filter(|_| begin > 0) {
        text.replace_range(begin..begin + secret.len() - at, COVER);
    }
    let start = parts().rev().find(|at| *at >= SECRET_LENGTH_MIN && text.ends_with(&secret[..*at]));
    if let Some(at) = start {
        text.truncate(text.len() - at);
        text.push_str(COVER);
    }
    text
}

const COVER: &str = "********";
const SECRET_LENGTH_MIN: usize = 3;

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
            definition: Arc::new(Definition { resource, clone }),
            epoch: (kind != ActionKind::Probe).then_some(Epoch(7)),
            node: "n1".into(),
            timeout: Duration::from_secs(20),
            interval: Duration::from_secs(10),
            depth: None,
            peer: None,
            notice: None,
            legacy_reload: false,
            files: None,
        }
    }

    pub fn promotable() -> CloneMeta {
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

    fn env_of(request: &AgentRequest) -> BTreeMap<String, String> {
        let around = Surroundings {
            ocf_root: Path::new("/usr/lib/ocf"),
            shim_dir: Path::new("/run/hafen/shims"),
            socket: Path::new("/var/lib/hafen/hafen.sock"),
            scratch: Path::new("/run/hafen/scratch"),
            extra: &[],
        };
        environment(request, "heartbeat", "Stateful", &around, &Opened::new())
    }

    #[test]
    fn an_agent_is_told_what_pacemaker_would_tell_it() {
        let resource = resource("ocf:heartbeat:Stateful", &[("state", "/tmp/x"), ("CRM_meta_timeout", "forged")]);
        let env = env_of(&request(ActionKind::Monitor, InstanceId::numbered("db", 1), resource, Some(promotable())));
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
    fn both_ends_of_a_migration_know_where_from_and_where_to() {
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
    fn only_a_globally_unique_copy_has_its_number_in_its_name() {
        let unique = CloneMeta { globally_unique: true, ..promotable() };
        let resource = resource("ocf:heartbeat:IPaddr2", &[]);
        let env = env_of(&request(ActionKind::Start, InstanceId::numbered("ip", 1), resource, Some(unique)));
        assert_eq!(env["OCF_RESOURCE_INSTANCE"], "ip:1");
    }

    #[test]
    fn a_notified_agent_is_told_of_what_and_about_whom() {
        let resource = resource("ocf:heartbeat:Stateful", &[]);
        let mut request = request(ActionKind::Notify, InstanceId::numbered("db", 1), resource, Some(promotable()));
        let at = |number, node: &str| (InstanceId::numbered("db", number), NodeId::from(node));
        let copies = Copies {
            promote: vec![at(1, "n1")],
            active: vec![at(0, "n2"), at(1, "n1")],
            inactive: vec![InstanceId::numbered("db", 2)],
            available: vec!["n1".into(), "n2".into()],
            ..Copies::default()
        };
        request.notice =
            Some(Arc::new(NoticeView { about: Some((Moment::Before, ActionKind::Promote)), copies: copies.clone() }));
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
        // The promotion itself gets the same lists, but it is not a notification.
        request.kind = ActionKind::Promote;
        request.notice = Some(Arc::new(NoticeView { about: None, copies }));
        let env = env_of(&request);
        assert_eq!(env["OCF_RESKEY_CRM_meta_notify_promote_uname"], "n1");
        assert!(!env.contains_key("OCF_RESKEY_CRM_meta_notify_type"));
    }

    #[test]
    fn secrets_are_scrubbed() {
        let params =
            BTreeMap::from([("passwd".to_owned(), "hunter2".to_owned()), ("user".to_owned(), "admin".to_owned())]);
        assert_eq!(scrub("admin:hunter2 refused".into(), &secret_values(&params)), "admin:******** refused");
    }

    #[test]
    fn what_is_left_of_a_secret_at_the_ends_of_a_text_is_scrubbed_too() {
        let secrets = ["correct horse", "horse", "pässword"].map(|secret| Zeroizing::new(secret.to_owned()));
        let scrubbed = |text: &str| scrub(text.to_owned(), &secrets);
        assert_eq!(scrubbed("a correct horse, a horse"), "a ********, a ********");
        assert_eq!(scrubbed(&format!("{CUT}ect horse said no")), format!("{CUT}******** said no"));
        assert_eq!(scrubbed("killed at passwd=corre"), "killed at passwd=********");
        assert_eq!(scrubbed(&format!("{CUT}ssword and pässw")), format!("{CUT}******** and ********"));
        assert_eq!(scrubbed(&format!("{CUT}\u{fffd}ssword")), format!("{CUT}\u{fffd}********"));
        assert_eq!(scrubbed("horses co"), "********s co", "two letters are there by chance");
        assert_eq!(scrubbed("ect horse"), "ect ********", "nothing was cut off here");
    }
}
