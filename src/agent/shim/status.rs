//! What runs where, as `crm_mon`, `cibadmin` and `crm_resource --locate` print it.
//!
//! Agents search this XML with `grep`. So each element has a line of its own, and its attributes have Pacemaker's order.

use super::ShimNode;
use hafen_model::{NodeId, ResourceId};
use quick_xml::escape::escape;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Query {
    /// `crm_mon --output-as=xml`
    Monitor,
    /// `cibadmin --query`. It has the nodes and their attributes, and no configuration.
    Cib,
    /// One attribute of all nodes, or of those that are online.
    Attribute { name: String, online: bool },
    /// `crm_resource --locate`
    Locate(ResourceId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatus {
    pub quorate: bool,
    pub nodes: Vec<ShimNode>,
    pub copies: Vec<ShimCopy>,
}

/// An instance that is active on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShimCopy {
    pub resource: ResourceId,
    pub agent: String,
    pub node: NodeId,
    /// Pacemaker's word for its role, or for the operation that is under way.
    pub role: &'static str,
    pub failed: bool,
}

impl Query {
    /// The query of `cibadmin --query`, with or without `--xpath`.
    pub(super) fn of_xpath(xpath: Option<&str>) -> Result<Self, String> {
        let Some(xpath) = xpath else { return Ok(Self::Cib) };
        let read = || {
            let nodes = xpath.strip_prefix("//node_state")?;
            let online = nodes.strip_prefix("[@crmd='online']");
            let name = online.unwrap_or(nodes).strip_prefix("//nvpair[@name='")?.strip_suffix("']")?;
            (!name.contains('\'')).then(|| Self::Attribute { name: name.into(), online: online.is_some() })
        };
        read().ok_or_else(|| format!("`{xpath}` is not supported, only `//node_state//nvpair[@name='NAME']`"))
    }
}

impl ClusterStatus {
    /// None: nothing matches.
    pub(super) fn answer(&self, query: &Query) -> Option<String> {
        match query {
            Query::Monitor => Some(self.monitor()),
            Query::Cib => Some(self.cib()),
            Query::Attribute { name, online } => {
                let nodes = self.nodes.iter().filter(|node| node.online || !online);
                let pairs: String = nodes.filter_map(|node| Some(pair(name, node.attributes.get(name)?))).collect();
                (!pairs.is_empty()).then(|| format!("<xpath-query>\n{pairs}</xpath-query>\n"))
            }
            Query::Locate(resource) => {
                let line = |copy: &ShimCopy| {
                    // DRBD's agent knows only the old name of the role.
                    let role = if copy.role == "Promoted" { " Master" } else { "" };
                    format!("resource {resource} is running on: {}{role}\n", copy.node)
                };
                Some(self.copies.iter().filter(|copy| copy.resource == *resource).map(line).collect())
            }
        }
    }

    fn monitor(&self) -> String {
        let node = |ShimNode { name, number, online, drained, unclean, .. }: &ShimNode| {
            format!(
                "<node name=\"{name}\" id=\"{number}\" online=\"{online}\" standby=\"{drained}\" unclean=\"{unclean}\" \
                 type=\"member\"/>\n"
            )
        };
        let copy = |ShimCopy { resource, agent, node, role, failed }: &ShimCopy| {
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
            self.nodes.iter().map(node).collect::<String>(),
            self.copies.iter().map(copy).collect::<String>()
        )
    }

    fn cib(&self) -> String {
        let node = |ShimNode { name, number, online, attributes, .. }: &ShimNode| {
            let crmd = if *online { "online" } else { "offline" };
            let pairs: String = attributes.iter().map(|(name, value)| pair(name, value)).collect();
            format!(
                "<node_state id=\"{number}\" uname=\"{name}\" crmd=\"{crmd}\">\n<transient_attributes>\n\
                 <instance_attributes>\n{pairs}</instance_attributes>\n</transient_attributes>\n</node_state>\n"
            )
        };
        let nodes: String = self.nodes.iter().map(node).collect();
        format!(
            "<cib have-quorum=\"{}\">\n<configuration/>\n<status>\n{nodes}</status>\n</cib>\n",
            u8::from(self.quorate)
        )
    }
}

fn pair(name: &str, value: &str) -> String {
    format!("<nvpair name=\"{}\" value=\"{}\"/>\n", escape(name), escape(value))
}
