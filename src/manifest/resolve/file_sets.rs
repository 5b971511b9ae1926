//! Gathers the files of Resource and Files documents into sets.

use super::strings;
use crate::check::eligibility::selects;
use crate::document::{Doc, Tree};
use crate::schema::files::command_line;
use crate::schema::raw::RawFile;
use crate::{SourceFile, address, templates};
use hafen_files as files;
use hafen_model::{
    AgentRef, FilePart, FileSet, FileSets, FileSource, NodeId, NodeRole, OnChange, ResourceId, SecretRefs, SetId, Spec,
};
use std::collections::BTreeMap;

/// The sets without their stamps, and the document of each of their parts.
#[derive(Default)]
pub struct Gathered<'a> {
    pub all: FileSets,
    pub docs: BTreeMap<SetId, Vec<&'a Doc>>,
}

/// A mode as `chmod` takes it.
pub fn mode(text: &str) -> Option<u32> {
    u32::from_str_radix(text, 8).ok().filter(|_| matches!(text.len(), 3 | 4) && !text.starts_with('+'))
}

/// `secrets`: those of the Files documents. The parameters and secrets of a unit move from the spec into its set, so that
/// a change of them disturbs the unit only if a file changes. So do the secrets of a guest.
pub fn gather<'a>(
    tree: &'a Tree,
    sources: &[&SourceFile],
    spec: &mut Spec,
    mut secrets: BTreeMap<String, SecretRefs>,
) -> Gathered<'a> {
    if tree.files().next().is_none() && !tree.resources().any(|(_, raw)| raw.has_set()) {
        return Gathered::default();
    }
    let addresses = tree.resources().filter_map(|(doc, raw)| {
        Some((doc.name.as_str().into(), address::parse(raw.address.as_ref()?)?.0.to_string()))
    });
    let mut found = Gathered { all: files::facts(spec, &addresses.collect()), docs: BTreeMap::new() };
    for (doc, raw) in tree.resources().filter(|(_, raw)| raw.has_set()) {
        let name = ResourceId::new(doc.name.as_str());
        let set = FileSet {
            on_change: raw.on_change.as_ref().map(Into::into).unwrap_or_default(),
            promote_if: raw.promote_if.as_deref().map(command_line),
            rejoin: raw.rejoin.as_deref().map(command_line),
            ..found.of_resource(spec, &name)
        };
        let Some(resource) = spec.resources.get_mut(&name) else { continue };
        let (params, secrets) = (resource.params.clone(), resource.secrets.clone());
        if set.unit.is_some() {
            (resource.params, resource.secrets) = Default::default();
        } else if resource.agent.is_guest() {
            resource.secrets.clear();
        }
        let files = found.sources(sources, doc, raw.files.iter().flatten());
        found.add(
            SetId::Resource(name),
            set,
            doc,
            FilePart { params, secrets, files, check: raw.check.as_deref().map(command_line) },
        );
    }
    for (doc, raw) in tree.files() {
        let service = raw.resource.as_ref().map(|name| ResourceId::new(name.0.as_str()));
        let on_change = raw.on_change.as_ref().map_or(OnChange::Ignore, Into::into);
        let selected = tree.nodes().filter(|(node, of_node)| {
            of_node.role != Some(NodeRole::Remote)
                && raw.nodes.as_ref().is_none_or(|nodes| selects(nodes, node) == Some(true))
        });
        let (id, set) = match service {
            Some(name) if raw.on_change.is_none() => (SetId::from(&name), found.of_resource(spec, &name)),
            service => {
                let homes = match &service {
                    Some(name) => found.of_resource(spec, name).homes,
                    None => selected.map(|(node, _)| (NodeId::new(node.name.as_str()), Vec::new())).collect(),
                };
                (SetId::Files(doc.name.clone()), FileSet { service, on_change, homes, ..FileSet::default() })
            }
        };
        let (params, secrets) = (strings(&raw.params), secrets.remove(&doc.name).unwrap_or_default());
        let files = found.sources(sources, doc, raw.files.iter());
        found.add(id, set, doc, FilePart { params, secrets, files, check: raw.check.as_deref().map(command_line) });
    }
    let templates = sources.iter().filter(|file| templates::is_template(file, sources.len()));
    found.all.templates.extend(templates.filter_map(|file| Some((file.path.clone(), file.text()?))));
    found
}

impl<'a> Gathered<'a> {
    fn of_resource(&self, spec: &Spec, name: &ResourceId) -> FileSet {
        let homes = self.all.services.get(name).into_iter().flat_map(|service| &service.homes);
        FileSet {
            service: Some(name.clone()),
            unit: match spec.resources.get(name).map(|resource| &resource.agent) {
                Some(AgentRef::Systemd { unit }) => Some(unit.clone()),
                _ => None,
            },
            promotable: spec.clone_of(name).is_some_and(|(_, clone)| clone.promotable.is_some()),
            homes: homes.map(|home| (home.clone(), Vec::new())).collect(),
            ..FileSet::default()
        }
    }

    /// `set` counts only for the first part.
    fn add(&mut self, id: SetId, set: FileSet, doc: &'a Doc, part: FilePart) {
        self.docs.entry(id.clone()).or_default().push(doc);
        self.all.sets.entry(id).or_insert(set).parts.push(part);
    }

    fn sources<'r>(
        &mut self,
        sources: &[&SourceFile],
        doc: &Doc,
        files: impl Iterator<Item = (&'r String, &'r RawFile)>,
    ) -> BTreeMap<String, FileSource> {
        let source = |(path, raw): (&String, &RawFile)| {
            let (template, text) = templates::template_of(sources, doc.file, doc.root.at(&["spec", "files", path])?)?;
            self.all.templates.extend(text.map(|text| (template.clone(), text.to_owned())));
            let source = FileSource {
                template,
                delimiters: raw.delimiters.unwrap_or_default(),
                owner: raw.owner.clone().map(|owner| owner.0),
                group: raw.group.clone().map(|group| group.0),
                mode: raw.mode.as_ref().and_then(|text| mode(&text.0)),
                adopt: raw.adopt.unwrap_or(false),
                // `check::templates` finds out.
                below_mount: false,
            };
            Some((path.clone(), source))
        };
        files.filter_map(source).collect()
    }
}
