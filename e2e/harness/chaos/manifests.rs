//! The services that run during the chaos test: some that leave a record of every run (`e2e/harness/lab/Holder`), and a
//! web server with a virtual address.

use crate::manifests::{Manifests, quickstart};

/// A service in the manifests of [`tree`].
#[derive(Debug, Clone, Copy)]
pub struct Service {
    /// The name of its document, for commands.
    pub name: &'static str,
    /// The name of its locks and records.
    pub lock: &'static str,
    /// How many copies may run at most.
    pub copies: Copies,
    pub promotable: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copies {
    One,
    Two,
    OnePerNode,
}

pub const SERVICES: &[Service] = &[
    Service { name: "one", lock: "one", copies: Copies::One, promotable: false },
    Service { name: "two", lock: "two", copies: Copies::One, promotable: false },
    Service { name: "three", lock: "three", copies: Copies::One, promotable: false },
    Service { name: "pair", lock: "pair", copies: Copies::Two, promotable: false },
    Service { name: "db", lock: "db", copies: Copies::OnePerNode, promotable: true },
];

impl Service {
    pub fn copies(self, node_count: usize) -> usize {
        match self.copies {
            Copies::One => 1,
            Copies::Two => 2,
            Copies::OnePerNode => node_count,
        }
    }
}

/// The names of all locks.
pub fn locks(node_count: usize) -> Vec<String> {
    let locks_of_service = |service: &Service| {
        let copies = (0..service.copies(node_count)).map(|copy| format!("{}.{copy}", service.lock));
        let promoted = service.promotable.then(|| format!("{}.promoted", service.lock));
        copies.chain(promoted).collect::<Vec<_>>()
    };
    SERVICES.iter().flat_map(locks_of_service).collect()
}

/// The manifests of push `number`. `random_number` decides what the push changes: a parameter of one service, the
/// times of failure detection, or only an annotation.
pub fn tree(node_count: usize, number: u64, random_number: u64) -> Manifests {
    let mut tree = quickstart();
    tree.retain(|_, text| text.contains("kind: Group"));
    let defaults = "defaults: { failure: { threshold: 3, timeout: 5s } }";
    let pair = if node_count == 2 { "  pair: { delay: 5s }\n" } else { "" };
    // While such a push spreads, and while a node is cut off, the nodes judge each other by different times.
    let detection = if random_number % 4 == 1 { "  detection: { heartbeat: 1s, suspectAfter: 4s }\n" } else { "" };
    let cluster = format!(
        "apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: {{ name: chaos, annotations: {{ push: \"{number}\" }} }}\n\
         spec:\n  fencing: {{ timeout: 20s, maxFences: 1000000 }}\n  joinGrace: 20s\n  maxRemovals: 50\n  {defaults}\n{pair}{detection}"
    );
    let device_documents = ["pdu-a", "pdu-b"].map(|pdu| {
        format!(
            "---\napiVersion: hafen/v1alpha1\nkind: FencingDevice\nmetadata: {{ name: {pdu} }}\n\
             spec: {{ agent: fence_lab, params: {{ pdu: {pdu} }}, timeout: 4s, retries: 0, check: 30s }}\n"
        )
    });
    let node_documents = (1..=node_count).map(|n| {
        format!(
            "---\napiVersion: hafen/v1alpha1\nkind: Node\nmetadata: {{ name: n{n} }}\n\
             spec: {{ addresses: [10.77.0.1{n}, 10.78.0.1{n}], fencing: [[pdu-a], [pdu-b]] }}\n"
        )
    });
    tree.insert("cluster.yaml".into(), cluster + &device_documents.concat() + &node_documents.collect::<String>());
    // One push in three changes a parameter and so restarts a service.
    let changed_service_index = random_number.is_multiple_of(3).then(|| (random_number / 3) as usize % SERVICES.len());
    let mut services = String::new();
    for (index, service) in SERVICES.iter().enumerate() {
        let tag = if changed_service_index == Some(index) { number } else { 0 };
        services += &document(service, node_count, tag);
    }
    services += "apiVersion: hafen/v1alpha1\nkind: Order\nmetadata: { name: one-two }\n\
                 spec: { first: { resource: one }, then: { resource: two } }\n---\n\
                 apiVersion: hafen/v1alpha1\nkind: Colocation\nmetadata: { name: two-not-three }\n\
                 spec: { resource: two, with: { resource: three }, strength: Avoid }\n---\n\
                 apiVersion: hafen/v1alpha1\nkind: Order\nmetadata: { name: db-web }\n\
                 spec: { first: { resource: db, action: Promote }, then: { resource: web }, strength: Advisory }\n";
    tree.insert("services.yaml".into(), services);
    tree
}

fn document(service: &Service, node_count: usize, tag: u64) -> String {
    let copies = service.copies(node_count);
    let resource_name = if copies == 1 { service.name.to_owned() } else { format!("{}-copy", service.name) };
    let promotable = if service.promotable { "yes" } else { "no" };
    let operations = "operations: { monitor: { interval: 3s, timeout: 5s }, start: { timeout: 6s }, stop: { timeout: 6s }, \
                      promote: { timeout: 6s }, demote: { timeout: 6s } }";
    let mut text = format!(
        "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: {resource_name} }}\nspec:\n  agent: ocf:chaos:Holder\n  \
         params: {{ name: {}, copies: \"{copies}\", promotable: \"{promotable}\", tag: \"{tag}\" }}\n  {operations}\n---\n",
        service.lock
    );
    if copies > 1 {
        let promotable = if service.promotable { ", promotable: { max: 1 }" } else { "" };
        text += &format!(
            "apiVersion: hafen/v1alpha1\nkind: Clone\nmetadata: {{ name: {} }}\n\
             spec: {{ resource: {resource_name}, max: {copies}{promotable} }}\n---\n",
            service.name
        );
    }
    text
}
