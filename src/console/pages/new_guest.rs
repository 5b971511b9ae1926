//! The form for a new guest, and the VirtualMachine document that it gives.

use super::guests::GUESTS_PATH;
use super::layout::Page;
use hafen_api::transport::cache::CachedStatus;
use hafen_model::spec::guest::{DiskLocation, SizeMib};
use hafen_model::{NodeId, Spec};
use hafen_state::State;
use maud::{Markup, html};
use std::collections::{BTreeMap, BTreeSet};

const SIZE_PATTERN: &str = "[0-9]+(MiB|GiB|TiB)";
/// The disks beside `root` that the form offers. Each name is also that of the field with the disk's size.
const FURTHER_DISKS: [&str; 3] = ["data", "data2", "data3"];
/// The words that YAML reads as something else than a string.
const YAML_KEYWORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];

/// The submitted fields, by name. An empty field is left out of the document.
pub struct NewGuestForm(pub BTreeMap<String, String>);

impl NewGuestForm {
    pub fn name(&self) -> &str {
        self.field("name")
    }

    fn field(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |value| value.trim())
    }

    /// A field of the form as the entry `key: value`.
    fn entry(&self, key: &str, field: &str) -> Option<String> {
        let value = self.field(field);
        (!value.is_empty()).then(|| format!("{key}: {}", yaml_string(value)))
    }

    /// Like [`Self::entry`], for a number. Other text is quoted, so that the plan shows a finding about it.
    fn number_entry(&self, key: &str) -> Option<String> {
        match self.field(key).parse::<u32>() {
            Ok(number) => Some(format!("{key}: {number}")),
            Err(_) => self.entry(key, key),
        }
    }

    /// Like [`Self::entry`], for a field whose values are separated by commas or spaces.
    fn list_entry(&self, key: &str, fields: &[&str]) -> Option<String> {
        let words = fields.iter().flat_map(|field| self.field(field).split([',', ' ']));
        let values: Vec<String> = words.filter(|word| !word.is_empty()).map(yaml_string).collect();
        (!values.is_empty()).then(|| format!("{key}: [{}]", values.join(", ")))
    }

    /// The VirtualMachine document that the form describes.
    pub fn to_manifest(&self) -> String {
        let mut lines = Vec::from_iter(self.number_entry("cpus"));
        for key in ["memory", "os", "firmware", "driver"] {
            lines.extend(self.entry(key, key));
        }
        if !self.field("tpm").is_empty() {
            lines.push("tpm: true".into());
        }
        lines.push("disks:".into());
        lines.push(format!("  root: {}", self.disk(self.entry("image", "image"), "size")));
        for name in FURTHER_DISKS.into_iter().filter(|name| !self.field(name).is_empty()) {
            lines.push(format!("  {name}: {}", self.disk(None, name)));
        }
        lines.extend(self.list_entry("cdrom", &["cdrom", "cdrom2"]));
        lines.extend(self.network_line());
        lines.extend(self.login_lines());
        if let Some(directory) = self.entry("directory", "backups") {
            lines.push(format!("backup: {}", flow_map([Some(directory), self.entry("every", "every")])));
        }
        let spec: String = lines.iter().map(|line| format!("  {line}\n")).collect();
        let (version, name) = (hafen_manifest::API_VERSION, yaml_string(self.name()));
        format!("apiVersion: {version}\nkind: VirtualMachine\nmetadata: {{ name: {name} }}\nspec:\n{spec}")
    }

    fn disk(&self, image: Option<String>, size_field: &str) -> String {
        let size = self.entry("size", size_field);
        if self.field("place").starts_with('/') {
            return flow_map([image, size, self.entry("folder", "place")]);
        }
        flow_map([image, size, self.entry("volume", "place"), self.list_entry("nodes", &["nodes"])])
    }

    fn network_line(&self) -> Option<String> {
        let entries = [
            self.entry("bridge", "bridge"),
            self.number_entry("vlan"),
            self.entry("address", "address"),
            self.entry("gateway", "gateway"),
            self.list_entry("dns", &["dns"]),
        ];
        entries.iter().any(Option::is_some).then(|| format!("networks: [{}]", flow_map(entries)))
    }

    fn login_lines(&self) -> Vec<String> {
        let keys: Vec<&str> = self.field("keys").lines().map(str::trim).filter(|key| !key.is_empty()).collect();
        if keys.is_empty() {
            return Vec::new();
        }
        let mut lines =
            vec!["login:".into(), format!("  user: {}", yaml_string(self.field("user"))), "  sshKeys:".into()];
        lines.extend(keys.into_iter().map(|key| format!("    - {}", yaml_string(key))));
        lines
    }
}

fn flow_map(entries: impl IntoIterator<Item = Option<String>>) -> String {
    format!("{{ {} }}", entries.into_iter().flatten().collect::<Vec<_>>().join(", "))
}

/// Quotes a text unless YAML certainly reads it as that one string.
fn yaml_string(text: &str) -> String {
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "/_.-".contains(c))
        && !YAML_KEYWORDS.contains(&text.to_ascii_lowercase().as_str());
    if is_word || text.parse::<SizeMib>().is_ok() { text.to_owned() } else { serde_json::Value::from(text).to_string() }
}

/// The form suggests the storage and the bridges that the other guests use.
pub fn new_guest_page(spec: &Spec, cached_status: &CachedStatus) -> Page {
    let guests = || spec.guests.all.values();
    let storage_names = guests().flat_map(|guest| guest.disks.values()).filter_map(|disk| match &disk.location {
        DiskLocation::Folder(name) | DiskLocation::Volume { group: name, .. } => Some(name.as_str()),
        DiskLocation::Rbd(_) | DiskLocation::Device(_) => None,
    });
    let bridges = guests().flat_map(|guest| &guest.bridges).map(String::as_str).collect();
    let backup_dirs = guests().filter_map(|guest| Some(guest.backup.as_ref()?.directory.as_str())).collect();
    let suggested_nodes = spec.resource_nodes().take(2).map(|node| node.as_str()).collect::<Vec<_>>().join(", ");
    let images = html! { @for image in &spec.guests.images { option { (image) } } };
    let content = html! {
        header.title { h1 { "New VM" } small { "You see the manifest and the plan before you apply them" } }
        form.stack action="/new-machine" {
            h2 { "Machine" }
            .form {
                label { "Name" input name="name" required pattern="[A-Za-z0-9_][A-Za-z0-9_.\\-]*" autofocus; }
                label { "Operating system" select name="os" { option value="" { "Linux" } option { "Windows" } } }
                label { "CPUs" input name="cpus" type="number" min="1" max="255" value="1" required; }
                label { "Memory" input name="memory" value="2GiB" pattern=(SIZE_PATTERN) required; }
                label { "Firmware" select name="firmware" { option value="" { "BIOS" } option value="Uefi" { "UEFI" } } }
                label { "TPM" select name="tpm" { option value="" { "none" } option value="yes" { "2.0 (no live migration)" } } }
                label { "Virtualization" select name="driver" {
                    option value="" { "KVM" } option value="Emulated" { "emulated (slow)" }
                } }
            }
            h2 { "Disks" }
            .form {
                label { "Image" select name="image" { (images) option value="" { "none (empty disk)" } } }
                label { "Disk size" input name="size" value="20GiB" pattern=(SIZE_PATTERN) required; }
                (input_with_suggestions("Shared directory or volume group", "place", storage_names.collect(), true))
                label { "Nodes with the volume group" input name="nodes" value=(suggested_nodes); }
                label { "ISO to install from" select name="cdrom" { option value="" { "none" } (images) } }
                label { "Second ISO, such as drivers" select name="cdrom2" { option value="" { "none" } (images) } }
                @for name in FURTHER_DISKS {
                    label { "Size of a further disk “" (name) "”" input name=(name) pattern=(SIZE_PATTERN); }
                }
            }
            h2 { "Network" }
            .form {
                (input_with_suggestions("Bridge", "bridge", bridges, false))
                label { "VLAN" input name="vlan" type="number" min="1" max="4094"; }
                label { "Fixed address (empty for DHCP)" input name="address" placeholder="192.0.2.50/24"; }
                label { "Gateway" input name="gateway"; }
                label { "Name servers" input name="dns"; }
            }
            h2 { "Login" }
            .form {
                label { "User" input name="user" value="admin"; }
                label.wide { "SSH public keys, one in each line. Without a key, nobody can log in to a cloud image"
                    textarea name="keys" rows="3" spellcheck="false" {}
                }
            }
            h2 { "Backups" }
            .form {
                (input_with_suggestions("Directory", "backups", backup_dirs, false))
                label { "Interval (empty for backups on request)" input name="every" placeholder="24h"; }
            }
            h2 { "Free now" }
            (free_resources_table(spec, cached_status))
            p { button.b.main { "Show the plan" } }
        }
    };
    Page::new("New VM", GUESTS_PATH, content)
}

fn free_resources_table(spec: &Spec, cached_status: &CachedStatus) -> Markup {
    html! {
        table.facts #free {
            thead { tr { @for title in ["Node", "Memory", "Storage"] { th scope="col" { (title) } } } }
            tbody { @for node in spec.resource_nodes() { tr {
                th scope="row" { (node) }
                td {
                    @match free_memory(spec, &cached_status.state, node) {
                        Some(memory) => (memory.rounded_down()),
                        None => "unknown without capacity.memory",
                    }
                }
                td {
                    @let host = cached_status.status.hosts.iter().find(|host| host.node == node.as_str());
                    @let free_space = host.map(|host| &host.free_space_mib).filter(|free_space| !free_space.is_empty());
                    @if free_space.is_none() { "known once a VM uses it" }
                    @for (storage, mib) in free_space.into_iter().flatten() {
                        p { (storage) ": " (SizeMib(*mib).rounded_down()) }
                    }
                }
            } } }
        }
    }
}

/// The part of a node's `capacity.memory` that nothing on it has claimed.
fn free_memory(spec: &Spec, state: &State, node: &NodeId) -> Option<SizeMib> {
    let mut free_mib = *spec.nodes.get(node)?.capacity.get("memory")?;
    for (_, claim) in state.claims_on(node) {
        let utilization = state.definitions.get(&claim.definition).map(|definition| &definition.resource.utilization);
        free_mib -= utilization.and_then(|amounts| amounts.get("memory")).copied().unwrap_or(0);
    }
    Some(SizeMib(u64::try_from(free_mib).unwrap_or(0)))
}

/// A text field with suggestions. The first one is its initial value.
fn input_with_suggestions(label: &str, name: &str, suggestions: BTreeSet<&str>, required: bool) -> Markup {
    html! {
        label {
            (label)
            input name=(name) list=(name) value=[suggestions.first()] required[required];
            datalist id=(name) { @for suggestion in &suggestions { option { (suggestion) } } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_reaches_the_document_as_one_value() {
        let query = "name=101&cpus=2&memory=2GiB&os=Windows&firmware=Uefi&tpm=yes&image=&size=9GiB&data=1GiB&place=vg0\
                     &nodes=n1,+no&cdrom=win&cdrom2=virtio&bridge=br0&vlan=7&address=192.0.2.5/24&gateway=}+,+x:+[\
                     &dns=::1&user=admin&keys=ssh-a+%22b%22%0D%0A%0D%0Assh-c+%23d&backups=/srv/b&every=24h";
        let form = NewGuestForm(serde_urlencoded::from_str(query).unwrap());
        expect_test::expect![[r#"
            apiVersion: hafen/v1alpha1
            kind: VirtualMachine
            metadata: { name: "101" }
            spec:
              cpus: 2
              memory: 2GiB
              os: Windows
              firmware: Uefi
              tpm: true
              disks:
                root: { size: 9GiB, volume: vg0, nodes: [n1, "no"] }
                data: { size: 1GiB, volume: vg0, nodes: [n1, "no"] }
              cdrom: [win, virtio]
              networks: [{ bridge: br0, vlan: 7, address: "192.0.2.5/24", gateway: "} , x: [", dns: ["::1"] }]
              login:
                user: admin
                sshKeys:
                  - "ssh-a \"b\""
                  - "ssh-c #d"
              backup: { directory: /srv/b, every: "24h" }
        "#]]
        .assert_eq(&form.to_manifest());
    }
}
