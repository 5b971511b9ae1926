//! Compares a guest's own `domain` with its document. libvirt follows the first, and the cluster plans with the second.
//!
//! The template is read as XML without rendering it, so that findings can name its lines. Values that contain Jinja are
//! not compared. A file that is not well-formed XML gets a warning, unless it contains Jinja, which may repair it.

use super::GuestDocument;
use crate::SourceFile;
use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport};
use crate::yaml::tree::SourceSpan;
use hafen_model::spec::guest::{SizeMib, cloud_init_seed_path};
use roxmltree::{Document, Node};

struct Mismatch<'a, 'input> {
    element: Node<'a, 'input>,
    message: String,
    help: String,
}

pub(super) fn check(doc: &ManifestDoc, guest: &GuestDocument<'_>, files: &[&SourceFile], report: &mut FindingReport) {
    let Some(path) = &guest.raw.domain else { return };
    let Some((file, text)) = super::read_template(files, doc.span(&["domain"]).file_index_or(doc.file), path) else {
        return;
    };
    let xml = match Document::parse(&text) {
        Ok(xml) => xml,
        // libvirt's parser reads a DTD.
        Err(error) if has_jinja(&text) || error == roxmltree::Error::DtdDetected => return,
        Err(error) => {
            let column = error.pos().col as usize;
            let span = SourceSpan::in_line(error.pos().row as usize, column..column + 1);
            let message = format!("this is not well-formed XML, so {} cannot start: {error}", guest.name);
            let help = "write one `<domain>`, as `virsh dumpxml` prints it".to_owned();
            return report.add(Code::DomainDiffersFromDocument, file, span, message, Some(help));
        }
    };
    let domain = xml.root_element();
    if domain.attribute("type") == Some("xen") {
        let message = format!("a VirtualMachine would take the running Xen guest {} for a stopped one", guest.name);
        let help = "use `ocf:heartbeat:VirtualDomain`, as /usr/share/doc/hafen/examples/xen does".to_owned();
        return report.add(Code::XenDomain, file, tag_span(domain), message, Some(help));
    }
    let mut mismatches = Vec::new();
    mismatches.extend(hypervisor_mismatch(guest, domain));
    mismatches.extend(memory_mismatch(guest, domain));
    mismatches.extend(uuid_mismatch(guest, domain));
    mismatches.extend(disk_mismatches(guest, domain));
    mismatches.extend(host_device_mismatch(guest, domain));
    mismatches.extend(tpm_mismatch(guest, domain));
    for Mismatch { element, message, help } in mismatches {
        report.add(Code::DomainDiffersFromDocument, file, tag_span(element), message, Some(help));
    }
}

fn tag_span(element: Node<'_, '_>) -> SourceSpan {
    let position = element.document().text_pos_at(element.range().start);
    let column = position.col as usize;
    SourceSpan::in_line(position.row as usize, column..column + 1 + element.tag_name().name().len())
}

fn has_jinja(text: &str) -> bool {
    text.contains("{{") || text.contains("{%") || text.contains("{#")
}

fn child<'a, 'input>(parent: Node<'a, 'input>, name: &str) -> Option<Node<'a, 'input>> {
    parent.children().find(|node| node.has_tag_name(name))
}

fn hypervisor_mismatch<'a, 'input>(
    guest: &GuestDocument<'_>,
    domain: Node<'a, 'input>,
) -> Option<Mismatch<'a, 'input>> {
    let hypervisor = domain.attribute("type")?;
    (!matches!(hypervisor, "kvm" | "qemu") && !has_jinja(hypervisor)).then(|| Mismatch {
        element: domain,
        message: format!("a VirtualMachine runs on QEMU, so {} cannot start as a `{hypervisor}` domain", guest.name),
        help: "write `type='kvm'`, or use a Resource with the agent `ocf:heartbeat:VirtualDomain`".into(),
    })
}

fn memory_mismatch<'a, 'input>(guest: &GuestDocument<'_>, domain: Node<'a, 'input>) -> Option<Mismatch<'a, 'input>> {
    let element = child(domain, "memory")?;
    let memory = SizeMib::from_libvirt(element.text()?, element.attribute("unit"))?;
    let declared_memory = guest.raw.memory.0;
    (memory != declared_memory).then(|| Mismatch {
        element,
        message: format!("the domain has {memory} of memory, but {} is planned with {declared_memory}", guest.name),
        help: format!("write `memory: {memory}` in the VirtualMachine, or change the domain"),
    })
}

fn uuid_mismatch<'a, 'input>(guest: &GuestDocument<'_>, domain: Node<'a, 'input>) -> Option<Mismatch<'a, 'input>> {
    let Some(element) = child(domain, "uuid") else {
        let message = format!("the domain has no UUID, so {} cannot start", guest.name);
        return Some(Mismatch { element: domain, message, help: "add `<uuid>{{ params.uuid }}</uuid>`".into() });
    };
    let uuid = element.text().unwrap_or_default().trim();
    (!has_jinja(uuid) && !uuid.eq_ignore_ascii_case(&guest.uuid())).then(|| Mismatch {
        element,
        message: format!("the domain has another UUID than its document, so {} cannot start", guest.name),
        help: format!("write `uuid: {uuid}` in the VirtualMachine, or `{{{{ params.uuid }}}}` here"),
    })
}

fn disk_mismatches<'a, 'input>(guest: &GuestDocument<'_>, domain: Node<'a, 'input>) -> Vec<Mismatch<'a, 'input>> {
    let disks = guest.disks();
    let mut mismatches = Vec::new();
    let mut sources = Vec::new();
    let mut has_pool_disk = false;
    for element in domain.descendants().filter(|node| node.has_tag_name("disk")) {
        let Some(source) = child(element, "source") else { continue };
        if source.has_attribute("pool") && is_exclusive_disk(element) {
            has_pool_disk = true;
            let message = "this disk is named by its pool, so it cannot be compared with the document".to_owned();
            let help = "write it with `type='file'` or `type='block'`, and the path from `virsh vol-path`".to_owned();
            mismatches.push(Mismatch { element, message, help });
        }
        let Some(path) = ["file", "dev", "name"].iter().find_map(|name| source.attribute(*name)) else { continue };
        sources.push(path);
        let driver_type = child(element, "driver").and_then(|driver| driver.attribute("type")).unwrap_or("raw");
        match disks.iter().find(|(_, id, disk)| disk.location.source_path(id) == path) {
            Some((name, ..)) => {
                let Some(format) = guest.declared_format(name) else { continue };
                if !has_jinja(driver_type) && driver_type != format.driver_type() {
                    let message =
                        format!("the disk `{name}` is {}, but is opened as {driver_type}", format.driver_type());
                    let help = format!("write `<driver name='qemu' type='{}'/>`", format.driver_type());
                    mismatches.push(Mismatch { element, message, help });
                }
            }
            None if has_jinja(path) || !is_exclusive_disk(element) || source.has_attribute("protocol") => {}
            None => mismatches.push(Mismatch {
                element,
                message: format!("the disk {path} is not in the document, so no other guest is kept from using it"),
                help: format!("add it to `disks` of {} as a `device`", guest.name),
            }),
        }
    }
    if has_pool_disk || sources.iter().any(|path| has_jinja(path)) {
        return mismatches;
    }
    let element = child(domain, "devices").unwrap_or(domain);
    for (name, id, disk) in &disks {
        let path = disk.location.source_path(id);
        if !sources.contains(&path.as_str()) {
            let message = format!("the domain does not use the disk `{name}` of {}", guest.name);
            mismatches.push(Mismatch { element, message, help: format!("add a `<disk>` with the source {path}") });
        }
    }
    let seed_path = cloud_init_seed_path(guest.name);
    if guest.has_seed() && !sources.contains(&seed_path.as_str()) {
        let message = "the domain has no disk from which cloud-init could read its settings".to_owned();
        let help = format!("add a read-only `<disk>` with the source {seed_path}");
        mismatches.push(Mismatch { element, message, help });
    }
    mismatches
}

fn is_exclusive_disk(disk: Node<'_, '_>) -> bool {
    !matches!(disk.attribute("device"), Some("cdrom" | "floppy"))
        && child(disk, "readonly").is_none()
        && child(disk, "shareable").is_none()
}

fn host_device_mismatch<'a, 'input>(
    guest: &GuestDocument<'_>,
    domain: Node<'a, 'input>,
) -> Option<Mismatch<'a, 'input>> {
    let is_host_device = |node: &Node<'_, '_>| {
        node.has_tag_name("hostdev") || (node.has_tag_name("interface") && node.attribute("type") == Some("hostdev"))
    };
    let element = domain.descendants().find(is_host_device)?;
    guest.raw.inherited().migratable.unwrap_or(guest.is_migratable_by_default()).then(|| Mismatch {
        element,
        message: format!("{} is migratable, but a guest with a host device cannot move live", guest.name),
        help: "write `migratable: false` in the VirtualMachine, and list the hosts with the device in `nodes`".into(),
    })
}

fn tpm_mismatch<'a, 'input>(guest: &GuestDocument<'_>, domain: Node<'a, 'input>) -> Option<Mismatch<'a, 'input>> {
    let element = domain.descendants().find(|node| node.has_tag_name("tpm"))?;
    let is_emulated = child(element, "backend")?.attribute("type") == Some("emulator");
    let can_fail_over = guest.eligible_nodes().is_none_or(|nodes| nodes.len() > 1);
    (is_emulated && can_fail_over && guest.raw.tpm != Some(true)).then(|| Mismatch {
        element,
        message: format!("the state of this TPM stays on one host, so {} gets an empty one on another", guest.name),
        help: "write `tpm: true` in the VirtualMachine, and give it a disk with `folder`, however small".into(),
    })
}
