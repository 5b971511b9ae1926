//! Collects the files of Resource and Files documents into file sets.

use super::duration_or_default;
use crate::check::eligibility::selects_node;
use crate::document::{DocumentTree, ManifestDoc};
use crate::schema::files::command_line;
use crate::schema::raw::{PassesOn, RawFile, RawResource};
use crate::{SourceFile, params, templates};
use hafen_files as files;
use hafen_model::spec::health::EXTERNAL_AGENT;
use hafen_model::{
    AgentRef, FileSet, FileSetId, FileSetPart, FileSets, FileSource, HealthCheck, Kind, NodeId, NodeRole, OnChange,
    ResourceId, SecretRefs, Spec, TemplateDialect,
};
use std::collections::BTreeMap;

/// The file sets before they are rendered, so their digests are not filled in yet. `docs` has the documents that
/// contribute to each file set.
#[derive(Default)]
pub struct CollectedFileSets<'a> {
    pub file_sets: FileSets,
    pub docs: BTreeMap<FileSetId, Vec<&'a ManifestDoc>>,
}

/// Parses a file mode of three or four octal digits, such as `0640`.
pub fn parse_mode(text: &str) -> Option<u32> {
    if !matches!(text.len(), 3 | 4) || text.starts_with('+') {
        return None;
    }
    u32::from_str_radix(text, 8).ok()
}

/// Collects all file sets. `secrets` holds the secrets of the Files documents. The parameters and secrets of a systemd
/// resource are moved from the spec into its file set, so that changing them affects the service only if a rendered
/// file changes. The secrets of a guest are moved for the same reason.
pub fn collect_file_sets<'a>(
    tree: &'a DocumentTree,
    sources: &[&SourceFile],
    spec: &mut Spec,
    mut secrets: BTreeMap<String, SecretRefs>,
) -> CollectedFileSets<'a> {
    if tree.files().next().is_none() && !tree.resources().any(|(_, raw)| raw.has_file_set()) {
        return CollectedFileSets::default();
    }
    let mut collected_sets = CollectedFileSets { file_sets: template_facts(tree, spec), docs: BTreeMap::new() };
    for (doc, raw) in tree.resources().filter(|(_, raw)| raw.has_file_set()) {
        let name = ResourceId::new(doc.name.as_str());
        let file_set = FileSet {
            on_change: raw.on_change.as_ref().map(Into::into).unwrap_or_default(),
            promote_if: raw.promote_if.as_deref().map(command_line),
            rejoin: raw.rejoin.as_deref().map(command_line),
            replication: raw.resolve_replication(&doc.name),
            database: raw.resolve_database(&doc.name),
            health: resolve_health_check(raw),
            ..collected_sets.empty_file_set_for(spec, &name)
        };
        let Some(resource) = spec.resources.get_mut(&name) else { continue };
        let params = params::typed(doc);
        let secrets = resource.secrets.clone();
        if file_set.unit.is_some() {
            resource.params.clear();
            resource.secrets.clear();
        } else if resource.agent.is_guest() {
            resource.secrets.clear();
        }
        let files = collected_sets.file_sources(sources, doc, raw.files.iter().flatten());
        let directories = directories(raw.files.iter().flatten());
        collected_sets.add_file_set_part(
            FileSetId::Resource(name),
            file_set,
            doc,
            FileSetPart { params, secrets, files, directories, check: raw.check.as_deref().map(command_line) },
        );
    }
    for (doc, raw) in tree.files() {
        let service = raw.resource.as_ref().map(|name| ResourceId::new(name.0.as_str()));
        let mut on_change = raw.on_change.as_ref().map_or(OnChange::Ignore, Into::into);
        if on_change == OnChange::Reload
            && let Some(unit) = service.as_ref().and_then(|name| collected_sets.empty_file_set_for(spec, name).unit)
        {
            on_change = OnChange::Command(vec!["systemctl".into(), "reload".into(), "--".into(), unit]);
        }
        let selected_nodes = tree.nodes().filter(|(node, raw_node)| {
            raw_node.role != Some(NodeRole::Remote)
                && raw.nodes.as_ref().is_none_or(|nodes| selects_node(nodes, node) == Some(true))
        });
        let (id, file_set) = match service {
            Some(name) if raw.on_change.is_none() => {
                (FileSetId::from(&name), collected_sets.empty_file_set_for(spec, &name))
            }
            service => {
                let eligible_nodes = match &service {
                    Some(name) => collected_sets.empty_file_set_for(spec, name).eligible_nodes,
                    None => selected_nodes.map(|(node, _)| (NodeId::new(node.name.as_str()), Vec::new())).collect(),
                };
                (
                    FileSetId::Files(doc.name.clone()),
                    FileSet { service, on_change, eligible_nodes, ..FileSet::default() },
                )
            }
        };
        let params = params::typed(doc);
        let secrets = secrets.remove(&doc.name).unwrap_or_default();
        let files = collected_sets.file_sources(sources, doc, raw.files.iter());
        let directories = directories(raw.files.iter());
        collected_sets.add_file_set_part(
            id,
            file_set,
            doc,
            FileSetPart { params, secrets, files, directories, check: raw.check.as_deref().map(command_line) },
        );
    }
    let templates = sources.iter().filter(|file| templates::is_template(file, sources.len()));
    collected_sets.file_sets.templates.extend(templates.filter_map(|file| Some((file.path.clone(), file.text()?))));
    collected_sets
}

/// The nodes and services as templates see them, without any file sets.
fn template_facts(tree: &DocumentTree, spec: &Spec) -> FileSets {
    let mut addresses = BTreeMap::new();
    for (doc, raw) in tree.resources() {
        addresses.insert(doc.name.as_str().into(), raw.ip_addresses().iter().map(ToString::to_string).collect());
    }
    let mut facts = files::template_nodes_and_services(spec, &addresses);
    facts.dialect = TemplateDialect::Ansible;
    for service in facts.services.values_mut() {
        if let Some(doc) = tree.find(Kind::Resource, service.resource.as_str()) {
            service.params = params::typed(doc);
        }
    }
    facts
}

fn resolve_health_check(resource: &RawResource) -> Option<HealthCheck> {
    let raw = resource.health.as_ref()?;
    let default_interval = (resource.agent == EXTERNAL_AGENT).then_some(HealthCheck::DEFAULT_EXTERNAL_INTERVAL);
    Some(HealthCheck {
        method: raw.methods().pop()?,
        timeout: duration_or_default(raw.timeout, HealthCheck::DEFAULT_TIMEOUT),
        failures: raw.failures.unwrap_or(HealthCheck::DEFAULT_FAILURES),
        interval: raw.interval.map(|interval| interval.0).or(default_interval),
        passes_on_one_node: raw.passes_on == Some(PassesOn::OneNode),
    })
}

impl<'a> CollectedFileSets<'a> {
    /// A file set without files, with the eligible nodes, systemd unit and promotability of this resource.
    fn empty_file_set_for(&self, spec: &Spec, name: &ResourceId) -> FileSet {
        let eligible_nodes = self.file_sets.services.get(name).into_iter().flat_map(|service| &service.eligible_nodes);
        FileSet {
            service: Some(name.clone()),
            unit: match spec.resources.get(name).map(|resource| &resource.agent) {
                Some(AgentRef::Systemd { unit }) => Some(unit.clone()),
                _ => None,
            },
            promotable: spec.clone_of(name).is_some_and(|(_, clone)| clone.promotable.is_some()),
            eligible_nodes: eligible_nodes.map(|node| (node.clone(), Vec::new())).collect(),
            ..FileSet::default()
        }
    }

    /// Adds one document's files to the file set `id`. `file_set` is the initial value, used only if that file set does
    /// not exist yet.
    fn add_file_set_part(&mut self, id: FileSetId, file_set: FileSet, doc: &'a ManifestDoc, part: FileSetPart) {
        self.docs.entry(id.clone()).or_default().push(doc);
        self.file_sets.sets.entry(id).or_insert(file_set).parts.push(part);
    }

    fn file_sources<'r>(
        &mut self,
        sources: &[&SourceFile],
        doc: &ManifestDoc,
        files: impl Iterator<Item = (&'r String, &'r RawFile)>,
    ) -> BTreeMap<String, FileSource> {
        let mut file_sources = BTreeMap::new();
        for (path, raw) in files {
            let Some(entry) = doc.root.get_path(&["spec", "files", path]) else { continue };
            let Some((template, text)) = templates::template_source(sources, doc.file, entry) else { continue };
            self.file_sets.templates.extend(text.map(|text| (template.clone(), text.to_owned())));
            file_sources.insert(path.clone(), file_source(template, raw));
        }
        file_sources
    }
}

fn directories<'r>(files: impl Iterator<Item = (&'r String, &'r RawFile)>) -> BTreeMap<String, FileSource> {
    let directories = files.filter(|(_, raw)| raw.directory == Some(true));
    // A directory that already exists is always taken over.
    directories
        .map(|(path, raw)| (path.clone(), FileSource { adopt: true, ..file_source(String::new(), raw) }))
        .collect()
}

fn file_source(template: String, raw: &RawFile) -> FileSource {
    FileSource {
        template,
        delimiters: raw.delimiters.unwrap_or_default(),
        owner: raw.owner.clone().map(|owner| owner.0),
        group: raw.group.clone().map(|group| group.0),
        mode: raw.mode.as_ref().and_then(|text| parse_mode(&text.0)),
        adopt: raw.adopt.unwrap_or(false),
        // `check::file_sets` sets this flag later if the file is on a file system that a resource mounts.
        below_mount: false,
        on_drift: raw.on_drift.unwrap_or_default(),
    }
}
