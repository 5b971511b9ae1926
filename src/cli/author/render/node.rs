//! `hafen render --node`: the files that a node gets in a healthy cluster, or after other nodes were lost.

use crate::error::{CliError, Kind};
use crate::print::term;
use hafen_api::report::planned::file_changes::Preview;
use hafen_api::types::RenderedFileView;
use hafen_model::{NodeId, Spec};
use hafen_plan as plan;
use hafen_state::Membership;
use hafen_whatif as whatif;

/// `of`: only the files of this Resource or Files document.
pub fn of_node(spec: &Spec, node: &str, lost: &[String], of: Option<&str>) -> Result<Vec<RenderedFileView>, CliError> {
    let nodes = || spec.nodes.keys().map(NodeId::as_str).collect();
    lost.iter().map(String::as_str).chain([node]).try_for_each(|name| one_of("node", name, nodes()))?;
    of.map_or(Ok(()), |name| one_of("owner of files", name, spec.files.sets.keys().map(|id| id.name()).collect()))?;
    let mut state = whatif::healthy(spec);
    for name in lost {
        state.claims.retain(|key, _| key.node.as_str() != name);
        state.nodes.entry(name.as_str().into()).and_modify(|node| node.membership = Membership::Fenced);
    }
    let mut dream = plan::Dream::new(spec, &state);
    dream.finish();
    let (preview, mut views) = (Preview::new(&spec.files, dream.state.places()), Vec::new());
    for id in spec.files.sets.keys().filter(|id| of.is_none_or(|name| id.name() == name)) {
        let Some((role, files)) = preview.files(id, &node.into()) else { continue };
        let role = Some(role).filter(|_| spec.files.sets[id].promotable);
        for (path, file) in files.map_err(|fault| CliError::new(Kind::CouldNotTell, fault.to_string()))? {
            views.push(RenderedFileView { path, of: id.to_string(), role, access: file.access(), text: file.text });
        }
    }
    Ok(views)
}

fn one_of(what: &str, name: &str, known: Vec<&str>) -> Result<(), CliError> {
    if known.contains(&name) {
        return Ok(());
    }
    Err(CliError::usage(format!("there is no {what} `{name}`")).hint(format!("there are: {}", known.join(", "))))
}

pub fn text(files: &[RenderedFileView]) -> String {
    let one = |file: &RenderedFileView| {
        let role = file.role.map(|role| format!("  as {role}")).unwrap_or_default();
        let head = term::strong(&format!("# {}  {}  {}{role}", file.path, file.access, file.of));
        format!("{head}\n{}\n", file.text.strip_suffix('\n').unwrap_or(&file.text))
    };
    files.iter().map(one).collect::<Vec<_>>().join("\n")
}
