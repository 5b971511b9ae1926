//! The form of an action: its plan first, then the reason, the duration and the equivalent command.

use super::layout::Page;
use super::widgets::{
    MAX_LIST_ITEMS_SHOWN, editor_url, error_box, link, plan_details, plan_summary, render_backticks_as_code,
};
use crate::previous_page::PreviousPage;
use hafen_api::report::overview::commit_steps::rollback_label;
use hafen_api::report::overview::fence_test_steps::{fence_test_command, fence_test_label};
use hafen_api::report::remedies::operation_that_ends_override;
use hafen_api::report::text::button_label_and_cli_command;
use hafen_api::transport::cache::CachedStatus;
use hafen_api::types::{MapNode, MapRow, MapView, Mark, Operation, PlanView, StepAction, StepView};
use hafen_api::{ApiError, ErrorCode};
use maud::html;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const OVERRIDE_DURATION_CHOICES: [(&str, &str); 5] =
    [("15m", "15 minutes"), ("2h", "2 hours"), ("8h", "8 hours"), ("1d", "1 day"), ("7d", "1 week")];

/// An action that an operator can take in the console. It is encoded in the query of a link, and in the fields of the
/// form.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ConsoleAction {
    Operate(Operation),
    Fence {
        /// The name of the node to fence.
        #[serde(rename = "fence")]
        node: String,
    },
    TestFencing {
        /// The name of the drained node to switch off and on.
        #[serde(rename = "test-fencing")]
        node: String,
        /// The number of the fencing level, from 1. It is text, because an untagged enum reads no numbers from a form.
        level: String,
    },
    Restart {
        #[serde(rename = "restart")]
        resource: String,
    },
    /// Makes a commit the target again after a rollback.
    Retry {
        /// The hash of the commit that was rolled back.
        #[serde(rename = "retry")]
        revision: String,
    },
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct ActionOptions {
    pub reason: String,
    /// How long the override lasts, such as `2h`. Empty for no limit.
    #[serde(rename = "until")]
    pub override_duration: String,
    pub force: bool,
    /// For the end of a drain: whether the services that left the node move back.
    #[serde(rename = "return")]
    pub returns_services: bool,
    /// The page to show after the action.
    #[serde(rename = "back")]
    pub previous_page: PreviousPage,
    /// The id of the preview that the operator has seen.
    #[serde(rename = "seen")]
    pub seen_preview_id: String,
}

/// Why the form of an action is shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReasonToShowForm {
    Requested,
    /// The operator has submitted the form, but its plan is no longer the current one.
    PlanChanged,
}

/// The predicted effects of an action.
pub struct ActionPreview {
    pub plan: PlanView,
    pub warnings: Vec<String>,
    /// Commands that follow the action's own command on an equivalent command line.
    pub further_commands: Vec<String>,
    /// A digest of the effects, which shows whether they have changed since the operator saw them.
    pub id: String,
}

impl ConsoleAction {
    pub fn link(&self) -> String {
        link("/act", self)
    }

    /// The URL of the form that would undo this action, if there is one. Call this before carrying out the action,
    /// because it reads where the resources run now.
    pub fn undo_link(&self, cached_status: &CachedStatus, options: &ActionOptions) -> Option<String> {
        let link = self.undo(cached_status, options)?.link();
        Some(if matches!(self, Self::Operate(Operation::Drain { .. })) { link + "&return=true" } else { link })
    }

    fn undo(&self, cached_status: &CachedStatus, options: &ActionOptions) -> Option<Self> {
        let operation = match self.clone() {
            Self::Operate(operation) => operation,
            Self::Retry { .. } => return Some(Self::Operate(Operation::Rollback)),
            Self::Fence { .. } | Self::TestFencing { .. } | Self::Restart { .. } => return None,
        };
        Some(Self::Operate(match operation {
            Operation::Drain { node } => Operation::Undrain { node },
            Operation::Undrain { node } => Operation::Drain { node },
            Operation::Move { resource, .. } => {
                match find_resource_row(&cached_status.overview.map, &resource).and_then(current_node) {
                    Some(from) => Operation::Move { to: from.clone(), resource },
                    None if options.override_duration.is_empty() => return None,
                    None => Operation::Unmove { resource },
                }
            }
            Operation::Ban { resource, .. } => Operation::Unmove { resource },
            Operation::Stop { resource } | Operation::PowerOffGuest { resource } => Operation::Start { resource },
            Operation::Start { resource } if has_stop_override(cached_status, &resource) => {
                Operation::Stop { resource }
            }
            Operation::Maintenance { node, resource } => Operation::EndMaintenance { node, resource },
            Operation::EndMaintenance { node, resource } => Operation::Maintenance { node, resource },
            Operation::Suspend => Operation::Resume,
            Operation::Resume => Operation::Suspend,
            Operation::Rollback => {
                return cached_status.state.git_tip().map(|tip| Self::Retry { revision: tip.to_string() });
            }
            Operation::Start { .. }
            | Operation::Unmove { .. }
            | Operation::Cleanup { .. }
            | Operation::Confirm { .. }
            | Operation::ConfirmOff { .. }
            | Operation::DestroyDisk { .. }
            | Operation::AcceptDisk { .. }
            | Operation::FormatDisk { .. }
            | Operation::SwitchDisk { .. }
            | Operation::AdoptDisk { .. }
            | Operation::RebootGuest { .. }
            | Operation::BackUpGuest { .. }
            | Operation::CheckHosts
            | Operation::RunJob { .. }
            | Operation::Promote { .. }
            | Operation::Rejoin { .. }
            | Operation::Restart { .. }
            | Operation::RollingRestart { .. }
            | Operation::Acknowledge { .. } => return None,
        }))
    }
}

/// The URL of the form that carries out a suggested step.
pub fn step_url(step: &StepView) -> Option<String> {
    match step.action.clone() {
        Some(StepAction::Revert) => Some(super::edit::REVERT_PATH.to_owned()),
        Some(StepAction::TestFencing { node, level }) => {
            Some(ConsoleAction::TestFencing { node, level: level.to_string() }.link())
        }
        Some(StepAction::Other) | None => match step.operation.clone() {
            Some(operation) => Some(ConsoleAction::Operate(operation).link()),
            None => step.at.as_deref().map(editor_url),
        },
    }
}

/// Whether there is a `Stop` override for exactly this name. A stop of an enclosing group or clone does not count.
pub fn has_stop_override(cached_status: &CachedStatus, name: &str) -> bool {
    cached_status
        .state
        .overrides
        .values()
        .filter_map(operation_that_ends_override)
        .any(|operation| operation == Operation::Start { resource: name.to_owned() })
}

fn find_resource_row<'a>(map: &'a MapView, name: &str) -> Option<&'a MapRow> {
    map.rows.iter().find(|row| row.name == name || row.moves_with == name)
}

/// The node of the promoted instance, or else of the first one that runs.
fn current_node(row: &MapRow) -> Option<&String> {
    first_node_with_status(row, Mark::Promoted).or_else(|| first_node_with_status(row, Mark::Runs))
}

fn first_node_with_status(row: &MapRow, wanted_status: Mark) -> Option<&String> {
    row.marks.iter().find(|(_, mark)| **mark == wanted_status).map(|(node, _)| node)
}

/// Whether `node` is available, and is an eligible node for the service in `row`.
pub fn can_run_on(row: &MapRow, node: &MapNode) -> bool {
    let is_available = !node.lost && !node.drained && !node.maintenance;
    is_available && row.homes.as_ref().is_none_or(|eligible_nodes| eligible_nodes.contains(&node.name))
}

fn move_destinations<'a>(map: &'a MapView, row: &'a MapRow) -> impl Iterator<Item = &'a String> {
    let nodes = map.nodes.iter().filter(|node| can_run_on(row, node)).map(|node| &node.name);
    nodes.filter(|name| Some(*name) != current_node(row))
}

/// The URL of the form that moves a resource. None if there is no other node to move it to.
pub fn move_form_url(map: &MapView, row: &MapRow) -> Option<String> {
    let destination = move_destinations(map, row).next()?.clone();
    Some(ConsoleAction::Operate(Operation::Move { resource: row.moves_with.clone(), to: destination }).link())
}

pub fn action_page(
    cached_status: &CachedStatus,
    action: &ConsoleAction,
    options: &ActionOptions,
    preview: &Result<ActionPreview, ApiError>,
    reason: ReasonToShowForm,
) -> Page {
    use Operation::{Ban, ConfirmOff, Drain, Maintenance, Move, Rollback, Stop, Suspend, Undrain};
    let (label, command) = match action {
        ConsoleAction::Operate(Rollback) => {
            (rollback_label(cached_status.undoable_commits.as_ref()), button_label_and_cli_command(&Rollback).1)
        }
        ConsoleAction::TestFencing { node, level } => {
            (fence_test_label(node), fence_test_command(node, level.parse().unwrap_or(1)))
        }
        ConsoleAction::Operate(operation) => button_label_and_cli_command(operation),
        ConsoleAction::Restart { resource } => (format!("Restart {resource}"), format!("hafen restart {resource}")),
        ConsoleAction::Fence { node } => (format!("Fence {node}"), format!("hafen fence {node}")),
        ConsoleAction::Retry { revision } => (
            format!("Deploy revision {revision:.8} again"),
            "git commit --allow-empty -m again && git push -o allow-held".into(),
        ),
    };
    let supports_force =
        matches!(action, ConsoleAction::Operate(Drain { .. } | Move { .. } | Ban { .. } | Stop { .. }));
    let is_unsafe = options.force || preview.as_ref().is_err_and(|error| error.code == ErrorCode::Unsafe);
    let hidden_fields: Vec<(String, String)> = serde_urlencoded::from_str(&link("", action)[1..]).unwrap_or_default();
    let map = &cached_status.overview.map;
    let content = html! {
        form #act .plan.act method="post" action="/act" {
            h1 #act-is { (label) }
            div aria-live="polite" {
                @match preview {
                    Ok(current_preview) => {
                        @if reason == ReasonToShowForm::PlanChanged {
                            p.refused { "Nothing was applied, because the plan has changed. Review the new plan." }
                        }
                        @if let ConsoleAction::Restart { .. } = action {
                            p.sum { "These services stop, and are down until they have started again" }
                            (plan_details(&current_preview.plan))
                        } @else {
                            (plan_summary(&current_preview.plan))
                        }
                        @for warning in current_preview.warnings.iter().take(MAX_LIST_ITEMS_SHOWN) {
                            p.hint { (render_backticks_as_code(warning)) }
                        }
                        input type="hidden" name="seen" value=(current_preview.id);
                    }
                    Err(error) => (error_box(error)),
                }
                @if let ConsoleAction::Operate(ConfirmOff { node, .. }) = action {
                    p.refused {
                        "If " (node) " is still running, its services will run on two nodes at once. "
                        "This can destroy data."
                    }
                }
            }
            @for (name, value) in hidden_fields.iter().filter(|(name, _)| name != "to") {
                input type="hidden" name=(name) value=(value);
            }
            input type="hidden" name="back" value=(options.previous_page.url());
            @if let ConsoleAction::Operate(Undrain { node }) = action {
                label {
                    input type="checkbox" name="return" value="true" checked[options.returns_services];
                    "Move the services back to " (node)
                }
            }
            @if let ConsoleAction::Operate(Move { resource, to }) = action {
                @let destinations = find_resource_row(map, resource).into_iter().flat_map(|row| move_destinations(map, row));
                @let nodes: BTreeSet<_> = destinations.chain([to]).collect();
                label { "To node " select name="to" { @for node in nodes { option selected[node == to] { (node) } } } }
            }
            label {
                "Reason "
                input name="reason" value=(options.reason) required maxlength="200"
                    placeholder="Tell other operators why";
            }
            @if supports_force || matches!(action, ConsoleAction::Operate(Maintenance { .. } | Suspend)) {
                label {
                    "Duration "
                    select name="until" {
                        option value="" {
                            @if let ConsoleAction::Operate(Move { .. }) = action {
                                "until a failure or a constraint moves the service"
                            } @else {
                                "until an operator ends it"
                            }
                        }
                        @for (value, duration_label) in OVERRIDE_DURATION_CHOICES {
                            option value=(value) selected[options.override_duration == value] {
                                "for " (duration_label)
                            }
                        }
                    }
                }
            }
            label hidden[!(supports_force && is_unsafe)] {
                input type="checkbox" name="force" value="true" checked[options.force]; "Do it anyway"
            }
            p {
                @if let Ok(preview) = preview {
                    code.cmd {
                        (command)
                        @if !options.override_duration.is_empty() { " --until " (options.override_duration) }
                        @if options.force { " --force" }
                        @for further_command in &preview.further_commands { " && " (further_command) }
                    }
                }
            }
            .row {
                button.b.main disabled[preview.is_err()] { (label) }
                button.b.without-script formmethod="get" formnovalidate { "Update the plan" }
                a.b.leave href=(options.previous_page.url()) { "Cancel" }
                @if action.undo(cached_status, options).is_none() { small { "This cannot be undone." } }
            }
        }
    };
    Page::new(&label, "/", content)
}
