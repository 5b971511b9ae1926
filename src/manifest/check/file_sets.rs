//! Checks whole file sets: renders them, and compares them with each other and with the rest of the spec.

use crate::SourceFile;
use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport};
use crate::resolve::file_sets::CollectedFileSets;
use crate::templates::file_index_of;
use crate::yaml::tree::SourceSpan;
use hafen_files::{self as files, FileSetAnalysis, MAX_FILES_PER_SET, TemplateError};
use hafen_model::{FileSet, FileSetId, FileSets, OnChange, ResourceId, Spec};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Renders and checks all file sets. Returns them with their digests and `below_mount` flags filled in.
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
    checker.check_files_below_mounts(&mut file_sets);
    checker.check_path_conflicts(&file_sets);
    for (id, result) in files::analyze_file_sets(&mut file_sets) {
        match result {
            Ok(analysis) => {
                checker.check_rendered_files(&id, &file_sets.sets[&id], &analysis);
                checker.check_promotion_setup(&id, &file_sets.sets[&id]);
                checker.check_templates_need_signatures(&id, &analysis);
            }
            Err(errors) => {
                for error in errors {
                    checker.report_render_error(&id, error);
                }
            }
        }
    }
    file_sets
}

struct FileSetChecker<'a, 'r> {
    docs: BTreeMap<FileSetId, Vec<&'a ManifestDoc>>,
    spec: &'a Spec,
    sources: &'a [&'a SourceFile],
    report: &'a mut FindingReport<'r>,
}

impl<'a> FileSetChecker<'a, '_> {
    /// The document that declares the file at `path`. Falls back to the first document of the file set.
    fn doc_declaring_file(&self, id: &FileSetId, path: &str) -> &'a ManifestDoc {
        let docs = &self.docs[id];
        docs.iter().rfind(|doc| doc.root.get_path(&["spec", "files", path]).is_some()).unwrap_or(&docs[0])
    }

    /// Adds a finding that points at one file of a file set. With an empty path, it points at the name of the file
    /// set's first document.
    fn add(&mut self, code: Code, (id, path): (&FileSetId, &str), message: String, help: &str) {
        let doc = self.doc_declaring_file(id, path);
        self.report.add(code, doc.file, doc.key_span(&["files", path]), message, Some(help.to_owned()));
    }

    fn report_render_error(&mut self, id: &FileSetId, error: TemplateError) {
        let message = format!("{} (in {} of {id})", error.message, error.path);
        if let Some(file) = file_index_of(self.sources, &error.template) {
            self.report.add(Code::BadTemplate, file, template_error_span(&error, 0, 0), message, error.help);
            return;
        }
        let doc = self.doc_declaring_file(id, &error.path);
        let key_span = doc.key_span(&["files", &error.path, "text"]);
        let span = self.inline_template_error_span(doc, key_span, &error).unwrap_or(key_span);
        self.report.add(Code::BadTemplate, doc.file, span, message, error.help);
    }

    /// The manifest span of an error in an inline template. This works only for a YAML block scalar, where the
    /// template's lines directly follow the `text` key.
    fn inline_template_error_span(
        &self,
        doc: &ManifestDoc,
        key_span: SourceSpan,
        error: &TemplateError,
    ) -> Option<SourceSpan> {
        let template_text = doc.root.str_at(&["spec", "files", &error.path, "text"])?;
        let template_line = template_text.lines().nth(error.line as usize - 1)?;
        let manifest_text = self.sources.get(key_span.file_index_or(doc.file))?.text()?;
        let manifest_line = manifest_text.lines().nth((key_span.line + error.line) as usize - 1)?;
        let indent = manifest_line.strip_suffix(template_line)?.len() as u32;
        Some(SourceSpan { file: key_span.file, ..template_error_span(error, key_span.line, indent) })
    }

    fn check_path_conflicts(&mut self, file_sets: &FileSets) {
        let mut file_sets_by_path: BTreeMap<&Path, Vec<(&FileSetId, &FileSet)>> = BTreeMap::new();
        let mut paths: Vec<_> = file_sets
            .sets
            .iter()
            .flat_map(|(id, file_set)| file_set.files().map(move |(path, _)| (path, id, file_set)))
            .collect();
        paths.sort_by_key(|(path, ..)| *path);
        for (path, id, file_set) in paths {
            for ancestor in Path::new(path).ancestors() {
                let Some((other, _)) = file_sets_by_path
                    .get(ancestor)
                    .into_iter()
                    .flatten()
                    .find(|(_, other)| share_an_eligible_node(file_set, other))
                else {
                    continue;
                };
                let message = format!("{} is already managed by {other}", ancestor.display());
                self.add(
                    Code::FilePathConflict,
                    (id, path),
                    message,
                    "choose another path, or keep the two on different nodes with Locations",
                );
                break;
            }
            file_sets_by_path.entry(Path::new(path)).or_default().push((id, file_set));
        }
        for (name, clone) in self.spec.clones_by_resource() {
            if clone.per_node > 1 && clone.globally_unique && file_sets.of_resource(name).is_some() {
                let message = format!("several instances of `{name}` on one node would share the same config files");
                self.add(
                    Code::FilePathConflict,
                    (&name.into(), ""),
                    message,
                    "remove `perNode`, or use a Files document with `nodes`",
                );
            }
        }
    }

    /// Sets `below_mount` on files that are on a volume, or on what a Filesystem resource mounts. Such files can be
    /// written only while it is mounted, so this also reports files whose service may start before the mount.
    fn check_files_below_mounts(&mut self, file_sets: &mut FileSets) {
        let mut mounts: BTreeMap<&Path, &ResourceId> = BTreeMap::new();
        for (name, resource) in &self.spec.resources {
            if resource.agent.is_volume() || resource.agent.to_string() == "ocf:heartbeat:Filesystem" {
                mounts.extend(resource.mount_directory().map(|directory| (Path::new(directory), name)));
            }
        }
        for (id, file_set) in &mut file_sets.sets {
            for (path, source) in
                file_set.parts.iter_mut().flat_map(|part| part.files.iter_mut().chain(&mut part.directories))
            {
                let Some(mount) = Path::new(path).ancestors().find_map(|ancestor| mounts.get(ancestor)) else {
                    continue;
                };
                source.below_mount = true;
                let help = match id.resource() {
                    Some(owner) if !is_started_after(self.spec, owner, mount) => {
                        format!("add an Order with `{mount}` first, then `{owner}`")
                    }
                    Some(_) if source.adopt => continue,
                    Some(_) => {
                        "add `adopt: true`, because each node finds the file that the previous node wrote".to_owned()
                    }
                    None => format!("move the file to a resource that starts after `{mount}`"),
                };
                self.add(
                    Code::FileBelowMount,
                    (id, path),
                    format!("{path} is on the file system that `{mount}` mounts"),
                    &help,
                );
            }
        }
    }

    fn check_rendered_files(&mut self, id: &FileSetId, file_set: &FileSet, analysis: &FileSetAnalysis) {
        if file_set.files().count() > MAX_FILES_PER_SET {
            self.add(
                Code::BadTemplate,
                (id, ""),
                format!("{id} has more than {MAX_FILES_PER_SET} files"),
                "let one template write several entries",
            );
        }
        for path in &analysis.world_readable_secrets {
            self.add(
                Code::ExposedSecret,
                (id, path),
                format!("{path} contains a secret and is world-readable"),
                "remove `mode`, or write \"0640\" and a `group`",
            );
        }
        if let Some(path) = &analysis.pg_hba_admitting_replication {
            self.add(
                Code::ClientsAdmitReplicationRole,
                (id, path),
                format!("the rules for clients in {path} also admit the role `replication`"),
                "before them, add `host postgres replication ADDRESS/32 scram-sha-256` for each address of the nodes",
            );
        }
        if id.resource().is_some() {
            for path in &analysis.quadlets_started_at_boot {
                let message = format!("{path} would start its container at boot, outside the cluster's control");
                self.add(Code::ContainerStartsAtBoot, (id, path), message, "remove its `[Install]` section");
            }
        }
        if file_set.on_change == OnChange::Restart
            && let Some(other) = analysis.placement_dependencies.first()
        {
            let message = format!("each time `{other}` moves, `{}` is restarted", id.name());
            self.add(
                Code::RestartsWhenOtherMoves,
                (id, ""),
                message,
                "use `.address` or `.homes` in the template, or set `onChange`",
            );
        }
    }

    fn check_promotion_setup(&mut self, id: &FileSetId, file_set: &FileSet) {
        let Some(name) = id.resource() else { return };
        if !file_set.promotable {
            return;
        }
        let is_same_in_both_roles =
            file_set.eligible_nodes.values().all(|sample_digests| sample_digests.first() == sample_digests.last());
        if is_same_in_both_roles && file_set.unit.is_some() && !file_set.eligible_nodes.is_empty() {
            let message =
                format!("the config files of `{name}` are the same in both roles, so a promotion changes nothing");
            self.add(
                Code::IneffectivePromotionSetup,
                (id, ""),
                message,
                "use `promoted` in a template, or remove `promotable`",
            );
        }
        if file_set.tracks_replicas() && !self.spec.has_location_for_primary(name) {
            let message = format!("no Location selects the replica of `{name}` that is promoted first");
            let help = "add a Location with `role: Promoted`, `strength: Preferred` and `weight: 10` for the node \
                that has the data";
            self.add(Code::IneffectivePromotionSetup, (id, ""), message, help);
        }
    }

    /// Reports a signature rule that covers a document but not all its templates. An unsigned change to a template
    /// could otherwise change what the signed document writes.
    fn check_templates_need_signatures(&mut self, id: &FileSetId, analysis: &FileSetAnalysis) {
        for rule in &self.spec.cluster.signatures {
            let signed_paths = rule.path_matcher();
            for (doc, templates) in self.docs[id].iter().zip(&analysis.templates) {
                if !signed_paths.matches(self.sources[doc.file].path.as_bytes()) {
                    continue;
                }
                let mut template_files = templates.iter().filter(|path| file_index_of(self.sources, path).is_some());
                if let Some(template) = template_files.find(|path| !signed_paths.matches(path.as_bytes())) {
                    let message = format!(
                        "the signature rule at {} covers this document, but not its template `{template}`",
                        rule.origin
                    );
                    let help = format!("add `{template}` to the `paths` of that rule");
                    self.report.add(Code::UnsignedTemplate, doc.file, doc.key_span(&["files"]), message, Some(help));
                }
            }
        }
    }
}

/// Whether groups and Orders start `then` after `first`.
fn is_started_after(spec: &Spec, then: &ResourceId, first: &ResourceId) -> bool {
    let mut unvisited_resources = vec![then];
    let mut visited_resources = BTreeSet::new();
    while let Some(later) = unvisited_resources.pop() {
        for earlier in direct_start_predecessors(spec, later) {
            if earlier == first {
                return true;
            }
            if visited_resources.insert(earlier) {
                unvisited_resources.push(earlier);
            }
        }
    }
    false
}

/// The earlier members of a resource's group, and the resources that an Order puts before it.
fn direct_start_predecessors<'a>(spec: &'a Spec, resource: &ResourceId) -> Vec<&'a ResourceId> {
    let mut predecessors = Vec::new();
    if let Some(group) = spec.group_of(resource) {
        predecessors.extend(spec.primitives_of(group).into_iter().take_while(|member| *member != resource));
    }
    for order in spec.orders.values() {
        if spec.primitives_of(&order.then.resource).contains(&resource) {
            predecessors.extend(spec.primitives_of(&order.first.resource));
        }
    }
    predecessors
}

fn share_an_eligible_node(a: &FileSet, b: &FileSet) -> bool {
    b.eligible_nodes.keys().any(|node| a.eligible_nodes.contains_key(node))
}

/// The span of a template error within the enclosing file. The offsets are the position at which the template begins in
/// that file.
fn template_error_span(error: &TemplateError, line_offset: u32, column_offset: u32) -> SourceSpan {
    let column = (column_offset + error.column) as usize;
    SourceSpan::in_line((line_offset + error.line) as usize, column..column + error.width.max(1) as usize)
}
