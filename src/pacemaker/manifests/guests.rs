//! Turns the document of a `VirtualDomain` resource into a VirtualMachine, with its domain as a template.
//!
//! The domain stays as it is, so that a running guest is taken over. Its disks become devices, which hafen does not make;
//! the DRBD and file system resources below them stay, with their constraints.

use hafen_model::spec::guest::SizeMib;
use hafen_model::{Resource, ResourceId, Spec};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

const VIRTUAL_DOMAIN_AGENT: &str = "ocf:heartbeat:VirtualDomain";

/// What became of the `VirtualDomain` resources.
#[derive(Debug, Default)]
pub struct GuestConversion {
    /// By file name.
    pub templates: Vec<(String, String)>,
    /// Why a resource stays as it is.
    pub notes: Vec<String>,
    used_devices: BTreeSet<String>,
    /// How the guests migrate, if not over SSH.
    pub(crate) migration_transport: Option<&'static str>,
}

impl GuestConversion {
    /// `read` returns the text of a file of this machine.
    pub(crate) fn convert_document(
        &mut self,
        spec: &Spec,
        document: &mut Value,
        read_host_file: &dyn Fn(&str) -> Result<String, String>,
    ) {
        let name = ResourceId::from(document["metadata"]["name"].as_str().unwrap_or_default());
        let Some(resource) = spec.resources.get(&name).filter(|_| document["spec"]["agent"] == VIRTUAL_DOMAIN_AGENT)
        else {
            return;
        };
        match self.guest_fields(spec, (&name, resource), read_host_file) {
            Ok(fields) => {
                let Some(spec_fields) = document["spec"].as_object_mut() else { return };
                spec_fields.retain(|field, _| !matches!(field.as_str(), "agent" | "params"));
                spec_fields.extend(fields);
                document["kind"] = "VirtualMachine".into();
            }
            Err(reason) => self.notes.push(format!("{name} stays a Resource with `{VIRTUAL_DOMAIN_AGENT}`: {reason}")),
        }
    }

    fn guest_fields(
        &mut self,
        spec: &Spec,
        (name, resource): (&ResourceId, &Resource),
        read_host_file: &dyn Fn(&str) -> Result<String, String>,
    ) -> Result<Map<String, Value>, String> {
        let is_container = spec.resources.values().any(|other| other.inside.as_ref() == Some(name));
        if spec.clone_of(name).is_some() || is_container || resource.inside.is_some() {
            return Err("it is cloned, or is a node of the cluster".into());
        }
        let xml = read_host_file(resource.params.get("config").ok_or("it has no `config`")?)?;
        let domain = roxmltree::Document::parse(&xml).map_err(|error| format!("its domain is no XML: {error}"))?;
        let root = domain.root_element();
        let child = |name: &str| root.children().find(|node| node.has_tag_name(name));
        if !matches!(root.attribute("type"), Some("kvm" | "qemu")) {
            return Err("it is no guest of QEMU".into());
        }
        let uuid = child("uuid").and_then(|node| node.text());
        let uuid = uuid.ok_or("its domain has no `<uuid>`; add the one that `virsh domuuid` prints")?.trim();
        let memory = child("memory").and_then(parse_memory).ok_or("its `<memory>` cannot be read")?;
        let drives =
            root.descendants().filter(|node| node.has_tag_name("disk") && node.attribute("device") != Some("cdrom"));
        let sources = drives.flat_map(|disk| disk.children()).filter(|node| node.has_tag_name("source"));
        let paths = sources.filter_map(|source| source.attribute("file").or(source.attribute("dev")));
        let disk_entry = |(index, path): (usize, &str)| {
            (if index == 0 { "root".to_owned() } else { format!("disk{index}") }, json!({ "device": path }))
        };
        let disks: Map<_, _> =
            paths.filter(|path| self.used_devices.insert((*path).to_owned())).enumerate().map(disk_entry).collect();
        let template = format!("{name}.xml.j2");
        let mut fields = json!({
            "memory": memory.to_string(),
            "cpus": child("vcpu").and_then(|node| node.text()?.trim().parse::<u32>().ok()).unwrap_or(1),
            "uuid": uuid,
            "domain": template,
            "disks": disks,
            "migratable": resource.migratable,
        });
        if let Some(stop) = resource.operations.get(&hafen_model::OpName::Stop) {
            fields["shutdownTimeout"] = hafen_model::duration::format(stop.timeout).into();
        }
        let transport = resource.params.get("migration_transport").map(String::as_str);
        self.migration_transport = [("tcp", "Tcp"), ("tls", "Tls")]
            .into_iter()
            .find(|(transport_name, _)| transport == Some(transport_name))
            .map(|(_, variant)| variant)
            .or(self.migration_transport);
        self.templates.push((template, xml.replace('{', "{{ '{' }}")));
        Ok(fields.as_object().cloned().unwrap_or_default())
    }
}

/// libvirt counts in KiB unless `unit` says otherwise.
fn parse_memory(node: roxmltree::Node<'_, '_>) -> Option<SizeMib> {
    let unit = node.attribute("unit").unwrap_or("k").to_ascii_lowercase();
    let exponent = "bkmgt".find(unit.chars().next()?)? as u32;
    let base: u64 = if unit.len() == 2 { 1_000 } else { 1_024 };
    node.text()?.trim().parse::<u64>().ok()?.checked_mul(base.pow(exponent)).map(SizeMib::from_bytes_ceil)
}
