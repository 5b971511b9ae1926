//! `hafen render --node`: the files that a node gets in a healthy cluster, or after other nodes were lost.

use crate::error::CliError;
use crate::print::term;
use hafen_api::report::planned::file_changes::FilePreview;
use hafen_api::types::RenderedFileView;
use hafen_model::{NodeId, Spec};
use hafen_plan as plan;
use hafen_whatif as whatif;

/// Renders the files of a node. If `owner` is the name of a Resource or Files document, renders only the files of that
/// document.
pub fn render_node_files(
    spec: &Spec,
    node: &str,
    lost_nodes: &[String],
    owner: Option<&str>,
) -> Result<Vec<RenderedFileView>, CliError> {
    let node_names: Vec<&str> = spec.nodes.keys().map(NodeId::as_str).collect();
    for name in lost_nodes {
        ensure_name_is_known("node", name, &node_names)?;
    }
    ensure_name_is_known("node", node, &node_names)?;
    if let Some(name) = owner {
        let owner_names: Vec<&str> = spec.files.sets.keys().map(|id| id.name()).collect();
        ensure_name_is_known("document with config files named", name, &owner_names)?;
    }
    let mut state = whatif::healthy_state(spec);
    for name in lost_nodes {
        state.suppose().prove_off(&name.as_str().into());
    }
    let mut dry_run = plan::DryRun::new(spec, &state);
    dry_run.finish();
    let preview = FilePreview::new(&spec.files, dry_run.state.resource_placements());
    let mut views = Vec::new();
    for id in spec.files.sets.keys().filter(|id| owner.is_none_or(|name| id.name() == name)) {
        let Some((role, files)) = preview.render(id, &node.into()) else { continue };
        let role = spec.files.sets[id].promotable.then_some(role);
        for (path, file) in files.map_err(CliError::result_unknown)? {
            views.push(RenderedFileView {
                path,
                of: id.to_string(),
                role,
                access: file.owner_and_mode(),
                text: file.text,
            });
        }
    }
    Ok(views)
}

fn ensure_name_is_known(noun: &str, name: &str, known_names: &[&str]) -> Result<(), CliError> {
    if known_names.contains(&name) {
        return Ok(());
    }
    Err(CliError::usage(format!("there is no {noun} `{name}`"))
        .hint(format!("known names: {}", known_names.join(", "))))
}

/// The files as text for people, each below a header line.
pub fn format_text(files: &[RenderedFileView]) -> String {
    files.iter().map(format_file).collect::<Vec<_>>().join("\n")
}

fn format_file(file: &RenderedFileView) -> String {
    let role = file.role.map(|role| format!("  as {role}")).unwrap_or_default();
    let header = term::bold(&format!("# {}  {}  {}{role}", file.path, file.access, file.of));
    format!("{header}\n{}\n", file.text.strip_suffix('\n').unwrap_or(&file.text))
}
