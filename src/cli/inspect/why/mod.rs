//! `hafen why`: explains where a resource runs, or what led to an event.
//!
//! For a resource, the command prints every contribution to its placement scores. The cluster is the running one, or is
//! read from a State document or a CIB. Given the index of an event instead, the command prints the causes of that
//! event. If the daemon is asked, each manifest line is shown with the commit that last changed it. Exit codes: 0 as
//! desired (or the event is known); 1 not as desired; 2 a file cannot be read; 105 no such resource or event.

mod text;

use crate::error::{CliError, Exit};
use crate::input::offline::{LineNumbers, OfflineArgs};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::endpoints;
use hafen_api::report::verdicts;
use hafen_api::types::{EventWhyView, FileWhyView, WhyView};
use hafen_model::{NodeId, ResourceId, Spec};
use hafen_plan as plan;
use hafen_state::State;
use std::path::PathBuf;
use text::{format_event_causes, format_file_sets, format_text};

/// Explain why a resource runs where it does, or what led to an event
///
/// Each reason that comes from a manifest is shown with its line, and with the commit that last changed that line.
/// Exits 0 if all instances of the resource are in their desired state, 1 if not.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen why db
  hafen why db --not n2
  hafen why /etc/ldap/slapd.conf
  hafen why --event 1342
  hafen why db --cib /var/lib/pacemaker/cib/cib.xml
  hafen why db manifests/ --state state.json")]
pub struct WhyArgs {
    /// The resource, group or clone, or the absolute path of a rendered file
    #[arg(required_unless_present = "event")]
    resource: Option<String>,
    /// With `--state`: a directory of manifests, or one file
    #[arg(default_value = ".")]
    path: PathBuf,
    #[command(flatten)]
    offline: OfflineArgs,
    /// Explain why the resource is not running on this node
    #[arg(long, value_name = "NODE")]
    not: Option<String>,
    /// Explain what led to the event with this index; `hafen events` shows the index
    #[arg(long, value_name = "INDEX", conflicts_with_all = ["resource", "not", "state", "cib"])]
    event: Option<u64>,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &WhyArgs, context: &CliContext) -> Result<Exit, CliError> {
    if let Some(index) = args.event {
        return explain_event(args, index, context).await;
    }
    // clap requires a resource if there is no `--event`.
    let resource = args.resource.as_deref().unwrap_or_default();
    let view: WhyView = match args.offline.read(&args.path, LineNumbers::Needed)? {
        Some((spec, state)) => explain_without_daemon(args, resource, &spec, &state)?,
        None if resource.starts_with('/') => return explain_file(args, resource, context).await,
        None => {
            let query: Vec<_> = args.not.iter().map(|node| ("not", node.clone())).collect();
            context.client()?.call(endpoints::WHY.argument(resource).query(&query)).await?
        }
    };
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_text(&view))?,
    }
    Ok(if view.as_desired() { Exit::Ok } else { Exit::NegativeResult })
}

async fn explain_event(args: &WhyArgs, index: u64, context: &CliContext) -> Result<Exit, CliError> {
    let view: EventWhyView = context.client()?.call(endpoints::WHY_EVENT.argument(&index.to_string())).await?;
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_event_causes(&view))?,
    }
    Ok(Exit::Ok)
}

async fn explain_file(args: &WhyArgs, path: &str, context: &CliContext) -> Result<Exit, CliError> {
    let view: FileWhyView = context.client()?.call(endpoints::WHY_FILE.argument(path)).await?;
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_file_sets(&view))?,
    }
    Ok(if view.as_desired { Exit::Ok } else { Exit::NegativeResult })
}

/// Explains the placement of a resource locally, without a daemon.
fn explain_without_daemon(args: &WhyArgs, resource: &str, spec: &Spec, state: &State) -> Result<WhyView, CliError> {
    let excluded_node = args.not.as_deref().map(NodeId::new);
    let graph = plan::order(spec, state);
    Ok(verdicts::why_view(spec, state, &graph, &ResourceId::new(resource), excluded_node.as_ref(), &|| true)?)
}
