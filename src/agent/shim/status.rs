//! What runs where, as `crm_mon`, `cibadmin` and `crm_resource --locate` print it.
//!
//! Agents search this XML with `grep`. So each element has a line of its own, and its attributes have Pacemaker's
//! order.

use super::error::UsageError;
use super::{ShimNode, attrd_updater_line};
use hafen_model::{NodeId, ResourceId};
use quick_xml::escape::escape;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShimStatusQuery {
    /// The status of the cluster as XML (`crm_mon --output-as=xml`).
    CrmMon,
    /// The whole CIB (`cibadmin --query`). hafen's answer has the nodes and their attributes, and no configuration.
    Cib,
    /// One attribute of all nodes, or of those that are online.
    Attribute { name: String, online_only: bool },
    /// One attribute of the online nodes (`attrd_updater --query --all`).
    AttributeOfAllNodes { name: String },
    /// The nodes on which a resource runs (`crm_resource --locate`).
    Locate(ResourceId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShimClusterStatus {
    pub is_quorate: bool,
    pub nodes: Vec<ShimNode>,
    pub instances: Vec<ShimInstance>,
}

/// An instance that is active on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShimInstance {
    pub resource: ResourceId,
    pub agent: String,
    pub node: NodeId,
    /// Pacemaker's name for the instance's role, such as `Promoted`, or for the operation that is under way.
    pub role: &'static str,
    pub has_failed: bool,
}

impl ShimStatusQuery {
    /// The query of `cibadmin --query`, with or without `--xpath`.
    pub(super) fn from_xpath(xpath: Option<&str>) -> Result<Self, UsageError> {
        let Some(xpath) = xpath else { return Ok(Self::Cib) };
        Self::parse_attribute_xpath(xpath).ok_or_else(|| UsageError::UnsupportedXpath(xpath.to_owned()))
    }

    /// Parses `//node_state//nvpair[@name='NAME']`, in which `[@crmd='online']` may follow `node_state`.
    fn parse_attribute_xpath(xpath: &str) -> Option<Self> {
        let after_node_state = xpath.strip_prefix("//node_state")?;
        let after_online_filter = after_node_state.strip_prefix("[@crmd='online']");
        let name =
            after_online_filter.unwrap_or(after_node_state).strip_prefix("//nvpair[@name='")?.strip_suffix("']")?;
        if name.contains('\'') {
            return None;
        }
        Some(Self::Attribute { name: name.into(), online_only: after_online_filter.is_some() })
    }
}

impl ShimClusterStatus {
    /// The text that Pacemaker's tool would print for a query. None if the query is for an attribute that no node has.
    pub(super) fn render(&self, query: &ShimStatusQuery) -> Option<String> {
        match query {
            ShimStatusQuery::CrmMon => Some(self.crm_mon_xml()),
            ShimStatusQuery::Cib => Some(self.cib_xml()),
            ShimStatusQuery::Attribute { name, online_only } => {
                let nodes = self.nodes.iter().filter(|node| node.is_online || !online_only);
                let nvpairs: String =
                    nodes.filter_map(|node| Some(nvpair_xml(name, node.attributes.get(name)?))).collect();
                if nvpairs.is_empty() {
                    return None;
                }
                Some(format!("<xpath-query>\n{nvpairs}</xpath-query>\n"))
            }
            ShimStatusQuery::AttributeOfAllNodes { name } => {
                let mut lines = String::new();
                for node in self.nodes.iter().filter(|node| node.is_online) {
                    if let Some(value) = node.attributes.get(name) {
                        lines += &attrd_updater_line(name, node.name.as_str(), value);
                    }
                }
                if lines.is_empty() { None } else { Some(lines) }
            }
            ShimStatusQuery::Locate(resource) => {
                let mut instances =
                    Vec::from_iter(self.instances.iter().filter(|instance| instance.resource == *resource));
                // The pattern of SAPHanaController finds the primary only in the first line.
                instances.sort_by_key(|instance| instance.role != "Promoted");
                Some(instances.into_iter().map(crm_resource_locate_line).collect())
            }
        }
    }

    fn crm_mon_xml(&self) -> String {
        format!(
            "<pacemaker-result>\n<summary>\n<current_dc with_quorum=\"{}\"/>\n</summary>\n<nodes>\n{}</nodes>\n\
             <resources>\n{}</resources>\n</pacemaker-result>\n",
            self.is_quorate,
            self.nodes.iter().map(node_xml).collect::<String>(),
            self.instances.iter().map(resource_xml).collect::<String>()
        )
    }

    fn cib_xml(&self) -> String {
        let nodes: String = self.nodes.iter().map(node_state_xml).collect();
        format!(
            "<cib have-quorum=\"{}\">\n<configuration/>\n<status>\n{nodes}</status>\n</cib>\n",
            u8::from(self.is_quorate)
        )
    }
}

/// A line of `crm_resource --locate`.
fn crm_resource_locate_line(instance: &ShimInstance) -> String {
    // DRBD's agent expects `Master`, the old name of the promoted role.
    let role = if instance.role == "Promoted" { " Master" } else { "" };
    format!("resource {} is running on: {}{role}\n", instance.resource, instance.node)
}

fn node_xml(node: &ShimNode) -> String {
    let ShimNode { name, number, is_online, is_drained, is_unclean, .. } = node;
    format!(
        "<node name=\"{name}\" id=\"{number}\" online=\"{is_online}\" standby=\"{is_drained}\" unclean=\"{is_unclean}\" \
         type=\"member\"/>\n"
    )
}

fn resource_xml(instance: &ShimInstance) -> String {
    let ShimInstance { resource, agent, node, role, has_failed } = instance;
    format!(
        "<resource id=\"{resource}\" resource_agent=\"{}\" role=\"{role}\" active=\"true\" orphaned=\"false\" \
         failed=\"{has_failed}\" nodes_running_on=\"1\">\n<node name=\"{node}\"/>\n</resource>\n",
        escape(agent)
    )
}

fn node_state_xml(node: &ShimNode) -> String {
    let ShimNode { name, number, is_online, attributes, .. } = node;
    let crmd_state = if *is_online { "online" } else { "offline" };
    let nvpairs: String = attributes.iter().map(|(name, value)| nvpair_xml(name, value)).collect();
    format!(
        "<node_state id=\"{number}\" uname=\"{name}\" crmd=\"{crmd_state}\">\n<transient_attributes>\n\
         <instance_attributes>\n{nvpairs}</instance_attributes>\n</transient_attributes>\n</node_state>\n"
    )
}

fn nvpair_xml(name: &str, value: &str) -> String {
    format!("<nvpair name=\"{}\" value=\"{}\"/>\n", escape(name), escape(value))
}
