//! Parses and validates manifests.
//!
//! The caller passes the files as bytes, and the metadata of the agents. The result is a [`Spec`] if the manifests are
//! valid, and the list of all findings, each with its source location and a suggested fix.
//!
//! Loading has these steps. `yaml` parses each file and records the source span of every value. `findings` reads the
//! comments that waive findings. `overlay` applies bases, patches and variables, if there are any. `document` finds the
//! kind of each document, and `schema` checks its fields. `check` validates names, constraints, nodes, fencing and
//! agents. `resolve` fills in the defaults. Finally `check::file_sets` renders the files of services.
//!
//! Invariants: there is a spec if and only if no finding is an error. The order of the files does not change the
//! result. No input causes a panic, and every size is limited.
//!
//! Deliberately absent: reading directories, and running agents to get their metadata. The caller does both;
//! [`referenced_agents`] returns the agents whose metadata the caller must get.

mod address;
pub mod agent_snapshot;
mod armor;
mod balancers;
mod canonical;
mod check;
mod databases;
mod document;
pub mod excerpt;
mod findings;
mod generated;
mod guests;
mod listing;
pub mod names;
mod nodes;
mod overlay;
mod params;
mod rendered;
mod resolve;
mod scenarios;
mod schema;
mod sops;
mod sops_manifest;
pub mod stored_secret;
mod templates;
#[doc(hidden)]
pub mod testing;
mod volumes;
mod yaml;

#[cfg(test)]
mod tests;

pub use address::service_of_address;
pub use balancers::conditions::hosts_of_routes;
pub use canonical::{FormatFileError, format_file};
pub use check::fencing::PLACEHOLDER_DOMAIN;
pub use check::signatures::SignersFile;
pub use findings::{codes, examples};
pub use guests::FirstVersionGuests;
pub use listing::listing;
pub use overlay::{add_overlay_base_files, cluster_dirs};
pub use rendered::{
    FieldOrigin, FieldSource, RenderedDocument, RenderedField, RenderedLine, RenderedManifests, render_manifests,
};
pub use schema::json_schema::{API_VERSION, json_schemas};
pub use sops::SopsError;
pub use templates::add_template_files;

use findings::FindingReport;
use hafen_model::git::files::SkippedFile;
use hafen_model::scenario::Scenario;
use hafen_model::{AgentCatalogue, AgentRef, Diagnostic, ResourceId, Spec, text};
use resolve::topology::ResourceTopology;
use std::collections::{BTreeMap, BTreeSet};
use yaml::tree::{YamlDocument, YamlNode};

/// One input file: a manifest, a template or a SOPS file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceFile {
    /// The path, relative to the root of the manifests.
    pub path: String,
    pub bytes: Vec<u8>,
}

impl SourceFile {
    /// Decodes the file as UTF-8 or UTF-16, and normalizes its line endings. Returns `None` if the file is not text.
    pub fn text(&self) -> Option<String> {
        text::decode(self.bytes.clone())
    }
}

/// The files that were read from a directory of manifests, and the files that were skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceTree {
    pub files: Vec<SourceFile>,
    /// Files and links that look like manifests and are not read. Each gets a finding.
    pub skipped: Vec<SkippedFile>,
}

/// The result of parsing and validating all manifests of a cluster.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct LoadedManifests {
    /// The validated configuration of the cluster. `None` if and only if the findings contain an error.
    pub spec: Option<Spec>,
    /// The Scenario documents, which `hafen simulate` runs. Empty if there is no spec.
    pub scenarios: Vec<Scenario>,
    /// The findings, ordered by file and position.
    pub diagnostics: Vec<Diagnostic>,
    /// Findings that a comment in the file waives, in the same order. They are not in `diagnostics`.
    pub waived: Vec<Waived>,
    /// The files with public keys that the signature rules name. The caller must check that they exist.
    pub signers: Vec<SignersFile>,
    /// The resources that a waiver comment exempts from the Cluster's `survive` check, each with the waiver's reason.
    /// The caller runs that check, because it needs the planner.
    pub survive_check_waivers: BTreeMap<ResourceId, String>,
}

/// A finding that a comment suppresses: `# hafen: ignore[HA0605] reason`.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, schemars::JsonSchema)]
pub struct Waived {
    #[serde(flatten)]
    pub diagnostic: Diagnostic,
    /// The reason in the comment.
    pub reason: String,
}

/// The purpose for which manifests are read. It decides which findings are errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A cluster will run the manifests.
    Run,
    /// The manifests are only planned. Errors that matter only to a running cluster become warnings. An imported
    /// Pacemaker cluster has such errors: for example, its nodes may have no addresses.
    Plan,
}

/// Parses and validates the manifests that a cluster will run. The order of the files does not matter.
pub fn load(files: &[SourceFile], catalogue: &AgentCatalogue) -> LoadedManifests {
    load_for_purpose(Purpose::Run, files, catalogue)
}

/// Like [`load`], but `purpose` decides which findings are errors.
pub fn load_for_purpose(purpose: Purpose, files: &[SourceFile], catalogue: &AgentCatalogue) -> LoadedManifests {
    load_and_check(purpose, files, &[], catalogue, &FirstVersionGuests::None)
}

/// Like [`load`], but also reports each file in [`SourceTree::skipped`].
pub fn load_source_tree(tree: &SourceTree, catalogue: &AgentCatalogue) -> LoadedManifests {
    load_for_cluster(tree, catalogue, &FirstVersionGuests::None)
}

/// Like [`load_source_tree`], for a cluster whose existing guests must keep their hardware.
pub fn load_for_cluster(
    tree: &SourceTree,
    catalogue: &AgentCatalogue,
    first_version_guests: &FirstVersionGuests,
) -> LoadedManifests {
    load_and_check(Purpose::Run, &tree.files, &tree.skipped, catalogue, first_version_guests)
}

/// Whether one of the files has a Cluster document, valid or not.
pub fn has_cluster_document(files: &[SourceFile]) -> bool {
    let mut documents = files.iter().flat_map(yaml::parser::parse_ignoring_errors);
    documents.any(|document| document.root.kind() == Some(hafen_model::Kind::Cluster))
}

/// One finding for each file that was skipped while a directory was read. It is meant for commands that do not validate
/// the manifests.
pub fn skipped_file_diagnostics(skipped: &[SkippedFile]) -> Vec<Diagnostic> {
    let mut report = FindingReport::new(Purpose::Run, &[]);
    report.add_skipped_files(skipped);
    report.finish().0
}

fn load_and_check(
    purpose: Purpose,
    files: &[SourceFile],
    skipped: &[SkippedFile],
    catalogue: &AgentCatalogue,
    first_version_guests: &FirstVersionGuests,
) -> LoadedManifests {
    let files = sorted_by_path(files);
    let mut report = FindingReport::new(purpose, &files);
    report.add_skipped_files(skipped);
    let documents = parse_files(&files, &mut report);
    let waivers = findings::waivers::parse_waivers(&files, &documents, &mut report);
    report.set_waivers(waivers);
    let documents = apply_overlays_and_expand(&files, documents, first_version_guests, &mut report);
    let tree = document::read_documents(documents, &mut report);
    findings::likely_causes::report_likely_causes(&files, &mut report);
    if !resolve::constraints::check_constraint_set_sizes(&tree, &mut report) {
        let (diagnostics, waived) = report.finish();
        return LoadedManifests { diagnostics, waived, ..LoadedManifests::default() };
    }
    check::references::check(&tree, &mut report);
    let topology = ResourceTopology::from_tree(&tree);
    check::nodes::check(&tree, &mut report);
    check::resources::check(&tree, &topology, &mut report);
    check::fencing::check(&tree, &topology, &mut report);
    check::fencing::stateless::check(&tree, &topology, &mut report);
    check::constraints::check(&tree, &topology, &mut report);
    check::cycles::check(&tree, &topology, &mut report);
    check::placement::check(&tree, &topology, &mut report);
    check::timing::check(&tree, &topology, &mut report);
    check::cluster::source::check(&tree, &mut report);
    check::cluster::notify::check(&tree, &mut report);
    check::plaintext_secrets::check(&tree, &mut report);
    check::signatures::check(&tree, &files, &mut report);
    let secrets = check::secret_refs::check(&tree, &files, &mut report);
    check::agents::check(&tree, &topology, catalogue, &mut report);
    check::fencing::machines::check(&tree, catalogue, &mut report);
    check::files::check(&tree, &topology, &files, &mut report);
    check::health::check(&tree, &topology, &mut report);
    guests::check::check(&tree, &topology, &files, first_version_guests, &mut report);
    volumes::check::check(&tree, &mut report);
    databases::check::check_documents(&tree, &topology, &mut report);
    balancers::check::check_documents(&tree, &mut report);
    let mut spec = if report.has_errors() { None } else { resolve::resolve(&tree, &topology, &files, catalogue) };
    if let Some(spec) = &mut spec {
        let files_document_secrets = secrets.insert_into(spec);
        let file_sets = resolve::file_sets::collect_file_sets(&tree, &files, spec, files_document_secrets);
        spec.files = check::file_sets::check(file_sets, spec, &files, &mut report).into();
        spec.guests = guests::resolve(&tree, &spec.files, first_version_guests);
        spec.volumes = volumes::resolve(&tree);
        volumes::conflicts::check(&tree, spec, &mut report);
        balancers::resolve(&tree, spec);
        databases::check::check_spec(&tree, spec, &mut report);
        balancers::check::check_spec(&tree, spec, &mut report);
        guests::check::check_spec(&tree, spec, &mut report);
        address::check_unusable_addresses(&tree, spec, &mut report);
        check::node_needs::check(&tree, spec, &mut report);
        check::cluster::pair::check(&tree, spec, &mut report);
        check::fencing::power_cuts::check(&tree, spec, &mut report);
    }
    check::conflicts::check(&tree, spec.as_ref(), catalogue, &mut report);
    if let Some(spec) = &spec {
        check::storage::check(&tree, spec, &mut report);
    }
    let survive_check_waivers =
        spec.as_ref().map(|spec| collect_survive_check_waivers(&tree, spec, &mut report)).unwrap_or_default();
    report.report_unused_waivers(!(catalogue.installed.is_empty() && catalogue.bundled.is_empty()));
    if report.has_errors() {
        spec = None;
    }
    let scenarios = if spec.is_some() { scenarios::resolve_scenarios(&tree, &files) } else { Vec::new() };
    let signers = check::signatures::signers_files(&tree, &files);
    let (diagnostics, waived) = report.finish();
    LoadedManifests { spec, scenarios, diagnostics, waived, signers, survive_check_waivers }
}

fn collect_survive_check_waivers(
    tree: &document::DocumentTree,
    spec: &Spec,
    report: &mut FindingReport,
) -> BTreeMap<ResourceId, String> {
    let mut waivers = BTreeMap::new();
    if spec.cluster.survive == 0 {
        return waivers;
    }
    let resources = tree.resources().map(|(doc, _)| doc);
    for doc in resources.chain(tree.groups().map(|(doc, _)| doc)).chain(tree.clones().map(|(doc, _)| doc)) {
        let Some(reason) = report.apply_matching_waiver(codes::Code::LossNotSurvived, doc.file, doc.name_span()) else {
            continue;
        };
        for member in spec.primitives_of(&ResourceId::new(doc.name.as_str())) {
            waivers.insert(member.clone(), reason.clone());
        }
    }
    waivers
}

/// The agents that the files use (`ocf:PROVIDER:TYPE`, `fence_…`). The caller needs their metadata.
pub fn referenced_agents(files: &[SourceFile]) -> BTreeSet<String> {
    let files = sorted_by_path(files);
    let mut report = FindingReport::new(Purpose::Run, &files);
    let documents = parse_files(&files, &mut report);
    let documents = apply_overlays_and_expand(&files, documents, &FirstVersionGuests::None, &mut report);
    let agents = documents.iter().filter_map(|(_, document)| document.root.get_path(&["spec", "agent"]));
    agents.filter_map(YamlNode::as_str).filter(|name| agent_provides_metadata(name)).map(str::to_owned).collect()
}

/// Whether an agent is a program that prints its metadata.
fn agent_provides_metadata(name: &str) -> bool {
    match name.parse() {
        Ok(AgentRef::Ocf { .. }) => true,
        Ok(AgentRef::Systemd { .. } | AgentRef::Foreign { .. }) => false,
        // Fence agents are executed by this name, so it must not contain a `/`.
        Err(_) => name.starts_with("fence_") && name.chars().all(names::is_name_char),
    }
}

/// The documents of one cluster, with overlays applied and Balancers, volumes, `nodes`, addresses and guests expanded.
fn apply_overlays_and_expand(
    files: &[&SourceFile],
    documents: Vec<(usize, YamlDocument)>,
    first_version_guests: &FirstVersionGuests,
    report: &mut FindingReport,
) -> Vec<(usize, YamlDocument)> {
    let mut documents = overlay::apply_overlays(files, documents, report);
    databases::expand::add_defaults(&mut documents);
    documents.extend(balancers::expand::expand(&documents));
    volumes::expand::expand(&mut documents);
    documents.extend(nodes::expand(&documents));
    documents.extend(address::expand(&documents));
    balancers::gates::add(&mut documents);
    documents.extend(guests::expand::expand(files, &documents, first_version_guests));
    documents
}

fn sorted_by_path(files: &[SourceFile]) -> Vec<&SourceFile> {
    let mut files: Vec<&SourceFile> = files.iter().collect();
    files.sort_by(|a, b| (&a.path, &a.bytes).cmp(&(&b.path, &b.bytes)));
    files
}

fn parse_files(files: &[&SourceFile], report: &mut FindingReport) -> Vec<(usize, YamlDocument)> {
    let mut documents = Vec::new();
    for (file_index, file) in files.iter().enumerate().filter(|(_, file)| !templates::is_template(file, files.len())) {
        let file_documents = if sops::is_sops_file(file) {
            sops_manifest::parse_encrypted_manifest(file_index, file, report)
        } else {
            yaml::parser::parse(file_index, &file.bytes, report)
        };
        documents.extend(file_documents.into_iter().map(|document| (file_index, document)));
    }
    documents
}

// The names that earlier releases used.
#[doc(hidden)]
pub use self::{LoadedManifests as Loaded, load_for_purpose as load_for};
