//! Renders all sets of a commit without a cluster, to find their mistakes and to stamp them.

use super::{Fault, Renderer, Sight, includes, stand_ins};
use hafen_model::{Digest, FilePart, FileSet, FileSets, Placed, Places, ResourceId, ServiceFacts, SetId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the renderings of a set show.
#[derive(Debug, Default)]
pub struct Surveyed {
    /// Files with a secret that everybody may read.
    pub exposed: BTreeSet<String>,
    /// The resources whose place the templates read.
    pub follows: BTreeSet<ResourceId>,
    /// Quadlets of podman that systemd would start at boot.
    pub started_at_boot: BTreeSet<String>,
    /// The templates of each part, with those that they include.
    pub templates: Vec<BTreeSet<String>>,
}

/// These places, in which what has not arrived stands on its first home.
pub fn sample_places(sets: &FileSets, mut places: Places) -> Arc<Places> {
    for ServiceFacts { resource, homes, .. } in sets.services.values() {
        let placed = places.entry(resource.clone()).or_insert_with(|| Placed { nodes: homes.clone(), node: None });
        placed.node = placed.node.take().or_else(|| placed.nodes.first().cloned());
    }
    Arc::new(places)
}

/// Fills in the stamp and the samples of each set.
pub fn survey(all: &mut FileSets) -> BTreeMap<SetId, Result<Surveyed, Fault>> {
    let shared = Arc::new(all.clone());
    let (places, nodes) = (sample_places(all, Places::new()), digest(&all.nodes));
    let surveyor = Surveyor { renderer: Renderer::new(&shared), all: &shared, places, nodes };
    all.sets.iter_mut().map(|(id, set)| (id.clone(), surveyor.survey(id, set))).collect()
}

pub(super) fn digest(value: &impl serde::Serialize) -> Digest {
    Digest::of(&postcard::to_stdvec(value).expect("plain data always serialises"))
}

struct Surveyor<'a> {
    all: &'a FileSets,
    renderer: Renderer,
    places: Arc<Places>,
    nodes: Digest,
}

impl Surveyor<'_> {
    fn survey(&self, id: &SetId, set: &mut FileSet) -> Result<Surveyed, Fault> {
        let (secrets, roles) = (stand_ins(set), set.roles());
        let (mut found, mut services) = (Surveyed::default(), BTreeSet::new());
        let mut everywhere: Option<Vec<Digest>> = None;
        self.renderer.take_reads();
        for (earlier, (node, samples)) in set.homes.iter_mut().enumerate() {
            *samples = everywhere.clone().unwrap_or_default();
            if everywhere.is_some() {
                continue;
            }
            let sight = |role| Sight { node, role, places: &self.places, secrets: &secrets };
            for role in roles {
                let files = self.renderer.render(id, sight(*role)).map_err(|fault| match earlier {
                    0 => fault,
                    _ => Fault { words: format!("{} on {node}", fault.words), ..fault },
                })?;
                samples.push(digest(&files));
                for (path, file) in files {
                    if path.starts_with("/etc/containers/systemd/")
                        && file.text.lines().any(|line| line.trim() == "[Install]")
                    {
                        found.started_at_boot.insert(path.clone());
                    }
                    if file.has_secret && file.mode & 0o004 != 0 {
                        found.exposed.insert(path);
                    }
                }
            }
            let reads = self.renderer.take_reads();
            if let Some(own) = id.resource().filter(|own| reads.places.contains(*own)) {
                self.before_first_start(id, own, sight(roles[0]))?;
            }
            everywhere = (!reads.own_node).then(|| samples.clone());
            found.follows.extend(reads.places);
            services.extend(reads.services);
        }
        found.templates = set.parts.iter().map(|part| self.templates(part)).collect();
        // Texts count, and no names: those depend on the folder from which the manifests were read.
        let texts: BTreeSet<_> = found.templates.iter().flatten().map(|name| &self.all.templates[name]).collect();
        let mut nameless = FileSet { stamp: Digest::default(), ..set.clone() };
        for part in &mut nameless.parts {
            part.secrets.clear();
            part.files.values_mut().for_each(|source| source.template.clear());
        }
        let services: Vec<_> = services.iter().map(|name| self.all.services.get(name)).collect();
        set.stamp = digest(&(nameless, texts, secrets, services, self.nodes));
        Ok(found)
    }

    fn templates(&self, part: &FilePart) -> BTreeSet<String> {
        let mut open: Vec<String> = part.files.values().map(|source| source.template.clone()).collect();
        let mut found = BTreeSet::new();
        while let Some(name) = open.pop() {
            if let Some(text) = self.all.templates.get(&name).filter(|_| found.insert(name.clone())) {
                open.extend(includes(&name, text));
            }
        }
        found
    }

    /// The first copy starts while none is promoted, so its files cannot wait for one.
    fn before_first_start(&self, id: &SetId, own: &ResourceId, sight: Sight<'_>) -> Result<(), Fault> {
        let mut places = Places::clone(sight.places);
        places.insert(own.clone(), Placed { nodes: vec![sight.node.clone()], node: None });
        let rendered = self.renderer.render(id, Sight { places: &Arc::new(places), ..sight });
        let help = "at the first start no copy is promoted: use `.homes` or `.address`, or ask `if service().node`";
        rendered.map(drop).map_err(|fault| Fault { help: Some(help.to_owned()), ..fault })
    }
}
