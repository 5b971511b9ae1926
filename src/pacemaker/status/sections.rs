//! Navigates the `status` section of a CIB.

use crate::xml::XmlElement;

/// The `node_state` elements of a status section.
pub(crate) fn node_states(status: Option<XmlElement<'_>>) -> impl Iterator<Item = XmlElement<'_>> {
    status.into_iter().flat_map(|status| status.children_named("node_state"))
}

/// The `lrm_resource` elements of a `node_state`: one history for each resource.
pub(crate) fn lrm_resources(node_state: Option<XmlElement<'_>>) -> impl Iterator<Item = XmlElement<'_>> {
    let resources = node_state.and_then(|state| state.child("lrm")?.child("lrm_resources"));
    resources.into_iter().flat_map(|resources| resources.children_named("lrm_resource"))
}
