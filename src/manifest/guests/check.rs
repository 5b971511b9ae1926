//! Finds the faults of VirtualMachine documents, and of the images that they use.

use super::domain::MOST_DISKS;
use super::{Written, place};
use crate::document::{Doc, Tree};
use crate::findings::{Code, Report};
use crate::resolve::topology::Topology;
use crate::schema::guest::RawDisk;
use crate::schema::raw::{Name, RawCluster};
use crate::yaml::tree::Span;
use hafen_model::Kind;
use hafen_model::spec::guest::{GUEST_AGENT, Place};
use hafen_model::text::suggest;
use std::collections::BTreeMap;

/// The name of a disk is its serial number, which has 20 characters at most.
const LONGEST_DISK_NAME: usize = 20;
/// Keeps the names of volumes, and the paths of libvirt's sockets, within their limits.
const LONGEST_NAME: usize = 63;

pub fn check(tree: &Tree, topology: &Topology, report: &mut Report) {
    tree.clusters().for_each(|(doc, raw)| images(doc, raw, report));
    let mut taken = BTreeMap::new();
    for (doc, raw) in tree.guests() {
        let guest = Written::in_tree(tree, &doc.name, raw);
        Checker { tree, doc, guest, taken: &mut taken, report }.all(topology);
    }
    for (doc, _) in tree.resources().filter(|(_, raw)| raw.agent == GUEST_AGENT) {
        if tree.find(Kind::VirtualMachine, &doc.name).is_none() {
            let message = format!("`{GUEST_AGENT}` runs only what a VirtualMachine of the same name describes");
            let help = "write a document with `kind: VirtualMachine` in its place".to_owned();
            report.add(Code::BadAgent, doc.file, doc.span(&["agent"]), message, Some(help));
        }
    }
    let counted = tree.nodes().any(|(_, raw)| raw.capacity.as_ref().is_some_and(|all| all.contains_key("memory")));
    if let Some((doc, _)) = tree.guests().next().filter(|_| !counted && !tree.broken_kinds.contains(&Kind::Node)) {
        let message = "no node says how much memory it has for guests, so a host can be given too many";
        let help = "add the MiB to each host's Node: `capacity: { memory: 61440 }`".to_owned();
        report.add(Code::UncountedMemory, doc.file, doc.span(&["memory"]), message, Some(help));
    }
}

fn is_hex(text: &str, separator: char, groups: &[usize]) -> bool {
    text.split(separator).map(str::len).eq(groups.iter().copied())
        && text.chars().all(|c| c == separator || c.is_ascii_hexdigit())
}

fn images(doc: &Doc, raw: &RawCluster, report: &mut Report) {
    for (name, image) in raw.images.iter().flatten() {
        let mut add = |code, field: &[&str], message: &str, help: &str| {
            report.add(code, doc.file, doc.span(&[&["images", name], field].concat()), message, Some(help.into()));
        };
        if image.url.is_some() == image.file.is_some() {
            add(Code::ContradictingFields, &[], "an image has one source", "write one of `url` and `file`");
        }
        if image.url.as_ref().is_some_and(|url| !url.starts_with("https://") && !url.starts_with("http://")) {
            add(Code::BadUrl, &["url"], "this is no web address", "begin it with `https://`, or write `file`");
        }
        if !is_hex(&image.sha256.0, ' ', &[64]) {
            add(Code::WrongType, &["sha256"], "this is no SHA-256", "write the 64 digits that `sha256sum` prints");
        }
    }
}

struct Checker<'a, 'r> {
    tree: &'a Tree,
    doc: &'a Doc,
    guest: Written<'a>,
    /// The first place of each UUID, MAC and disk.
    taken: &'a mut BTreeMap<String, String>,
    report: &'a mut Report<'r>,
}

impl Checker<'_, '_> {
    fn add(&mut self, code: Code, span: Span, message: impl Into<String>, help: impl Into<String>) {
        self.report.add(code, self.doc.file, span, message, Some(help.into()));
    }

    fn all(&mut self, topology: &Topology) {
        let (doc, guest) = (self.doc, self.guest);
        if doc.name.len() > LONGEST_NAME {
            let message = format!("the name of a guest has {LONGEST_NAME} characters at most");
            self.add(Code::BadName, doc.name_span(), message, "shorten it");
        }
        if let Some((clone, _)) = topology.clone_around(&doc.name) {
            let message = format!("the Clone `{clone}` would run this guest more than once");
            self.add(Code::WrongReference, doc.name_span(), message, "write one VirtualMachine for each copy");
        }
        if !is_hex(&guest.uuid(), '-', &[8, 4, 4, 4, 12]) {
            self.add(Code::WrongType, doc.span(&["uuid"]), "this is no UUID", "write what `virsh domuuid NAME` prints");
        }
        self.take(format!("the UUID {}", guest.uuid()), doc.span(&["uuid"]));
        for (place, (_, mac)) in guest.networks().enumerate() {
            let span = doc.span(&["networks", &place.to_string(), "mac"]);
            if !is_hex(&mac, ':', &[2; 6]) || u8::from_str_radix(&mac[..2], 16).is_ok_and(|first| first & 1 == 1) {
                self.add(Code::WrongType, span, "this is no MAC of a card", "write one such as \"52:54:00:12:34:56\"");
            }
            self.take(format!("the MAC {mac}"), span);
        }
        for (place, name) in guest.raw.cdrom.iter().flatten().enumerate() {
            self.image(name, doc.span(&["cdrom", &place.to_string()]));
        }
        if guest.raw.tpm == Some(true) && guest.folder().is_none() {
            let message = "the state of this TPM would stay behind on one host";
            self.add(Code::TpmWithoutFolder, doc.span(&["tpm"]), message, "give the guest a disk with `folder`");
        }
        self.disks();
    }

    fn disks(&mut self) {
        let (doc, guest) = (self.doc, self.guest);
        guest.raw.disks.iter().flatten().for_each(|(name, raw)| self.disk(name, raw));
        let disks = guest.disks();
        if disks.len() > MOST_DISKS {
            let message = format!("a guest has {MOST_DISKS} disks at most");
            self.add(Code::OutOfRange, doc.key_span(&["disks"]), message, "use fewer and larger ones");
        }
        if guest.homes().is_some_and(|homes| homes.is_empty()) {
            let message = "no node has all volumes of this guest";
            self.add(Code::NoPlace, doc.key_span(&["disks"]), message, "give them the same `nodes`");
        }
        let fences = guest.cluster.and_then(|raw| raw.fencing.as_ref()?.enabled).unwrap_or(true);
        for (name, id, disk) in disks {
            let span = doc.key_span(&["disks", name]);
            match &disk.place {
                Place::Device(path) => self.take(format!("the device {path}"), span),
                Place::Folder(_) | Place::Volume { .. } | Place::Rbd(_) => self.take(format!("the disk {id}"), span),
            }
            if disk.place.is_pair() && !fences {
                let message = "a disk on two nodes needs fencing";
                self.add(Code::PairWithoutFencing, span, message, "remove `fencing.enabled: false` from the Cluster");
            }
        }
    }

    fn disk(&mut self, name: &str, raw: &RawDisk) {
        let doc = self.doc;
        let (key, at) = (doc.key_span(&["disks", name]), |field| doc.span(&["disks", name, field]));
        let is_plain = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        if !is_plain || !(1..=LONGEST_DISK_NAME).contains(&name.len()) {
            let help = format!("write up to {LONGEST_DISK_NAME} small letters and digits");
            self.add(Code::BadName, key, format!("`{name}` is not a name of a disk"), help);
        }
        if let Some(image) = &raw.image {
            self.image(image, at("image"));
        }
        for (place, node) in raw.nodes.iter().flatten().enumerate() {
            if self.tree.find(Kind::Node, &node.0).is_none() && !self.tree.incomplete {
                let span = doc.span(&["disks", name, "nodes", &place.to_string()]);
                self.add(Code::UnknownReference, span, format!("there is no node `{}`", node.0), "name a Node");
            }
        }
        match place(raw) {
            None => {
                let help = "write one of `folder`, `volume`, `rbd` and `device`";
                self.add(Code::NoPlace, key, format!("the disk `{name}` needs exactly one place"), help);
            }
            Some(Place::Volume { nodes, .. }) if !matches!(nodes.len(), 1 | 2) || nodes.get(1) == nodes.first() => {
                self.add(Code::NoPlace, key, "a volume lies on one node or on two", "write `nodes: [n1, n2]`");
            }
            Some(place) if place.nodes().is_empty() && raw.nodes.is_some() => {
                let help = "write a Location to keep the guest on certain nodes";
                self.add(Code::ContradictingFields, at("nodes"), "only a `volume` has `nodes`", help);
            }
            Some(Place::Device(_)) if raw.size.is_some() || raw.image.is_some() || raw.from.is_some() => {
                let message = "a `device` is used as it is";
                self.add(Code::ContradictingFields, at("device"), message, "remove `size`, `image` and `from`");
            }
            Some(Place::Device(_)) => {}
            Some(_) if raw.size.is_none() && raw.image.is_none() && raw.from.is_none() => {
                self.add(Code::MissingField, key, format!("the disk `{name}` has no size"), "add `size` or `image`");
            }
            Some(_) => {}
        }
    }

    fn image(&mut self, name: &Name, span: Span) {
        let Some(cluster) = self.guest.cluster else { return };
        let known = || cluster.images.iter().flatten().map(|(name, _)| name.as_str());
        if !known().any(|known| known == name.0) {
            let near = suggest::nearest(&name.0, known()).map(|near| format!("did you mean `{near}`?"));
            let add = || format!("add to the Cluster: `images: {{ {}: {{ url: URL, sha256: DIGEST }} }}`", name.0);
            self.add(Code::NoImage, span, format!("there is no image `{}`", name.0), near.unwrap_or_else(add));
        }
    }

    fn take(&mut self, what: String, span: Span) {
        match self.taken.get(&what).cloned() {
            Some(first) => self.add(Code::UsedTwice, span, format!("{what} is used at {first} too"), "change one"),
            None => _ = self.taken.insert(what, self.report.place(self.doc.file, span)),
        }
    }
}
