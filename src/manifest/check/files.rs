//! Checks the fields about files, roles and addresses of each document. The module `file_sets` checks whole file sets.

use crate::document::{DocumentTree, ManifestDoc, RawSpec};
use crate::findings::{Code, FindingReport};
use crate::resolve::file_sets::parse_mode;
use crate::resolve::topology::ResourceTopology;
use crate::schema::files::Reaction;
use crate::schema::raw::{RawFiles, RawOnChange, RawResource, RawSelector};
use crate::schema::structure::to_json;
use crate::templates::{file_index_of, is_template, template_source};
use crate::yaml::tree::{SourceSpan, YamlEntry, YamlNode, YamlValue};
use crate::{SourceFile, address};
use hafen_files::{MAX_TEMPLATE_BYTES, MAX_TOTAL_TEMPLATE_BYTES};
use hafen_model::Kind;
use hafen_model::git::files::is_manifest;

/// The paths below `spec` of the fields that hold a command.
const COMMAND_FIELDS: [&[&str]; 7] = [
    &["check"],
    &["onChange"],
    &["promoteIf"],
    &["rejoin"],
    &["health", "command"],
    &["replication", "sync"],
    &["replication", "position"],
];
/// The fields that an entry of `files` may have if it is a directory.
const DIRECTORY_FIELDS: [&str; 4] = ["directory", "owner", "group", "mode"];
/// Directories in which manifests may not write files: those of the kernel, the boot loader and hafen itself.
const WRITE_PROTECTED_DIRS: [&str; 8] =
    ["/proc", "/sys", "/dev", "/boot", "/etc/hafen", "/run/hafen", "/var/run/hafen", "/var/lib/hafen"];
/// Path suffixes of hafen's own binary and systemd units. Manifests may not write to them, wherever they are installed.
const HAFEN_INSTALLED_FILES: [&str; 6] = [
    "system/hafen-.service.d",
    "system/hafen-shutdown.service.d",
    "bin/hafen",
    "system/hafen.service",
    "system/hafen.service.d",
    "system/hafen-shutdown.service",
];
/// The maximum length of one path component. The usual limit is 255 bytes, but the temporary name of a file that is
/// being written is longer than its final name.
const MAX_FILE_NAME_BYTES: usize = 240;

pub fn check(tree: &DocumentTree, topology: &ResourceTopology, sources: &[&SourceFile], report: &mut FindingReport) {
    for (doc, raw) in
        tree.resources().filter(|(_, raw)| raw.has_file_set() || raw.address.is_some() || raw.is_systemd_unit())
    {
        FileFieldChecker { doc, sources, report }.check_resource(raw, topology);
    }
    for (doc, raw) in tree.files() {
        FileFieldChecker { doc, sources, report }.check_files_document(raw, tree);
    }
    let mut total_bytes = 0;
    for (file_index, file) in sources.iter().enumerate().filter(|(_, file)| is_template(file, sources.len())) {
        total_bytes += file.bytes.len();
        let message = if file.bytes.len() > MAX_TEMPLATE_BYTES {
            format!("this template is larger than the limit of {} KiB", MAX_TEMPLATE_BYTES >> 10)
        } else if total_bytes > MAX_TOTAL_TEMPLATE_BYTES {
            format!("the templates together are larger than the limit of {} MiB", MAX_TOTAL_TEMPLATE_BYTES >> 20)
        } else if file.text().is_none() {
            "this template is not UTF-8 text".to_owned()
        } else {
            continue;
        };
        report.add(
            Code::UnreadableTemplate,
            file_index,
            SourceSpan::default(),
            message,
            Some("install binary files with a package".into()),
        );
    }
}

struct FileFieldChecker<'a, 'r> {
    doc: &'a ManifestDoc,
    sources: &'a [&'a SourceFile],
    report: &'a mut FindingReport<'r>,
}

impl FileFieldChecker<'_, '_> {
    fn add(&mut self, code: Code, span: SourceSpan, message: impl Into<String>, help: &str) {
        self.report.add(code, self.doc.file, span, message, Some(help.to_owned()));
    }

    fn check_resource(&mut self, raw: &RawResource, topology: &ResourceTopology) {
        self.check_files_and_commands();
        let doc = self.doc;
        let name = &doc.name;
        let addresses = address::written_addresses(&doc.root).iter().chain(address::written_read_address(&doc.root));
        for ip_node in addresses.map(address::ip_node) {
            let text = ip_node.as_str().unwrap_or_default();
            if address::parse_cidr(text).is_none() {
                let message = format!("`{text}` is not a valid IP address");
                self.add(Code::WrongType, ip_node.span, message, "write an address such as `192.0.2.10/24`");
            }
        }
        if raw.address.is_some()
            && let Some(group) = topology.group_of(name)
        {
            let help = "add a Resource with `ocf:heartbeat:IPaddr2` to the group";
            self.add(
                Code::ContradictingFields,
                doc.key_span(&["address"]),
                format!("a member of the group `{group}` cannot have an `address`"),
                help,
            );
        }
        for (field, command) in [("promoteIf", &raw.promote_if), ("rejoin", &raw.rejoin)] {
            if command.is_some() && raw.replication.is_none() && !topology.is_promotable(name) {
                let message = format!("`{name}` is not promotable, so `{field}` has no effect");
                self.add(Code::NoEffect, doc.key_span(&[field]), message, "make it a Clone with `promotable`");
            }
        }
        if raw.rejoin.is_some() && !raw.tracks_replicas() {
            let message = "without `promoteIf`, a replica could be promoted right after `rejoin` has removed its data";
            self.add(
                Code::ContradictingFields,
                doc.key_span(&["rejoin"]),
                message,
                "add a `promoteIf` command that succeeds when the replica is in sync",
            );
        }
        let is_promotable_unit = raw.is_systemd_unit() && topology.is_promotable(name);
        if is_promotable_unit && !raw.tracks_replicas() {
            let message = format!("without `promoteIf`, any replica of `{name}` can be promoted, even an empty one");
            let help = "add a `promoteIf` command that succeeds when the replica is in sync, or suppress this finding \
                if the service has no data";
            self.add(Code::IneffectivePromotionSetup, doc.span(&["agent"]), message, help);
        }
        if is_promotable_unit && raw.on_change == Some(RawOnChange::Word(Reaction::Ignore)) {
            let message =
                "a promotable systemd unit changes its role through `onChange`, so `onChange` cannot be Ignore";
            self.add(Code::ContradictingFields, doc.span(&["onChange"]), message, "write Restart, Reload or a command");
        }
    }

    fn check_files_document(&mut self, raw: &RawFiles, tree: &DocumentTree) {
        self.check_files_and_commands();
        let doc = self.doc;
        if raw.nodes.is_some() && raw.resource.is_some() {
            self.add(
                Code::ContradictingFields,
                doc.key_span(&["nodes"]),
                "`nodes` cannot be combined with `resource`: the files of a resource go to all its eligible nodes",
                "keep one of `nodes` and `resource`",
            );
        }
        if matches!(&raw.nodes, Some(RawSelector::Nodes(nodes)) if nodes.rule.is_some() || nodes.match_labels.is_none())
        {
            self.add(
                Code::ContradictingFields,
                doc.key_span(&["nodes"]),
                "a Files document selects nodes only by name or by label, not by a `rule`",
                "write node names or `matchLabels`",
            );
        }
        let is_of_systemd_unit = raw.resource.as_ref().and_then(|name| tree.find(Kind::Resource, &name.0)).is_some_and(
            |resource| matches!(&resource.spec, Some(RawSpec::Resource(resource)) if resource.is_systemd_unit()),
        );
        let message = match raw.on_change {
            Some(RawOnChange::Word(Reaction::Restart)) => "only a Resource can have `onChange: Restart`",
            Some(RawOnChange::Word(Reaction::Reload)) if !is_of_systemd_unit => {
                "`onChange: Reload` needs a `resource` that is a systemd unit"
            }
            Some(_) | None => return,
        };
        let help = "write a command, or set `onChange` in the Resource that these files belong to";
        self.add(Code::ContradictingFields, doc.span(&["onChange"]), message, help);
    }

    fn check_files_and_commands(&mut self) {
        let doc = self.doc;
        for entry in doc.root.entries_at(&["spec", "files"]) {
            self.check_file(entry);
        }
        for path in COMMAND_FIELDS {
            self.check_command(path);
        }
    }

    fn check_command(&mut self, path: &[&str]) {
        let command = self.doc.root.get_path(&[&["spec"], path].concat());
        let Some(YamlNode { value: YamlValue::List(arguments), .. }) = command else { return };
        let program = arguments.first().and_then(YamlNode::as_str).unwrap_or_default();
        if program.is_empty() || program.contains(' ') {
            let message = format!("`{}` does not begin with a program", path.join("."));
            let help = "write the program and each argument as list items: `[nginx, -t]`";
            self.add(Code::WrongType, self.doc.span(path), message, help);
        }
    }

    fn check_file(&mut self, YamlEntry { key, key_span, value }: &YamlEntry) {
        if let Some(reason) = path_refusal_reason(&key.text) {
            self.add(Code::ForbiddenFilePath, *key_span, reason, "write an absolute path such as `/etc/app/app.conf`");
        }
        if let Some(mode_node) = value.get("mode")
            && mode_node.as_str().and_then(parse_mode).is_none()
        {
            self.add(
                Code::WrongType,
                mode_node.span,
                "this is not a valid file mode",
                "write three or four octal digits in quotes: \"0640\"",
            );
        }
        if value.get("directory").is_some_and(|flag| to_json(flag) == true) {
            for entry in value.entries().iter().filter(|entry| !DIRECTORY_FIELDS.contains(&entry.key.text.as_str())) {
                let message = format!("a directory cannot have `{}`", entry.key.text);
                self.add(Code::ContradictingFields, entry.key_span, message, "remove it");
            }
            return;
        }
        let template_node = match (value.get("template"), value.get("text")) {
            (None, None) => {
                return self.add(
                    Code::MissingField,
                    *key_span,
                    "this file has no content",
                    "add `template`, `text` or `directory: true`",
                );
            }
            (Some(_), Some(_)) => {
                return self.add(
                    Code::ContradictingFields,
                    *key_span,
                    "this file has both `template` and `text`",
                    "keep one of `template` and `text`",
                );
            }
            (None, Some(_)) => return,
            (Some(template_node), None) => template_node,
        };
        match template_source(self.sources, self.doc.file, value) {
            Some((path, _)) if is_manifest(path.as_bytes()) => {
                self.add(
                    Code::UnreadableTemplate,
                    template_node.span,
                    format!("`{path}` cannot be a template, because it is read as a manifest"),
                    "add `.j2` to its name",
                );
            }
            Some((path, _)) if file_index_of(self.sources, &path).is_some() => {}
            _ => {
                let message = format!("there is no template `{}`", template_node.as_str().unwrap_or_default());
                self.add(
                    Code::UnreadableTemplate,
                    template_node.span,
                    message,
                    "commit it as a regular file, and write its path relative to this manifest",
                );
            }
        }
    }
}

/// The reason why hafen refuses to write a file at this path. Returns `None` if the path is allowed.
fn path_refusal_reason(path: &str) -> Option<String> {
    if !path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_plain_file_name)) {
        return Some(format!("{path:?} is not a plain absolute file path"));
    }
    if std::path::Path::new(path)
        .ancestors()
        .any(|ancestor| HAFEN_INSTALLED_FILES.iter().any(|hafen_file| ancestor.ends_with(hafen_file)))
    {
        return Some(format!("{path} is reserved for hafen"));
    }
    let dir = WRITE_PROTECTED_DIRS.iter().find(|dir| std::path::Path::new(path).starts_with(dir))?;
    Some(format!("hafen does not write files below {dir}"))
}

fn is_plain_file_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && name.len() <= MAX_FILE_NAME_BYTES && !name.contains(char::is_control)
}
