//! Shows the plan of an action, and carries the action out only if its plan has not changed since.

use crate::pages::actions::{ActionOptions, ActionPreview, ConsoleAction, ReasonToShowForm, action_page};
use crate::pages::layout::FlashMessage;
use crate::restart::Restart;
use crate::{ConsoleState, CurrentSession, PageResult, WebConsole, caller_of, parse_form};
use axum::Extension;
use axum::extract::{RawQuery, State};
use axum::http::HeaderMap;
use hafen_api as api;
use hafen_api::operate::drain_return::{PreparedReturn, prepare_return};
use hafen_api::operate::fencing;
use hafen_api::operate::restart_steps::RestartSteps;
use hafen_api::operate::rolling_restart::needs_rolling_restart;
use hafen_api::report::planned::approval::approval_id;
use hafen_api::report::text::{button_label_and_cli_command, join_names_with_verb};
use hafen_api::transport::backend::PushCheckWaiver;
use hafen_api::types::{FenceKind, FenceRequest, OperateRequest, Operation, PushAnswer, PushRequest, SessionView};
use hafen_api::{ApiError, ErrorCode};
use hafen_model::duration;
use hafen_state::port::ProposeError;

/// Shows the form of an action with its plan.
pub async fn show_preview(
    State(console): ConsoleState,
    Extension(session): CurrentSession,
    RawQuery(form): RawQuery,
    headers: HeaderMap,
) -> PageResult {
    let mut request = ActionRequest::new(&console, &session, &form.unwrap_or_default())?;
    request.options.previous_page = request.options.previous_page.or_referrer(&headers);
    request.show_form(request.preview_plan().await, ReasonToShowForm::Requested).await
}

/// Carries out an action, or shows its form again if the plan has changed.
pub async fn execute(State(console): ConsoleState, Extension(session): CurrentSession, form: String) -> PageResult {
    let request = ActionRequest::new(&console, &session, &form)?;
    let preview = request.preview_plan().await;
    if !preview.as_ref().is_ok_and(|preview| preview.id == request.options.seen_preview_id) {
        return request.show_form(preview, ReasonToShowForm::PlanChanged).await;
    }
    let cached_status = console.current_status().await?;
    let undo_link = request.action.undo_link(&cached_status, &request.options);
    match request.commit().await {
        Ok(text) => console.redirect_with_flash_message(
            &session,
            FlashMessage { text, undo_link },
            &request.options.previous_page,
        ),
        Err(error) => request.show_form(Err(error), ReasonToShowForm::Requested).await,
    }
}

/// An operator's action in the web console, parsed from the form of one HTTP request.
struct ActionRequest<'a> {
    console: &'a WebConsole,
    session: &'a SessionView,
    action: ConsoleAction,
    options: ActionOptions,
    /// For fencing, or for confirming that a node is off: the node's current boot id. The previewed plan is valid only
    /// for this boot.
    boot: Option<String>,
}

impl<'a> ActionRequest<'a> {
    fn new(console: &'a WebConsole, session: &'a SessionView, form: &str) -> Result<Self, ApiError> {
        let state = console.backend.state();
        let action = match parse_form(form)? {
            ConsoleAction::Restart { resource } if needs_rolling_restart(&state, &resource.as_str().into()) => {
                ConsoleAction::Operate(Operation::RollingRestart { resource })
            }
            action => action,
        };
        let boot = match &action {
            ConsoleAction::Fence { node }
            | ConsoleAction::TestFencing { node, .. }
            | ConsoleAction::Operate(Operation::ConfirmOff { node, .. }) => {
                state.nodes.get(node.as_str()).map(|node| node.incarnation.boot.to_string())
            }
            ConsoleAction::Operate(_) | ConsoleAction::Retry { .. } | ConsoleAction::Restart { .. } => None,
        };
        Ok(Self { console, session, action, options: parse_form(form)?, boot })
    }

    async fn show_form(&self, preview: Result<ActionPreview, ApiError>, reason: ReasonToShowForm) -> PageResult {
        let page = action_page(&*self.console.current_status().await?, &self.action, &self.options, &preview, reason);
        self.console.respond_with_page(self.session, &page).await
    }

    /// Predicts the action without committing anything.
    async fn preview_plan(&self) -> Result<ActionPreview, ApiError> {
        let backend = &*self.console.backend;
        let caller = caller_of(self.session);
        if backend.leadership().leader.is_none() {
            return Err(ProposeError::NoLeader.into());
        }
        let mut warnings = Vec::new();
        let mut further_commands = Vec::new();
        let plan = match &self.action {
            ConsoleAction::Operate(Operation::Undrain { node }) if self.options.returns_services => {
                let PreparedReturn { commands, moved, staying_away } = self.prepare_return(node)?;
                warnings.extend(join_names_with_verb(staying_away, "does not move back.", "do not move back."));
                for resource in moved {
                    further_commands
                        .push(button_label_and_cli_command(&Operation::Move { resource, to: node.clone() }).1);
                }
                backend.operator()?.predict(commands).await?
            }
            ConsoleAction::Operate(operation) => {
                let request = OperateRequest {
                    reason: operation.reason_for_preview(),
                    dry_run: true,
                    ..self.operate_request(operation)?
                };
                let view = api::execute_operation(backend, request, &caller).await?;
                warnings = [view.stops, view.warnings].concat();
                warnings.extend(self.warnings_not_shown_in_plan(operation, view.summary).await?);
                view.plan.unwrap_or_default()
            }
            ConsoleAction::Fence { node } | ConsoleAction::TestFencing { node, .. } => {
                let prepared_request = fencing::prepare(&backend.state(), &self.fence_request(node)?, &caller.name)?;
                backend.operator()?.predict(prepared_request.commands).await?
            }
            ConsoleAction::Restart { resource } => {
                let mut plan = self.restart(resource, "").predict().await?.plan.unwrap_or_default();
                // What the stop leaves without a node starts again.
                plan.unplaced.clear();
                plan
            }
            ConsoleAction::Retry { revision } => {
                let check_result = backend.operator()?.check_push(request_to_repush_commit(revision)).await?;
                match (check_result.plan, check_result.refusal) {
                    (Some(plan), None) => plan,
                    (_, refusal) => return Err(refusal_error(refusal)),
                }
            }
        };
        let id = approval_id(&backend.state(), &plan, &(self.action.link(), &plan.from, &warnings, &self.boot));
        Ok(ActionPreview { plan, warnings, further_commands, id })
    }

    /// Warnings about consequences that the plan does not show.
    async fn warnings_not_shown_in_plan(
        &self,
        operation: &Operation,
        summary: String,
    ) -> Result<Vec<String>, ApiError> {
        Ok(match operation {
            Operation::Rollback
            | Operation::Promote { .. }
            | Operation::Rejoin { .. }
            | Operation::DestroyDisk { .. }
            | Operation::AcceptDisk { .. }
            | Operation::RebootGuest { .. }
            | Operation::PowerOffGuest { .. }
            | Operation::BackUpGuest { .. }
            | Operation::FormatDisk { .. }
            | Operation::SwitchDisk { .. }
            | Operation::AdoptDisk { .. } => vec![summary],
            Operation::Maintenance { .. } => {
                vec!["Services that fail during maintenance are not restarted or moved.".into()]
            }
            Operation::Acknowledge { .. } => {
                let cached_status = self.console.current_status().await?;
                let open_alarms = cached_status.status.alarms.iter().filter(|alarm| alarm.over.is_none());
                open_alarms.map(|alarm| alarm.text.clone()).collect()
            }
            _ => Vec::new(),
        })
    }

    /// Carries out the action, and returns a summary for the operator.
    async fn commit(&self) -> Result<String, ApiError> {
        let backend = &*self.console.backend;
        let caller = caller_of(self.session);
        match &self.action {
            ConsoleAction::Operate(Operation::Undrain { node }) if self.options.returns_services => {
                let PreparedReturn { commands, moved, .. } = self.prepare_return(node)?;
                for answer in backend.propose(commands).await?.answers {
                    answer?;
                }
                let moves = join_names_with_verb(moved, "moves back", "move back");
                Ok(format!("{node} is no longer drained; {}", moves.as_deref().unwrap_or("no service moves back")))
            }
            ConsoleAction::Operate(operation) => {
                Ok(api::execute_operation(backend, self.operate_request(operation)?, &caller).await?.summary)
            }
            ConsoleAction::Fence { node } | ConsoleAction::TestFencing { node, .. } => {
                Ok(backend.operator()?.fence(self.fence_request(node)?, caller).await?.summary)
            }
            ConsoleAction::Restart { resource } => self.restart(resource, &self.options.reason).begin().await,
            ConsoleAction::Retry { revision } => {
                let view = backend.operator()?.push(request_to_repush_commit(revision), caller).await?;
                match view.answer {
                    PushAnswer::Accepted => Ok(format!("revision {revision:.8} is deployed again")),
                    PushAnswer::Unknown | PushAnswer::Other => {
                        Err(ProposeError::Unknown(view.reason.unwrap_or_default()).into())
                    }
                    PushAnswer::Refused => Err(refusal_error(view.reason)),
                }
            }
        }
    }

    fn restart(&self, resource: &str, reason: &str) -> Restart {
        let steps = RestartSteps { resource: resource.to_owned(), reason: reason.to_owned() };
        Restart { backend: self.console.backend.clone(), caller: caller_of(self.session), steps }
    }

    fn operate_request(&self, operation: &Operation) -> Result<OperateRequest, ApiError> {
        let ActionOptions { reason, override_duration: duration_text, force, .. } = self.options.clone();
        let mut lasts_ms = None;
        if !duration_text.is_empty() {
            let override_duration =
                duration::parse(&duration_text).map_err(|error| ApiError::new(ErrorCode::Usage, error.to_string()))?;
            lasts_ms = Some(override_duration.as_millis() as u64);
        }
        let mut operation = operation.clone();
        if let Operation::ConfirmOff { boot, .. } = &mut operation {
            boot.clone_from(&self.boot);
        }
        Ok(OperateRequest { operation, reason, expires_ms: None, lasts_ms, dry_run: false, force, only_own: false })
    }

    fn prepare_return(&self, node: &str) -> Result<PreparedReturn, ApiError> {
        let backend = &*self.console.backend;
        let events = backend.events().newest(usize::MAX);
        prepare_return(&backend.state(), &events, node, &self.options.reason, &caller_of(self.session).name)
    }

    fn fence_request(&self, node: &str) -> Result<FenceRequest, ApiError> {
        let mut request = FenceRequest {
            node: node.to_owned(),
            what: FenceKind::Fence,
            reason: self.options.reason.clone(),
            level: None,
            boot: self.boot.clone(),
        };
        if let ConsoleAction::TestFencing { level, .. } = &self.action {
            request.what = FenceKind::Test;
            let invalid_level = |_| ApiError::new(ErrorCode::Usage, format!("`{level}` is not a fencing level"));
            request.level = Some(level.parse().map_err(invalid_level)?);
        }
        Ok(request)
    }
}

/// Builds a request to push the tip of `main` again, although it was rolled back.
fn request_to_repush_commit(git_tip: &str) -> PushRequest {
    PushRequest {
        revision: git_tip.to_owned(),
        parent: Some(git_tip.to_owned()),
        options: vec![PushCheckWaiver::AllowRolledBackCommit.option_name().into()],
        quarantine: None,
    }
}

fn refusal_error(reason: Option<String>) -> ApiError {
    ApiError::new(ErrorCode::Refused, reason.unwrap_or_else(|| "the manifests have errors".into()))
}
