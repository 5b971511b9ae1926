//! Turns the present config files of a unit into templates that give the same bytes.

use super::{text_file, yaml_text};
use crate::error::CliError;
use crate::input::manifest_dir::read_error;
use crate::print::term;
use hafen_manifest::SourceFile;
use nix::unistd::{Gid, Group, Uid, User};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

const DEFAULT_MODE: u32 = 0o644;
const READ_BY_OTHERS: u32 = 0o004;

/// The value of `--file`.
#[derive(Debug, Clone)]
pub(super) struct FileArgument {
    path_on_nodes: String,
    /// A copy of the file on this machine. Without one, the file is read at its own path.
    copy: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
#[error("the path on the nodes must be absolute, such as /etc/app.conf")]
pub(super) struct RelativePath;

impl std::str::FromStr for FileArgument {
    type Err = RelativePath;

    fn from_str(text: &str) -> Result<Self, RelativePath> {
        if !text.starts_with('/') {
            return Err(RelativePath);
        }
        Ok(match text.split_once('=') {
            Some((path, copy)) => Self { path_on_nodes: path.to_owned(), copy: Some(copy.into()) },
            None => Self { path_on_nodes: text.to_owned(), copy: None },
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct AdoptedFiles {
    /// The field `files`, to be appended to the spec of a Resource.
    pub field: String,
    pub templates: Vec<SourceFile>,
}

pub(super) fn adopt(service_name: &str, files: &[FileArgument]) -> Result<AdoptedFiles, CliError> {
    let mut adopted = AdoptedFiles::default();
    if !files.is_empty() {
        adopted.field += "  files:\n";
    }
    for file in files {
        let source = file.copy.clone().unwrap_or_else(|| file.path_on_nodes.clone().into());
        let unreadable_error = |error| {
            CliError::result_unknown(read_error(&source, error))
                .hint(format!("if the file is on a node, copy it here, and use `--file {}=COPY`", file.path_on_nodes))
        };
        let Ok(text) = String::from_utf8(std::fs::read(&source).map_err(unreadable_error)?) else {
            return Err(CliError::result_unknown(format!("`{}` is not UTF-8 text", source.display()))
                .hint("convert a copy, for example with `iconv -f latin1 -t utf-8`, and use `--file PATH=COPY`"));
        };
        let metadata = std::fs::metadata(&source).map_err(unreadable_error)?;
        if metadata.mode() & READ_BY_OTHERS == 0 {
            let source = source.display();
            term::print_warning(&format!(
                "{source} is private; move any password in it to `secrets` before you commit"
            ));
        }
        // The template repeats the whole path, because two files may have the same name.
        let template = format!("files{}.j2", file.path_on_nodes);
        let mut fields = format!("template: {}, adopt: true", yaml_text(&template));
        if file.copy.is_none() {
            fields += &owner_fields(&metadata);
        }
        if metadata.mode() & 0o777 != DEFAULT_MODE {
            fields += &format!(", mode: \"{:04o}\"", metadata.mode() & 0o777);
        }
        adopted.field += &format!("    {}: {{ {fields} }}\n", yaml_text(&file.path_on_nodes));
        adopted.templates.push(text_file(format!("{service_name}/{template}"), literal_template(&text)));
    }
    Ok(adopted)
}

fn owner_fields(metadata: &Metadata) -> String {
    let mut fields = String::new();
    if metadata.uid() != 0
        && let Ok(Some(user)) = User::from_uid(Uid::from_raw(metadata.uid()))
    {
        fields += &format!(", owner: {}", yaml_text(&user.name));
    }
    if metadata.gid() != 0
        && let Ok(Some(group)) = Group::from_gid(Gid::from_raw(metadata.gid()))
    {
        fields += &format!(", group: {}", yaml_text(&group.name));
    }
    fields
}

/// A template that gives this text. Everything that Jinja2 would read as a tag, or would drop, becomes an expression.
pub(super) fn literal_template(text: &str) -> String {
    let mut template = String::new();
    if text.starts_with("#jinja2:") || text.starts_with('\u{feff}') {
        template += "{{ '' }}";
    }
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match (character, characters.peek()) {
            ('{', Some('{' | '%' | '#' | '\r')) => template += "{{ '{' }}",
            ('\r', _) => template += r"{{ '\r' }}",
            _ => template.push(character),
        }
    }
    template
}
