//! The services with files of a simulated cluster, and the faults that concern them.
//!
//! `dir` is a pair with roles. `site` runs once and reloads. `hosts` lies on every node, and names the primary of `dir`.

use super::folder;
use crate::build::Builder;
use crate::faults::Fault;
use crate::rng::Rng;
use crate::schedule::{Planned, operations_of};
use hafen_files::memory::{FAILS_CHECK, FAILS_READER};
use hafen_files::{facts, survey};
use hafen_model::*;
use hafen_state::State;
use std::collections::BTreeMap;
use std::sync::Arc;

const TEMPLATES: [(&str, &str); 3] = [
    ("dir", "{{ 'primary' if promoted else 'secondary' }}"),
    ("site", "{{ node.name }}"),
    ("hosts", "{{ service('dir').node.name }}"),
];
/// The template that all sets have, and that commits change.
const EDITION: &str = "edition";
/// One schedule with files in so many loses two primaries in a row.
const TWO_FAILOVERS: u64 = 5;

pub fn sets() -> [SetId; 3] {
    [SetId::Resource("dir".into()), SetId::Resource("site".into()), SetId::Files("hosts".into())]
}

pub fn add(spec: Spec) -> Spec {
    let mut b = Builder { spec };
    for name in ["dir", "site"] {
        let resource = b.resource(name);
        resource.agent = AgentRef::Systemd { unit: name.into() };
        operations_of(resource);
    }
    let pair = b.cloned("dirs", "dir");
    (pair.max, pair.promotable) = (Some(2), Some(Promotable { max: 1, per_node: 1 }));
    let any = Location::new("dirs", NodeSelector::Labels(BTreeMap::new()));
    let first = Location { role: Some(Role::Promoted), strength: Strength::Preferred, weight: 10, ..any };
    b.spec.locations.insert("dir-begins".into(), first);
    edit(&mut b.spec, "first");
    b.spec
}

/// Changes a file of each set.
pub fn edit(spec: &mut Spec, edition: &str) {
    let mut all = facts(spec, &BTreeMap::new());
    all.templates = TEMPLATES
        .iter()
        .chain([&(EDITION, edition)])
        .map(|(name, text)| ((*name).into(), format!("{text}\n")))
        .collect();
    for id in sets() {
        let homes = match id.resource() {
            Some(resource) => all.services.get(resource).map(|service| service.homes.clone()),
            None => Some(spec.nodes.keys().cloned().collect()),
        };
        let Some(homes) = homes else { continue };
        let (command, promotable) = (vec![folder(&id)], id.name() == "dir");
        let file = |template: &str, name| {
            (folder(&id) + name, FileSource { template: template.into(), ..FileSource::default() })
        };
        let files = [file(EDITION, "1"), file(id.name(), "2")].into();
        let set = FileSet {
            parts: vec![FilePart { files, check: Some(command.clone()), ..FilePart::default() }],
            promotable,
            promote_if: promotable.then(|| command.clone()),
            rejoin: promotable.then(|| command.clone()),
            on_change: if promotable { OnChange::Restart } else { OnChange::Command(command) },
            homes: homes.into_iter().map(|home| (home, Vec::new())).collect(),
            ..FileSet::default()
        };
        all.sets.insert(id, set);
    }
    assert!(survey(&mut all).values().all(Result::is_ok), "the templates are right");
    spec.files = Arc::new(all);
}

/// Lets the sets follow other changes of the spec.
pub fn renew(spec: &mut Spec) {
    if let Some(edition) = spec.files.templates.get(EDITION).cloned() {
        edit(spec, edition.trim_end());
    }
}

pub fn has_templates(spec: &Spec) -> bool {
    spec.files.templates.contains_key(EDITION)
}

pub fn is_bad(spec: &Spec) -> bool {
    spec.files.templates.get(EDITION).is_some_and(|text| text.contains(FAILS_CHECK) || text.contains(FAILS_READER))
}

/// What the files of a set must say on a node, worked out without the renderer. None: there is no primary to name.
pub fn expected(spec: &Spec, state: &State, id: &SetId, node: &NodeId) -> Option<String> {
    if spec.files.sets.get(id).is_none_or(|set| !set.homes.contains_key(node)) {
        return Some(String::new());
    }
    let primary = state.serving(&"dir".into()).map(|(key, _)| key.node.clone());
    let own = match id.name() {
        "dir" if primary.as_ref() == Some(node) => "primary",
        "dir" => "secondary",
        "site" => node.as_str(),
        _ => primary.as_ref()?.as_str(),
    };
    Some(format!("{}{own}\n", spec.files.templates[EDITION]))
}

/// Faults between two times.
pub fn faults(hosts: usize, (from, to): (u64, u64), rng: &mut Rng) -> Vec<Planned> {
    let mut faults = Vec::new();
    for number in 0..rng.range(1, 7) {
        let (host, at) = (rng.below(hosts), rng.range(from, to));
        let edition = |word| Fault::Edition(format!("{word} {number}"));
        let fault = match rng.range(0, 10) {
            0 => edition(FAILS_CHECK),
            1 => edition(FAILS_READER),
            2 => Fault::Edition("first".into()),
            3 => Fault::NoRoom { host, ms: rng.range(500, 9_000) },
            4 => Fault::Move { resource: rng.pick(&["dir", "site"]).to_string().into(), host },
            5 => Fault::PowerCut { host, back: rng.range(200, 4_000) },
            _ => {
                let dies = Fault::DiesWriting { host, steps: rng.range(1, 40) as u32, power: rng.one_in(3) };
                faults.push(Planned { at, fault: dies });
                edition("good")
            }
        };
        faults.push(Planned { at, fault });
    }
    if rng.one_in(TWO_FAILOVERS) {
        // The new primary is lost before the previous one has caught up with it.
        let first = rng.range(from, to);
        let second = first + rng.range(1_500, 5_000);
        for at in [first, second] {
            faults.push(Planned { at, fault: Fault::PrimaryPowerCut { back: rng.range(2_000, 9_000) } });
        }
    }
    faults
}
