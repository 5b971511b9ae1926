//! Checks whole sets of files: renders them, and compares them with each other and with the rest of the spec.

use crate::SourceFile;
use crate::document::Doc;
use crate::findings::{Code, FindingReport};
use crate::resolve::file_sets::CollectedFileSets;
use crate::templates::file_index_of;
use crate::yaml::tree::SourceSpan;
use hafen_files::{self as files, FileSetAnalysis, MAX_FILES_PER_SET, TemplateError};
use hafen_model::{FileSet, FileSetId, FileSets, OnChange, ResourceId, Role, Spec};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Returns the finished sets.
pub fn check(
    CollectedFileSets { mut file_sets, docs }: CollectedFileSets<'_>,
    spec: &Spec,
    sources: &[&SourceFile],
    report: &mut FindingReport,
) -> FileSets {
    if file_sets.is_empty() {
        return file_sets;
    }
    let mut checker = FileSetChecker { docs, spec, sources, report };
    checker.check_mounts(&mut file_sets);
    checker.check_path_conflicts(&file_sets);
    for (id, result) in files::analyze_file_sets(&mut file_sets) {
        match result {
            Ok(survey) => {
                checker.check_rendered_files(&id, &file_sets.sets[&id], &survey);
                checker.check_roles(&id, &file_sets.sets[&id]);
                checker.check_signature_coverage(&id, &survey);
            }
            Err(error) => checker.report_render_error(&id, error),
        }
    }
    file_sets
}

struct FileSetChecker<'a, 'r> {
    docs: BTreeMap<FileSetId, Vec<&'a Doc>>,
    spec: &'a Spec,
    sources: &'a [&'a SourceFile],
    report: &'a mut FindingReport<'r>,
}

impl<'a> FileSetChecker<'a, '_> {
    /// The document that has this path, or the first of the set.
    fn doc_for_path(&self, id: &FileSetId, path: &str) -> &'a Doc {
        let docs = &self.docs[id];
        docs.iter().rfind(|doc| doc.root.get_path(&["spec", "files", path]).is_some()).unwrap_or(&docs[0])
    }

    /// Adds a finding at a path of a set. With an empty path it stands at the name of the owner.
    fn add(&mut self, code: Code, (id, path): (&FileSetId, &str), message: String, help: &str) {
        let doc = self.doc_for_path(id, path);
        self.report.add(code, doc.file, doc.key_span(&["files", path]), message, Some(help.to_owned()));
    }

    fn report_render_error(
        &mut self,
        id: &FileSetId,
        TemplateError { path, template, line, column, width, message: error_text, help }: TemplateError,
    ) {
        let message = format!("{error_text} (in {path} of {id})");
        let span_at = |line, column: u32| SourceSpan {
            line,
            column,
            end_line: line,
            end_column: column + width.max(1),
            ..SourceSpan::default()
        };
        if let Some(file) = file_index_of(self.sources, &template) {
            return self.report.add(Code::BadTemplate, file, span_at(line, column), message, help);
        }
        let doc = self.doc_for_path(id, &path);
        let key = doc.key_span(&["files", &path, "text"]);
        // In a block of YAML, the lines of the template follow its key one by one.
        let span_in_block = || {
            let template_line =
                doc.root.get_path(&["spec", "files", &path, "text"])?.as_str()?.lines().nth(line as usize - 1)?;
            let manifest = self.sources.get(key.file_or(doc.file))?.text()?;
            let indent =
                manifest.lines().nth((key.line + line) as usize - 1)?.strip_suffix(template_line)?.len() as u32;
            Some(SourceSpan { file: key.file, ..span_at(key.line + line, column + indent) })
        };
        self.report.add(Code::BadTemplate, doc.file, span_in_block().unwrap_or(key), message, help);
    }

    fn check_path_conflicts(&mut self, file_sets: &FileSets) {
        let mut owners: BTreeMap<&Path, Vec<(&FileSetId, &FileSet)>> = BTreeMap::new();
        let mut paths: Vec<_> =
            file_sets.sets.iter().flat_map(|(id, set)| set.files().map(move |(path, _)| (path, id, set))).collect();
        paths.sort_by_key(|(path, ..)| *path);
        for (path, id, set) in paths {
            let shares_node = |(_, other): &&(&FileSetId, &FileSet)| {
                other.eligible_nodes.keys().any(|node| set.eligible_nodes.contains_key(node))
            };
            let conflict = Path::new(path)
                .ancestors()
                .find_map(|ancestor| Some((ancestor, owners.get(ancestor)?.iter().find(shares_node)?.0)));
            if let Some((ancestor, other)) = conflict {
                let message = format!("{} is a file of {other} already", ancestor.display());
                self.add(
                    Code::FilePathConflict,
                    (id, path),
                    message,
                    "choose another path, or keep the two on different nodes with Locations",
                );
            }
            owners.entry(Path::new(path)).or_default().push((id, set));
        }
        for (name, clone) in self.spec.clones_by_resource() {
            if clone.per_node > 1 && clone.globally_unique && file_sets.of_resource(name).is_some() {
                let message = format!("several copies of `{name}` on one node would share its files");
                self.add(
                    Code::FilePathConflict,
                    (&name.into(), ""),
                    message,
                    "remove `perNode`, or use a Files document with `nodes`",
                );
            }
        }
    }

    /// Marks the files that lie on a file system of the cluster. They can be written only while it is mounted.
    fn check_mounts(&mut self, file_sets: &mut FileSets) {
        let mounts =
            self.spec.resources.iter().filter(|(_, resource)| resource.agent.to_string() == "ocf:heartbeat:Filesystem");
        let mounts: BTreeMap<&Path, &ResourceId> =
            mounts.filter_map(|(name, resource)| Some((Path::new(resource.params.get("directory")?), name))).collect();
        for (id, set) in &mut file_sets.sets {
            for (path, source) in set.parts.iter_mut().flat_map(|part| &mut part.files) {
                let Some(mount) = Path::new(path).ancestors().find_map(|ancestor| mounts.get(ancestor)) else {
                    continue;
                };
                source.below_mount = true;
                let help = match id.resource() {
                    Some(owner) if !starts_after(self.spec, owner, mount) => {
                        format!("add an Order with `{mount}` first, then `{owner}`")
                    }
                    Some(_) if source.adopt => continue,
                    Some(_) => "add `adopt: true`: each node finds there what the one before wrote".to_owned(),
                    None => format!("give the file to a resource that starts after `{mount}`"),
                };
                self.add(
                    Code::FileBelowMount,
                    (id, path),
                    format!("{path} lies on the file system of `{mount}`"),
                    &help,
                );
            }
        }
    }

    fn check_rendered_files(&mut self, id: &FileSetId, set: &FileSet, survey: &FileSetAnalysis) {
        if set.files().count() > MAX_FILES_PER_SET {
            self.add(
                Code::BadTemplate,
                (id, ""),
                format!("{id} has more than {MAX_FILES_PER_SET} files"),
                "let one template write several entries",
            );
        }
        for path in &survey.world_readable_secrets {
            self.add(
                Code::ExposedSecret,
                (id, path),
                format!("{path} has a secret, and everybody may read it"),
                "remove `mode`, or write \"0640\" and a `group`",
            );
        }
        for path in survey.started_at_boot.iter().filter(|_| id.resource().is_some()) {
            self.add(
                Code::StartsAtBoot,
                (id, path),
                format!("{path} would start at boot, beside the cluster"),
                "remove its section `[Install]`",
            );
        }
        if let Some(other) = survey.placement_dependencies.first().filter(|_| set.on_change == OnChange::Restart) {
            let message = format!("each time `{other}` moves, `{}` is restarted", id.name());
            self.add(
                Code::RestartsOnMove,
                (id, ""),
                message,
                "use `.address` or `.homes` in the template, or set `onChange`",
            );
        }
    }

    fn check_roles(&mut self, id: &FileSetId, set: &FileSet) {
        let Some(name) = id.resource().filter(|_| set.promotable) else { return };
        let is_same_in_both_roles = set.eligible_nodes.values().all(|samples| samples.first() == samples.last());
        if is_same_in_both_roles && set.unit.is_some() && !set.eligible_nodes.is_empty() {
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
    fn check_signature_coverage(&mut self, id: &FileSetId, survey: &FileSetAnalysis) {
        for rule in &self.spec.cluster.signatures {
            let covered = rule.path_matcher();
            for (doc, templates) in self.docs[id].iter().zip(&survey.templates) {
                let is_uncovered = |template: &&String| {
                    file_index_of(self.sources, template).is_some() && !covered.matches(template.as_bytes())
                };
                if let Some(uncovered) = templates
                    .iter()
                    .find(is_uncovered)
                    .filter(|_| covered.matches(self.sources[doc.file].path.as_bytes()))
                {
                    let message =
                        format!("the rule at {} covers this document, but not its template `{uncovered}`", rule.origin);
                    let help = format!("add `{uncovered}` to the `paths` of that rule");
                    self.report.add(Code::UnsignedTemplate, doc.file, doc.key_span(&["files"]), message, Some(help));
                }
            }
        }
    }
}

/// Whether groups and Orders start `then` after `first`.
fn starts_after(spec: &Spec, then: &ResourceId, first: &ResourceId) -> bool {
    let (mut pending, mut visited) = (vec![then], BTreeSet::new());
    while let Some(later) = pending.pop().filter(|_| !visited.contains(first)) {
        let group = spec.group_of(later).map(|group| spec.primitives_of(group)).unwrap_or_default();
        let orders = spec.orders.values().filter(|order| spec.primitives_of(&order.then.resource).contains(&later));
        let predecessors = orders.flat_map(|order| spec.primitives_of(&order.first.resource));
        pending.extend(
            group
                .into_iter()
                .take_while(|member| *member != later)
                .chain(predecessors)
                .filter(|earlier| visited.insert(*earlier)),
        );
    }
    visited.contains(first)
}
