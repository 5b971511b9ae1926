//! Checks whole sets of files: renders them, and compares them with each other and with the rest of the spec.

use crate::SourceFile;
use crate::document::Doc;
use crate::findings::{Code, Report};
use crate::resolve::file_sets::Gathered;
use crate::templates::position;
use crate::yaml::tree::Span;
use hafen_files::{self as files, Fault, MAX_SET_FILES, Surveyed};
use hafen_model::{FileSet, FileSets, OnChange, ResourceId, Role, SetId, Spec};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Returns the finished sets.
pub fn check(
    Gathered { mut all, docs }: Gathered<'_>,
    spec: &Spec,
    sources: &[&SourceFile],
    report: &mut Report,
) -> FileSets {
    if all.is_empty() {
        return all;
    }
    let mut checker = Checker { docs, spec, sources, report };
    checker.mounts(&mut all);
    checker.owners(&all);
    for (id, surveyed) in files::survey(&mut all) {
        match surveyed {
            Ok(found) => {
                checker.texts(&id, &all.sets[&id], &found);
                checker.roles(&id, &all.sets[&id]);
                checker.signers(&id, &found);
            }
            Err(fault) => checker.fault(&id, fault),
        }
    }
    all
}

struct Checker<'a, 'r> {
    docs: BTreeMap<SetId, Vec<&'a Doc>>,
    spec: &'a Spec,
    sources: &'a [&'a SourceFile],
    report: &'a mut Report<'r>,
}

impl<'a> Checker<'a, '_> {
    /// The document that has this path, or the first of the set.
    fn doc(&self, id: &SetId, path: &str) -> &'a Doc {
        let docs = &self.docs[id];
        docs.iter().rfind(|doc| doc.root.at(&["spec", "files", path]).is_some()).unwrap_or(&docs[0])
    }

    /// Adds a finding at a path of a set. With an empty path it stands at the name of the owner.
    fn add(&mut self, code: Code, (id, path): (&SetId, &str), message: String, help: &str) {
        let doc = self.doc(id, path);
        self.report.add(code, doc.file, doc.key_span(&["files", path]), message, Some(help.to_owned()));
    }

    fn fault(&mut self, id: &SetId, Fault { path, template, line, column, width, words, help }: Fault) {
        let message = format!("{words} (in {path} of {id})");
        let at = |line, column: u32| Span {
            line,
            column,
            end_line: line,
            end_column: column + width.max(1),
            ..Span::default()
        };
        if let Some(file) = position(self.sources, &template) {
            return self.report.add(Code::BadTemplate, file, at(line, column), message, help);
        }
        let doc = self.doc(id, &path);
        let key = doc.key_span(&["files", &path, "text"]);
        // In a block of YAML, the lines of the template follow its key one by one.
        let in_block = || {
            let wanted = doc.root.at(&["spec", "files", &path, "text"])?.as_str()?.lines().nth(line as usize - 1)?;
            let manifest = self.sources.get(key.file_or(doc.file))?.text()?;
            let indent = manifest.lines().nth((key.line + line) as usize - 1)?.strip_suffix(wanted)?.len() as u32;
            Some(Span { file: key.file, ..at(key.line + line, column + indent) })
        };
        self.report.add(Code::BadTemplate, doc.file, in_block().unwrap_or(key), message, help);
    }

    fn owners(&mut self, all: &FileSets) {
        let mut owners: BTreeMap<&Path, Vec<(&SetId, &FileSet)>> = BTreeMap::new();
        let mut paths: Vec<_> =
            all.sets.iter().flat_map(|(id, set)| set.files().map(move |(path, _)| (path, id, set))).collect();
        paths.sort_by_key(|(path, ..)| *path);
        for (path, id, set) in paths {
            let meets = |(_, other): &&(&SetId, &FileSet)| other.homes.keys().any(|node| set.homes.contains_key(node));
            let taken =
                Path::new(path).ancestors().find_map(|above| Some((above, owners.get(above)?.iter().find(meets)?.0)));
            if let Some((above, other)) = taken {
                let message = format!("{} is a file of {other} already", above.display());
                self.add(
                    Code::TwoOwners,
                    (id, path),
                    message,
                    "choose another path, or keep the two on different nodes with Locations",
                );
            }
            owners.entry(Path::new(path)).or_default().push((id, set));
        }
        for (name, clone) in self.spec.clones_by_resource() {
            if clone.per_node > 1 && clone.globally_unique && all.of(name).is_some() {
                let message = format!("several copies of `{name}` on one node would share its files");
                self.add(
                    Code::TwoOwners,
                    (&name.into(), ""),
                    message,
                    "remove `perNode`, or use a Files document with `nodes`",
                );
            }
        }
    }

    /// Marks the files that lie on a file system of the cluster. They can be written only while it is mounted.
    fn mounts(&mut self, all: &mut FileSets) {
        let mounts =
            self.spec.resources.iter().filter(|(_, resource)| resource.agent.to_string() == "ocf:heartbeat:Filesystem");
        let mounts: BTreeMap<&Path, &ResourceId> =
            mounts.filter_map(|(name, resource)| Some((Path::new(resource.params.get("directory")?), name))).collect();
        for (id, set) in &mut all.sets {
            for (path, source) in set.parts.iter_mut().flat_map(|part| &mut part.files) {
                let Some(mount) = Path::new(path).ancestors().find_map(|above| mounts.get(above)) else { continue };
                source.below_mount = true;
                let help = match id.resource() {
                    Some(own) if !starts_after(self.spec, own, mount) => {
                        format!("add an Order with `{mount}` first, then `{own}`")
                    }
                    Some(_) if source.adopt => continue,
                    Some(_) => "add `adopt: true`: each node finds there what the one before wrote".to_owned(),
                    None => format!("give the file to a resource that starts after `{mount}`"),
                };
                self.add(Code::BelowMount, (id, path), format!("{path} lies on the file system of `{mount}`"), &help);
            }
        }
    }

    fn texts(&mut self, id: &SetId, set: &FileSet, found: &Surveyed) {
        if set.files().count() > MAX_SET_FILES {
            self.add(
                Code::BadTemplate,
                (id, ""),
                format!("{id} has more than {MAX_SET_FILES} files"),
                "let one template write several entries",
            );
        }
        for path in &found.exposed {
            self.add(
                Code::ExposedSecret,
                (id, path),
                format!("{path} has a secret, and everybody may read it"),
                "remove `mode`, or write \"0640\" and a `group`",
            );
        }
        for path in found.started_at_boot.iter().filter(|_| id.resource().is_some()) {
            self.add(
                Code::StartsAtBoot,
                (id, path),
                format!("{path} would start at boot, beside the cluster"),
                "remove its section `[Install]`",
            );
        }
        if let Some(other) = found.follows.first().filter(|_| set.on_change == OnChange::Restart) {
            let message = format!("each time `{other}` moves, `{}` is restarted", id.name());
            self.add(
                Code::RestartsByMoves,
                (id, ""),
                message,
                "use `.address` or `.homes` in the template, or set `onChange`",
            );
        }
    }

    fn roles(&mut self, id: &SetId, set: &FileSet) {
        let Some(name) = id.resource().filter(|_| set.promotable) else { return };
        let same = set.homes.values().all(|samples| samples.first() == samples.last());
        if same && set.unit.is_some() && !set.homes.is_empty() {
            let message = format!("the files of `{name}` are the same in both roles, so a promotion changes nothing");
            self.add(
                Code::RolesWithoutEffect,
                (id, ""),
                message,
                "ask for `promoted` in a template, or remove `promotable`",
            );
        }
        let mut locations = self.spec.locations.values().filter(|location| location.role == Some(Role::Promoted));
        if set.promote_if.is_some()
            && !locations.any(|location| self.spec.primitives_of(&location.resource).contains(&name))
        {
            let message = format!("nothing says which copy of `{name}` is promoted first");
            let help = "add a Location with `role: Promoted`, `strength: Preferred` and `weight: 10` for the node that has the data";
            self.add(Code::RolesWithoutEffect, (id, ""), message, help);
        }
    }

    /// Whoever may change a template may change what its document does.
    fn signers(&mut self, id: &SetId, found: &Surveyed) {
        for rule in &self.spec.cluster.signatures {
            let covered = rule.covered();
            for (doc, templates) in self.docs[id].iter().zip(&found.templates) {
                let is_open = |template: &&String| {
                    position(self.sources, template).is_some() && !covered.has(template.as_bytes())
                };
                if let Some(open) =
                    templates.iter().find(is_open).filter(|_| covered.has(self.sources[doc.file].path.as_bytes()))
                {
                    let message =
                        format!("the rule at {} covers this document, but not its template `{open}`", rule.origin);
                    let help = format!("add `{open}` to the `paths` of that rule");
                    self.report.add(Code::UnsignedTemplate, doc.file, doc.key_span(&["files"]), message, Some(help));
                }
            }
        }
    }
}

/// Whether groups and Orders start `then` after `first`.
fn starts_after(spec: &Spec, then: &ResourceId, first: &ResourceId) -> bool {
    let (mut open, mut seen) = (vec![then], BTreeSet::new());
    while let Some(later) = open.pop().filter(|_| !seen.contains(first)) {
        let group = spec.group_of(later).map(|group| spec.primitives_of(group)).unwrap_or_default();
        let orders = spec.orders.values().filter(|order| spec.primitives_of(&order.then.resource).contains(&later));
        let ordered = orders.flat_map(|order| spec.primitives_of(&order.first.resource));
        open.extend(
            group
                .into_iter()
                .take_while(|member| *member != later)
                .chain(ordered)
                .filter(|earlier| seen.insert(*earlier)),
        );
    }
    seen.contains(first)
}
