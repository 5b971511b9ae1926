//! `hafen secret list`: the secrets in a repository, and the others that its manifests name.

use super::rekey::read_secrets;
use crate::error::{CliError, Exit};
use crate::input::manifest_dir;
use crate::print::term;
use crate::{OutputFormat, OutputFormatArgs};
use hafen_api::types::{SecretView, SecretsView};
use hafen_manifest::stored_secret;
use hafen_model::AgentCatalogue;
use hafen_state::keys::{SecretUse, secret_uses};
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// The directory of the manifests
    #[arg(long, default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub(super) fn run(args: &ListArgs) -> Result<Exit, CliError> {
    let dir = manifest_dir::enclosing_manifest_dir(&args.dir).unwrap_or_else(|| args.dir.clone());
    let view = secrets_view(&dir)?;
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text if view.secrets.is_empty() => {
            term::print_stderr("there are no secrets; `hafen secret set NAME` adds one");
        }
        OutputFormat::Text => term::print(&format_text(&view))?,
    }
    Ok(Exit::Ok)
}

fn secrets_view(dir: &Path) -> Result<SecretsView, CliError> {
    let files = manifest_dir::read_tree(dir).map_err(CliError::result_unknown)?;
    let uses = hafen_manifest::load(&files, &AgentCatalogue::default()).spec.map(|spec| secret_uses(&spec));
    if uses.is_none() {
        term::print_warning("the manifests have errors, so the uses of secrets are unknown; run `hafen validate`");
    }
    let mut view = SecretsView::default();
    for secret in read_secrets(dir)? {
        view.secrets.push(SecretView {
            location: stored_secret::path(&secret.name),
            name: Some(secret.name),
            last_modified: Some(secret.document.last_modified),
            used_by: uses.as_ref().map(|_| Vec::new()),
        });
    }
    for SecretUse { name, location } in uses.unwrap_or_default() {
        match view.secrets.iter_mut().find(|secret| secret.location == location) {
            Some(secret) => secret.used_by.get_or_insert_default().push(name),
            None => {
                view.secrets.push(SecretView { name: None, location, last_modified: None, used_by: Some(vec![name]) })
            }
        }
    }
    Ok(view)
}

fn format_text(view: &SecretsView) -> String {
    let mut rows = vec![["SECRET", "CHANGED", "USED AS"].map(term::dim).to_vec()];
    for secret in &view.secrets {
        let uses = match secret.used_by.as_deref() {
            None => "unknown".to_owned(),
            Some([]) => term::style_warning("not used"),
            Some(uses) => uses.join(", "),
        };
        let name = secret.name.as_ref().unwrap_or(&secret.location);
        rows.push(vec![name.clone(), secret.last_modified.clone().unwrap_or_default(), uses]);
    }
    term::format_table(&rows)
}
