//! Metadata of agents: the parts of OCF and fence agent metadata that hafen uses.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The metadata of one agent (OCF 1.1, "meta-data"; fence agents use the same XML).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct AgentMetadata {
    pub name: String,
    pub shortdesc: String,
    pub parameters: BTreeMap<String, ParameterMeta>,
    /// Suggested time-outs by action (`start`, `monitor`, …).
    pub actions: BTreeMap<String, ActionMeta>,
    /// The agent declares OCF 1.1 or later.
    #[serde(default)]
    pub ocf_1_1: bool,
}

impl AgentMetadata {
    /// Whether a fence agent declares that it can read the power state (action `status`).
    pub fn can_read_power_state(&self) -> bool {
        self.actions.contains_key("status")
    }
}

/// The parts of an agent's metadata that the planner needs. They are stored with each pushed commit, so that all nodes
/// compute the same plan, even those on which the agent is not installed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct AgentTraits {
    /// Groups of parameters that identify a service. Two resources must not have the same values for all parameters of
    /// a group.
    pub unique: BTreeMap<String, BTreeSet<String>>,
    /// How the agent applies changed parameters without a restart. None: every change needs a stop and a start.
    pub reload: Option<ReloadSupport>,
}

/// How an agent applies changed parameters to a running instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReloadSupport {
    /// Whether the agent reloads with the OCF 1.0 action `reload`. Otherwise it uses `reload-agent` from OCF 1.1.
    #[serde(rename = "legacy")]
    pub uses_legacy_action: bool,
    pub params: BTreeSet<String>,
}

impl AgentMetadata {
    /// Extracts the agent's unique parameters and its support for reloads. As in Pacemaker, an OCF 1.1 agent uses
    /// `reload-agent` for the parameters marked `reloadable`. An older agent uses `reload` for all parameters that are
    /// not unique, but only if it is known to apply them.
    pub fn traits(&self, agent: &str) -> AgentTraits {
        let mut unique: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (name, parameter) in self.parameters.iter().filter(|(_, parameter)| parameter.unique) {
            let group = parameter.unique_group.as_ref().unwrap_or(name);
            unique.entry(group.clone()).or_default().insert(name.clone());
        }
        AgentTraits { unique, reload: self.reload_support(agent) }
    }

    fn reload_support(&self, agent: &str) -> Option<ReloadSupport> {
        let reload_support = if self.ocf_1_1 && self.actions.contains_key("reload-agent") {
            ReloadSupport { uses_legacy_action: false, params: self.parameter_names(|parameter| parameter.reloadable) }
        } else if !self.ocf_1_1
            && self.actions.contains_key("reload")
            && super::known_agents::reload_applies_parameters(agent)
        {
            ReloadSupport { uses_legacy_action: true, params: self.parameter_names(|parameter| !parameter.unique) }
        } else {
            return None;
        };
        if reload_support.params.is_empty() { None } else { Some(reload_support) }
    }

    /// The names of the parameters that satisfy a predicate.
    fn parameter_names(&self, predicate: fn(&ParameterMeta) -> bool) -> BTreeSet<String> {
        self.parameters.iter().filter(|(_, meta)| predicate(meta)).map(|(name, _)| name.clone()).collect()
    }
}

impl AgentTraits {
    /// How the agent can apply the change from `old_params` to `new_params` without a restart. Returns `None` if the
    /// instance must be stopped and started.
    pub fn reload_for_change(
        &self,
        old_params: &BTreeMap<String, String>,
        new_params: &BTreeMap<String, String>,
    ) -> Option<&ReloadSupport> {
        let reload = self.reload.as_ref()?;
        for name in old_params.keys().chain(new_params.keys()) {
            if old_params.get(name) != new_params.get(name) && !reload.params.contains(name) {
                return None;
            }
        }
        Some(reload)
    }

    /// Whether two resources of this agent are the same service, judged by their parameters. They are if all parameters
    /// of one unique group are equal, such as an IP address. If no unique group is set in both, all parameters must be
    /// equal.
    pub fn is_same_service(&self, params: &BTreeMap<String, String>, other_params: &BTreeMap<String, String>) -> bool {
        let mut has_comparable_group = false;
        for group in self.unique.values() {
            if !group.iter().any(|name| params.contains_key(name))
                || !group.iter().any(|name| other_params.contains_key(name))
            {
                continue;
            }
            if group.iter().all(|name| params.get(name) == other_params.get(name)) {
                return true;
            }
            has_comparable_group = true;
        }
        !has_comparable_group && params == other_params
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct ParameterMeta {
    pub required: bool,
    /// Two resources may not share this value (OCF 1.1 `unique-group`, OCF 1.0 `unique`).
    pub unique: bool,
    /// The group of parameters that must be unique together.
    #[serde(default)]
    pub unique_group: Option<String>,
    pub reloadable: bool,
    pub default: Option<String>,
    pub shortdesc: String,
    #[serde(default)]
    pub kind: ParameterKind,
}

/// The type of a parameter's values, from the `type` of `content` in the metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub enum ParameterKind {
    /// Any text. Also used if the metadata gives no type or contradicts itself.
    #[default]
    Text,
    Integer,
    Boolean,
    /// Whole seconds. Only fence agents have this type.
    Seconds,
    /// One of these words. Case is ignored.
    Choice(Vec<String>),
}

impl ParameterKind {
    /// Whether the agent would understand this value.
    pub fn accepts(&self, value: &str) -> bool {
        match self {
            Self::Text => true,
            Self::Integer => is_integer(value),
            // `ocf_is_true` of resource-agents accepts yes, true, 1, ja and on. It takes every other value as false.
            Self::Boolean => ["yes", "no", "true", "false", "1", "0", "on", "off", "ja", "nein"]
                .iter()
                .any(|keyword| keyword.eq_ignore_ascii_case(value)),
            Self::Seconds => is_integer(value.strip_suffix('s').unwrap_or(value)),
            Self::Choice(choices) => choices.iter().any(|choice| choice.eq_ignore_ascii_case(value)),
        }
    }
}

/// Whether a text consists of digits, with an optional sign.
fn is_integer(text: &str) -> bool {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

impl ParameterMeta {
    /// Whether a manifest must set this parameter. An empty default counts as none, because most agents write
    /// `default=""` for a parameter without a default.
    pub fn must_be_set(&self) -> bool {
        self.required && self.default.as_ref().is_none_or(String::is_empty)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct ActionMeta {
    pub timeout: Option<Duration>,
    pub interval: Option<Duration>,
}

/// Everything that is known about agents on the machine that checks the manifests. It is empty on a machine without
/// agents; then agents and their parameters are not checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct AgentCatalogue {
    /// The metadata of the agents that the manifests use, by `ocf:PROVIDER:TYPE` or `fence_…`.
    pub metadata: BTreeMap<String, AgentMetadata>,
    /// The names of all agents on this machine, in the same form as the keys of `metadata`. If a provider has no agent
    /// here, it is just not installed, and the names of its agents are not reported as mistakes.
    pub installed: BTreeSet<String>,
    /// The agents that are not installed here, but whose metadata is built into hafen. The value is the package and
    /// version that the metadata came from. For those that the manifests use, `metadata` has an entry too.
    #[serde(default)]
    pub bundled: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(actions: &[&str], ocf_1_1: bool) -> AgentMetadata {
        let parameter = |unique, reloadable| ParameterMeta { unique, reloadable, ..ParameterMeta::default() };
        let parameters =
            [("ip", parameter(true, false)), ("size", parameter(false, true)), ("log", parameter(false, false))];
        AgentMetadata {
            parameters: parameters.map(|(name, meta)| (name.to_owned(), meta)).into(),
            actions: actions.iter().map(|name| ((*name).to_owned(), ActionMeta::default())).collect(),
            ocf_1_1,
            ..AgentMetadata::default()
        }
    }

    fn params(text: &str) -> BTreeMap<String, String> {
        text.split_whitespace().map(|pair| pair.split_once('=').unwrap()).map(|(a, b)| (a.into(), b.into())).collect()
    }

    #[test]
    fn values_are_checked_against_the_parameter_kind() {
        let choice = ParameterKind::Choice(vec!["Digest".into()]);
        let valid_values = [
            (ParameterKind::Text, ""),
            (ParameterKind::Integer, "-7"),
            (ParameterKind::Boolean, "Yes"),
            (ParameterKind::Seconds, "10s"),
            (choice.clone(), "digest"),
        ];
        let invalid_values = [
            (ParameterKind::Integer, "24bit"),
            (ParameterKind::Integer, ""),
            (ParameterKind::Boolean, "treu"),
            (ParameterKind::Seconds, "1m"),
            (choice, "md5"),
        ];
        assert!(valid_values.iter().all(|(kind, value)| kind.accepts(value)));
        assert!(invalid_values.iter().all(|(kind, value)| !kind.accepts(value)));
    }

    #[test]
    fn reloadable_parameters_depend_on_the_ocf_version() {
        let ocf_1_1_traits = metadata(&["reload-agent", "reload"], true).traits("ocf:linbit:drbd");
        assert_eq!(
            ocf_1_1_traits
                .reload_for_change(&params("ip=1 size=1"), &params("ip=1 size=2"))
                .map(|reload| reload.uses_legacy_action),
            Some(false)
        );
        assert_eq!(ocf_1_1_traits.reload_for_change(&params("ip=1"), &params("ip=1 log=2")), None);
        let ocf_1_0_traits = metadata(&["reload"], false).traits("ocf:linbit:drbd");
        assert_eq!(
            ocf_1_0_traits
                .reload_for_change(&params("ip=1"), &params("ip=1 log=2"))
                .map(|reload| reload.uses_legacy_action),
            Some(true)
        );
        assert_eq!(ocf_1_0_traits.reload_for_change(&params("ip=1"), &params("ip=2")), None);
        assert_eq!(metadata(&["reload"], false).traits("ocf:heartbeat:nginx").reload, None);
        // In OCF 1.1 the action `reload` reloads the service itself and does not apply parameters.
        assert_eq!(metadata(&["reload"], true).traits("ocf:linbit:drbd").reload, None);
        assert_eq!(metadata(&["start"], false).traits("ocf:linbit:drbd").reload, None);
    }

    #[test]
    fn services_are_compared_by_unique_parameters_or_else_by_all() {
        let traits = metadata(&[], false).traits("ocf:linbit:drbd");
        assert!(traits.is_same_service(&params("ip=1 size=1"), &params("ip=1 size=2")));
        assert!(!traits.is_same_service(&params("ip=1 size=1"), &params("ip=2 size=1")));
        // Neither resource sets the unique parameter, so all parameters are compared.
        assert!(traits.is_same_service(&params("size=1"), &params("size=1")));
        assert!(!traits.is_same_service(&params("size=1"), &params("size=2")));
        let default_traits = AgentTraits::default();
        assert!(
            default_traits.is_same_service(&params("a=1"), &params("a=1"))
                && !default_traits.is_same_service(&params("a=1"), &params("a=2"))
        );
    }

    #[test]
    fn all_parameters_of_a_unique_group_must_be_equal() {
        let mut agent = metadata(&[], true);
        for name in ["ip", "log"] {
            let meta = agent.parameters.get_mut(name).unwrap();
            meta.unique = true;
            meta.unique_group = Some("address".to_owned());
        }
        let traits = agent.traits("ocf:linbit:drbd");
        assert!(traits.is_same_service(&params("ip=1 log=a"), &params("ip=1 log=a size=3")));
        assert!(!traits.is_same_service(&params("ip=1 log=a"), &params("ip=2 log=a")));
    }
}
