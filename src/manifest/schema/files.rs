//! The manifest fields for configuration files that hafen renders, before defaults are applied.

use super::raw::{AnyParam, RawName, RawSecret, RawSelector, RawString, documents};
use hafen_model::{CommandLine, Delimiters, OnChange, OnDrift};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

documents! {
    /// Configuration files that are written to selected nodes, or added to the files of a resource.
    struct RawFiles {
        /// The nodes that get the files: names or `matchLabels`; default all, witnesses too.
        nodes: Option<RawSelector>,
        /// An alternative to `nodes`: the files are added to this resource's config files, and share its `check` and
        /// `onChange`.
        resource: Option<RawName>,
        /// Values of any type that the templates can use.
        #[schemars(with = "Option<BTreeMap<String, AnyParam>>")]
        params: Option<BTreeMap<String, RawString>>,
        /// Secrets for the templates.
        secrets: Option<BTreeMap<String, RawSecret>>,
        /// The files, by absolute path.
        files: BTreeMap<String, RawFile>,
        /// A command that validates new files before they are installed, and must succeed within 10s. Only this command
        /// sees the new files at their final paths.
        check: Option<Vec<RawString>>,
        /// A command that runs after the files have changed, or Ignore. With `resource`, it is used for these files
        /// instead of the resource's `onChange`, runs only where the resource runs, and may be Reload for a unit.
        on_change: Option<RawOnChange>,
    }

    /// One configuration file: its template, owner and permissions.
    struct RawFile {
        /// A Jinja2 template, by its path relative to this manifest. Its name must not end in `.yaml`: use `.yaml.j2`.
        template: Option<String>,
        /// The template's text, written inline as an alternative to `template`.
        text: Option<String>,
        /// The user that owns the file, as a name or a UID; default root.
        owner: Option<RawString>,
        /// The group of the file, as a name or a GID; default root.
        group: Option<RawString>,
        /// The file's permissions, in octal and in quotes; default "0644", or "0600" if the template reads a secret.
        mode: Option<RawString>,
        /// How the template marks its expressions; default Braces.
        delimiters: Option<Delimiters>,
        /// Whether hafen may replace an existing file, which it restores when this entry is removed; default false.
        adopt: Option<bool>,
        /// What happens when the file is changed on a node; default Report.
        on_drift: Option<OnDrift>,
        /// Creates a directory instead of a file, and keeps its `owner`, `group` and `mode` if they are set; a new one
        /// has "0755". hafen never removes it.
        directory: Option<bool>,
    }
}

#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum RawOnChange {
    // A keyword such as `Restart`, as opposed to a command.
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
