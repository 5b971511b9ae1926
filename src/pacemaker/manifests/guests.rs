//! Turns the document of a `VirtualDomain` resource into a VirtualMachine, with its libvirt domain XML as a template.
//!
//! The domain XML stays unchanged, so that hafen can take over a running guest. Its disks are imported as existing
//! devices, which hafen does not create. The DRBD and file system resources that provide these disks remain, with their
//! constraints.
//!
//! The conversion takes each parameter that it uses out of a copy of the parameters, and records all that remain.

use hafen_model::spec::guest::SizeMib;
use hafen_model::{OpName, Resource, ResourceId, Spec, duration};
use roxmltree::Node;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

const VIRTUAL_DOMAIN_AGENT: &str = "ocf:heartbeat:VirtualDomain";

/// The libvirt daemon that hafen uses.
const LOCAL_HYPERVISOR_URI: &str = "qemu:///system";

/// Returns the XML of a libvirt domain, given the path of its file.
pub type DomainXmlReader<'f> = &'f dyn Fn(&str) -> Result<String, ReadDomainXmlError>;

/// Why the libvirt domain XML of a guest is not available.
#[derive(Debug, thiserror::Error)]
pub enum ReadDomainXmlError {
    #[error("`{path}`: {error}; run the import on a node that has this file")]
    Unreadable { path: String, error: Box<dyn std::error::Error + Send + Sync> },
    #[error("its domain XML is written to a separate file, which needs `--out`")]
    NoOutputDirectory,
}

/// Why a `VirtualDomain` resource cannot become a VirtualMachine.
#[derive(Debug, thiserror::Error)]
enum ConvertGuestError {
    #[error("it is cloned, or is a node of the cluster")]
    ClonedOrGuestNode,
    #[error("it has no `config`")]
    MissingConfigParam,
    #[error(transparent)]
    Read(#[from] ReadDomainXmlError),
    #[error("its domain file is not valid XML: {0}")]
    InvalidXml(roxmltree::Error),
    #[error("it is not a QEMU virtual machine")]
    NotQemu,
    #[error("its domain has no `<uuid>`; add the one that `virsh domuuid` prints")]
    NoUuid,
    #[error("its `<memory>` cannot be read")]
    InvalidMemory,
}

/// A `VirtualDomain` resource that could not be converted to a VirtualMachine, and remains a Resource document.
#[derive(Debug)]
pub struct UnconvertedGuest {
    name: ResourceId,
    reason: ConvertGuestError,
}

impl fmt::Display for UnconvertedGuest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} stays a Resource with `{VIRTUAL_DOMAIN_AGENT}`: {}", self.name, self.reason)
    }
}

/// How guests migrate. The variants are the values of `hosts.connect` in the Cluster document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub(crate) enum MigrationTransport {
    Ssh,
    Tcp,
    Tls,
}

/// The result of converting the `VirtualDomain` resources.
#[derive(Debug, Default)]
pub struct GuestConversion {
    /// The file name and the text of each domain template.
    pub templates: Vec<(String, String)>,
    pub unconverted: Vec<UnconvertedGuest>,
    /// The paths of the disks already assigned to a guest. A disk that several guests share is listed only for the
    /// first of them.
    used_disk_paths: BTreeSet<String>,
    /// The transport of the first guest that names one. A cluster has only one.
    pub(crate) migration_transport: Option<MigrationTransport>,
    /// For each converted guest, the parameters that its VirtualMachine lacks, each with advice.
    pub(crate) dropped_params: BTreeMap<ResourceId, BTreeMap<String, &'static str>>,
}

impl GuestConversion {
    /// Turns a document into a VirtualMachine if it is a `VirtualDomain` resource that can be converted.
    pub(crate) fn convert_document(&mut self, spec: &Spec, document: &mut Value, read_domain: DomainXmlReader<'_>) {
        if document["spec"]["agent"] != VIRTUAL_DOMAIN_AGENT {
            return;
        }
        let name = ResourceId::from(document["metadata"]["name"].as_str().unwrap_or_default());
        let Some(resource) = spec.resources.get(&name) else { return };
        match self.virtual_machine_fields(spec, &name, resource, read_domain) {
            Ok(fields) => {
                let Some(spec_fields) = document["spec"].as_object_mut() else { return };
                spec_fields.retain(|field, _| !matches!(field.as_str(), "agent" | "params"));
                spec_fields.extend(fields);
                document["kind"] = "VirtualMachine".into();
            }
            Err(reason) => self.unconverted.push(UnconvertedGuest { name, reason }),
        }
    }

    /// The fields that a VirtualMachine has in addition to those of a Resource. Also adds the guest's domain XML to
    /// `templates`.
    fn virtual_machine_fields(
        &mut self,
        spec: &Spec,
        name: &ResourceId,
        resource: &Resource,
        read_domain: DomainXmlReader<'_>,
    ) -> Result<Map<String, Value>, ConvertGuestError> {
        let is_container = spec.resources.values().any(|other| other.inside.as_ref() == Some(name));
        if spec.clone_of(name).is_some() || is_container || resource.inside.is_some() {
            return Err(ConvertGuestError::ClonedOrGuestNode);
        }
        let mut params = resource.params.clone();
        let xml = read_domain(&params.remove("config").ok_or(ConvertGuestError::MissingConfigParam)?)?;
        let document = roxmltree::Document::parse(&xml).map_err(ConvertGuestError::InvalidXml)?;
        let domain = document.root_element();
        if !matches!(domain.attribute("type"), Some("kvm" | "qemu")) {
            return Err(ConvertGuestError::NotQemu);
        }
        let uuid = find_child(domain, "uuid").and_then(|node| node.text()).ok_or(ConvertGuestError::NoUuid)?;
        let memory = find_child(domain, "memory").and_then(parse_memory).ok_or(ConvertGuestError::InvalidMemory)?;
        let cpus = find_child(domain, "vcpu").and_then(|node| node.text()?.trim().parse::<u32>().ok()).unwrap_or(1);
        let template = format!("{name}.xml.j2");
        let mut fields = json!({
            "memory": memory.to_string(),
            "cpus": cpus,
            "uuid": uuid.trim(),
            "domain": template,
            "disks": self.assign_disks_to_guest(domain),
            "migratable": resource.migratable,
        });
        if let Some(stop) = resource.operations.get(&OpName::Stop) {
            fields["shutdownTimeout"] = duration::format(stop.timeout).into();
        }
        if let Some(transport) = params.get("migration_transport").and_then(|text| parse_transport(text))
            && *self.migration_transport.get_or_insert(transport) == transport
        {
            params.remove("migration_transport");
        }
        if params.get("hypervisor").is_some_and(|uri| uri == LOCAL_HYPERVISOR_URI) {
            params.remove("hypervisor");
        }
        for param in params.into_keys() {
            let advice = advice_for_dropped_param(&param);
            self.dropped_params.entry(name.clone()).or_default().insert(param, advice);
        }
        // Escape each `{`, because the domain XML becomes a Jinja template, in which a brace could begin an expression.
        self.templates.push((template, xml.replace('{', "{{ '{' }}")));
        Ok(fields.as_object().cloned().unwrap_or_default())
    }

    /// Builds the `disks` field of a guest from its domain XML, and records the disk paths as used. Skips disks that an
    /// earlier guest already uses.
    fn assign_disks_to_guest(&mut self, domain: Node<'_, '_>) -> Map<String, Value> {
        let mut disks = Map::new();
        for disk in domain.descendants() {
            if !disk.has_tag_name("disk") || disk.attribute("device") == Some("cdrom") {
                continue;
            }
            for source in disk.children().filter(|node| node.has_tag_name("source")) {
                let Some(path) = source.attribute("file").or(source.attribute("dev")) else { continue };
                if self.used_disk_paths.insert(path.to_owned()) {
                    let name = if disks.is_empty() { "root".to_owned() } else { format!("disk{}", disks.len()) };
                    disks.insert(name, json!({ "device": path }));
                }
            }
        }
        disks
    }
}

fn parse_transport(text: &str) -> Option<MigrationTransport> {
    match text {
        "ssh" => Some(MigrationTransport::Ssh),
        "tcp" => Some(MigrationTransport::Tcp),
        "tls" => Some(MigrationTransport::Tls),
        _ => None,
    }
}

/// What to write instead of a parameter of `VirtualDomain`.
fn advice_for_dropped_param(name: &str) -> &'static str {
    match name {
        "monitor_scripts" => "`health` checks a service in the guest",
        "migration_network_suffix" | "migrateuri" => "`hosts.link` in the Cluster selects the migration network",
        "migration_transport" => "`hosts.connect` in the Cluster selects one transport for all guests",
        "force_stop" => "`shutdownTimeout` sets when a guest is powered off",
        _ => "hafen has no equivalent",
    }
}

fn find_child<'a, 'input>(parent: Node<'a, 'input>, tag: &str) -> Option<Node<'a, 'input>> {
    parent.children().find(|node| node.has_tag_name(tag))
}

fn parse_memory(node: Node<'_, '_>) -> Option<SizeMib> {
    SizeMib::from_libvirt(node.text()?, node.attribute("unit"))
}
