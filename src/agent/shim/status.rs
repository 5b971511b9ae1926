//! What runs where, as `crm_mon`, `cibadmin` and `crm_resource --locate` print it.
//!
//! Agents search this XML with `grep`. So each element has a line of its own, and its attributes have Pacemaker's order.

use super::ShimNode;
use hafen_model::{NodeId, ResourceId};
use quick_xml::escape::escape;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShimStatusQuery {
    /// `crm_mon --output-as=xml`
    CrmMon,
    /// `cibadmin --query`. It has the nodes and their attributes, and no configuration.
    Cib,
    /// One attribute of all nodes, or of those that are online.
    Attribute { name: String, online_only: bool },
    /// `crm_resource --locate`
    Locate(ResourceId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShimClusterStatus {
    pub quorate: bool,
    pub nodes: Vec<ShimNode>,
    pub instances: Vec<ShimInstance>,
}

/// An instance that is active on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShimInstance {
    pub resource: ResourceId,
    pub agent: String,
    pub node: NodeId,
    /// Pacemaker's word for its role, or for the operation that is under way.
    pub role: &'static str,
    pub failed: bool,
}

impl ShimStatusQuery {
    /// The query of `cibadmin --query`, with or without `--xpath`.
    pub(super) fn from_xpath(xpath: Option<&str>) -> Result<Self, String> {
        let Some(xpath) = xpath else { return Ok(Self::Cib) };
        let parse = || {
            let nodes = xpath.strip_prefix("//node_state")?;
            let after_online_filter = nodes.strip_prefix("[@crmd='online']");
            let name = after_online_filter.unwrap_or(nodes).strip_prefix("//nvpair[@name='")?.strip_suffix("']")?;
            (!name.contains('\''))
                .then(|| Self::Attribute { name: name.into(), online_only: after_online_filter.is_some() })
        };
        parse().ok_or_else(|| format!("`{xpath}` is not supported, only `//node_state//nvpair[@name='NAME']`"))
    }
}

impl ShimClusterStatus {
    /// None: nothing matches.
    pub(super) fn render(&self, query: &ShimStatusQuery) -> Option<String> {
        match query {
            ShimStatusQuery::CrmMon => Some(self.crm_mon_xml()),
            ShimStatusQuery::Cib => Some(self.cib_xml()),
            ShimStatusQuery::Attribute { name, online_only } => {
                let nodes = self.nodes.iter().filter(|node| node.online || !online_only);
                let nvpairs: String =
                    nodes.filter_map(|node| Some(nvpair_xml(name, node.attributes.get(name)?))).collect();
                (!nvpairs.is_empty()).then(|| format!("<xpath-query>\n{nvpairs}</xpath-query>\n"))
            }
            ShimStatusQuery::Locate(resource) => {
                let line = |instance: &ShimInstance| {
                    // DRBD's agent knows only the old name of the role.
                    let role = if instance.role == "Promoted" { " Master" } else { "" };
                    format!("resource {resource} is running on: {}{role}\n", instance.node)
                };
                Some(self.instances.iter().filter(|instance| instance.resource == *resource).map(line).collect())
            }
        }
    }

    fn crm_mon_xml(&self) -> String {
        let node_xml = |ShimNode { name, number, online, drained, unclean, .. }: &ShimNode| {
            format!(
                "<node name=\"{name}\" id=\"{number}\" online=\"{online}\" standby=\"{drained}\" unclean=\"{unclean}\" \
                 type=\"member\"/>\n"
            )
        };
        let resource_xml = |ShimInstance { resource, agent, node, role, failed }: &ShimInstance| {
            format!(
                "<resource id=\"{resource}\" resource_agent=\"{}\" role=\"{role}\" active=\"true\" orphaned=\"false\" \
                 failed=\"{failed}\" nodes_running_on=\"1\">\n<node name=\"{node}\"/>\n</resource>\n",
                escape(agent)
            )
        };
        format!(
            "<pacemaker-result>\n<summary>\n<current_dc with_quorum=\"{}\"/>\n</summary>\n<nodes>\n{}</nodes>\n\
             <resources>\n{}</resources>\n</pacemaker-result>\n",
            self.quorate,
            self.nodes.iter().map(node_xml).collect::<String>(),
            self.instances.iter().map(resource_xml).collect::<String>()
        )
    }

    fn cib_xml(&self) -> String {
        let node_state_xml = |ShimNode { name, number, online, attributes, .. }: &ShimNode| {
            let crmd = if *online { "online" } else { "offline" };
            let nvpairs: String = attributes.iter().map(|(name, value)| nvpair_xml(name, value)).collect();
            format!(
                "<node_state id=\"{number}\" uname=\"{name}\" crmd=\"{crmd}\">\n<transient_attributes>\n\
                 <instance_attributes>\n{nvpairs}</instance_attributes>\n</transient_attributes>\n</node_state>\n"
            )
        };
        let nodes: String = self.nodes.iter().map(node_state_xml).collect();
        format!(
            "<cib have-quorum=\"{}\">\n<configuration/>\n<status>\n{nodes}</status>\n</cib>\n",
            u8::from(self.quorate)
        )
    }
}

fn nvpair_xml(name: &str, value: &str) -> String {
    format!("<nvpair name=\"{}\" value=\"{}\"/>\n", escape(name), escape(value))
}
