//! The fields about rendered files, as written.

use super::raw::{RawName, RawSecret, RawSelector, RawString, documents};
use hafen_model::{CommandLine, Delimiters, OnChange};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

documents! {
    /// Files that are written to nodes, or that are added to those of a resource.
    struct RawFiles {
        /// The nodes that get the files: names or `matchLabels`; default all, witnesses too.
        nodes: Option<RawSelector>,
        /// Replaces `nodes`: the files join those of this resource, with its check and its `onChange`.
        resource: Option<RawName>,
        /// Texts for the templates.
        params: Option<BTreeMap<String, RawString>>,
        /// Secrets for the templates.
        secrets: Option<BTreeMap<String, RawSecret>>,
        /// The files, by absolute path.
        files: BTreeMap<String, RawFile>,
        /// A command that must succeed within 10s, with the new files in place for it alone.
        check: Option<Vec<RawString>>,
        /// A command that runs after the files have changed, or Ignore. With `resource`, it replaces that one's
        /// `onChange` for these files.
        on_change: Option<RawOnChange>,
    }

    /// One file.
    struct RawFile {
        /// A Jinja2 template, by its path relative to this manifest. Its name must not end in `.yaml`: use `.yaml.j2`.
        template: Option<String>,
        /// Replaces `template`: the template itself.
        text: Option<String>,
        /// A name or a number; default root.
        owner: Option<RawString>,
        /// A name or a number; default root.
        group: Option<RawString>,
        /// Octal, in quotes; default "0644", or "0600" if the template reads a secret.
        mode: Option<RawString>,
        /// How the template marks its expressions; default Braces.
        delimiters: Option<Delimiters>,
        /// True: an existing file may be replaced, and is restored when this entry is removed. Default false.
        adopt: Option<bool>,
    }
}

#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum RawOnChange {
    Word(Reaction),
    Command(Vec<RawString>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
pub enum Reaction {
    Restart,
    Reload,
    Ignore,
}

impl From<&RawOnChange> for OnChange {
    fn from(raw: &RawOnChange) -> Self {
        match raw {
            RawOnChange::Word(Reaction::Restart) => Self::Restart,
            RawOnChange::Word(Reaction::Reload) => Self::Reload,
            RawOnChange::Word(Reaction::Ignore) => Self::Ignore,
            RawOnChange::Command(arguments) => Self::Command(command_line(arguments)),
        }
    }
}

pub fn command_line(arguments: &[RawString]) -> CommandLine {
    arguments.iter().map(|argument| argument.0.clone()).collect()
}
