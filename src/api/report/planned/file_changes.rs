//! How a spec would change the rendered files on each node. No secret is opened for this.

use crate::types::{ChangeKind, FileChange};
use hafen_files::{Rendered, RenderedFile, Renderer, Sight, sample_places, stand_ins};
use hafen_model::text::redact::Secrets;
use hafen_model::{FileSets, NodeId, Places, Role, SetId, Spec};
use hafen_plan as plan;
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// After this time, the comparison of two long and very different texts settles for a longer result.
const DIFF_TIME: Duration = Duration::from_millis(200);

/// Where the resources will be under a spec.
pub fn planned_places(spec: &Spec, state: &State) -> Places {
    let assignment = plan::assign(spec, state);
    let placed = assignment.placements.iter().filter_map(|(instance, to)| Some((instance, to.as_ref()?)));
    hafen_state::places_of(placed, |_, _| true)
}

/// Renders the sets of a spec for people.
pub struct Preview<'a> {
    sets: &'a FileSets,
    renderer: Renderer,
    places: Arc<Places>,
    promoted: Places,
}

impl<'a> Preview<'a> {
    pub fn new(sets: &'a Arc<FileSets>, places: Places) -> Self {
        Self { sets, renderer: Renderer::new(sets), places: sample_places(sets, places.clone()), promoted: places }
    }

    /// The files of a set on a node, and the role that they are for. None: the node does not get them.
    pub fn files(&self, id: &SetId, node: &NodeId) -> Option<(Role, Result<Rendered, hafen_files::Fault>)> {
        let set = self.sets.sets.get(id).filter(|set| set.homes.contains_key(node))?;
        let primary = id.resource().and_then(|resource| self.promoted.get(resource)?.node.as_ref());
        let role = if set.promotable && primary == Some(node) { Role::Promoted } else { set.roles()[0] };
        Some((role, self.renderer.render(id, Sight { node, role, places: &self.places, secrets: &stand_ins(set) })))
    }
}

/// The changed files, and warnings about those that are not known.
pub fn file_changes(spec: &Spec, state: &State) -> (Vec<FileChange>, Vec<String>) {
    let (old, new) = (&state.spec().map(|old| Arc::clone(&old.files)).unwrap_or_default(), &spec.files);
    if old.is_empty() && new.is_empty() {
        return Default::default();
    }
    let assigned = state.assignment.iter().map(|(instance, assignment)| (instance, &assignment.to));
    let (before, after) = (hafen_state::places_of(assigned, |_, _| true), planned_places(spec, state));
    let moves = before != after;
    let (before, after) = (Preview::new(old, before), Preview::new(new, after));
    let (mut changes, mut warnings) = (Vec::new(), BTreeSet::new());
    for id in old.sets.keys().chain(new.sets.keys()).collect::<BTreeSet<_>>() {
        let both = [old.sets.get(id), new.sets.get(id)];
        let differs = both[0].map(|set| set.stamp) != both[1].map(|set| set.stamp);
        // An exported state has no templates.
        if both[0].is_some_and(|set| set.parts.is_empty()) {
            warnings.extend(differs.then(|| format!("the files of {id} may change; only the cluster can show how")));
            continue;
        }
        let mut nodes: BTreeMap<(String, [Option<RenderedFile>; 2]), Vec<String>> = BTreeMap::new();
        let homes: BTreeSet<&NodeId> = both.iter().flatten().flat_map(|set| set.homes.keys()).collect();
        for node in homes.into_iter().filter(|_| differs || moves) {
            match [&before, &after].map(|side| side.files(id, node).map_or(Ok(Rendered::new()), |(_, files)| files)) {
                [Ok(was), Ok(is)] => {
                    for path in was
                        .keys()
                        .chain(is.keys().filter(|path| !was.contains_key(*path)))
                        .filter(|path| was.get(*path) != is.get(*path))
                    {
                        nodes
                            .entry((path.clone(), [was.get(path).cloned(), is.get(path).cloned()]))
                            .or_default()
                            .push(node.to_string());
                    }
                }
                [_, Err(fault)] | [Err(fault), _] => _ = warnings.insert(fault.to_string()),
            }
        }
        let parts = both.iter().flatten().flat_map(|set| &set.parts).map(|part| &part.params);
        let read = [&before, &after].map(|side| {
            side.renderer.take_reads().services.into_iter().filter_map(|name| side.sets.services.get(&name))
        });
        let params = parts.chain(read.into_iter().flatten().map(|service| &service.params)).flatten();
        let secrets = Secrets::among(params.map(|(name, text)| (name.as_str(), text.as_str())));
        let first = changes.len();
        for ((path, [was, is]), nodes) in nodes {
            let change = if was.is_none() {
                ChangeKind::Added
            } else if is.is_none() {
                ChangeKind::Removed
            } else {
                ChangeKind::Changed
            };
            let adopts = both[1].is_some_and(|set| set.files().any(|(own, file)| *own == path && file.adopt));
            let adopted =
                (adopts && was.is_none()).then(|| "~ a file that lies there is replaced, and kept".to_owned());
            let changed = is.map(|is| lines(was.as_ref(), &is)).unwrap_or_default();
            let lines: Vec<String> =
                adopted.into_iter().chain(changed.iter().map(|line| secrets.shown("", line))).collect();
            let same = |other: &&mut FileChange| (&other.path, other.change, &other.lines) == (&path, change, &lines);
            match changes[first..].iter_mut().find(same) {
                Some(other) => {
                    other.nodes.extend(nodes);
                    other.nodes.sort();
                }
                None => changes.push(FileChange { change, path, of: id.to_string(), nodes, lines }),
            }
        }
    }
    (changes, warnings.into_iter().collect())
}

fn lines(was: Option<&RenderedFile>, is: &RenderedFile) -> Vec<String> {
    let access =
        was.filter(|was| was.access() != is.access()).map(|was| format!("~ {} -> {}", was.access(), is.access()));
    let diff =
        similar::TextDiff::configure().timeout(DIFF_TIME).diff_lines(was.map_or("", |was| &was.text), is.text.as_str());
    let changed = diff.iter_all_changes().filter(|line| line.tag() != similar::ChangeTag::Equal);
    access
        .into_iter()
        .chain(changed.map(|line| format!("{} {}", line.tag(), line.value().trim_end_matches('\n'))))
        .collect()
}
