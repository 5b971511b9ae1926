//! Shows the plan of an operation, and carries it out if that plan is still true.

use crate::pages::actions::{ActionOptions, ActionPreview, ConsoleAction, action_page};
use crate::pages::layout::FlashMessage;
use crate::{ConsoleBackend, ConsoleState, CurrentSession, PageResult, WebConsole, caller_of, parse_form};
use axum::Extension;
use axum::extract::{RawQuery, State};
use hafen_api as api;
use hafen_api::operate::fencing;
use hafen_api::types::{
    FenceKind, FenceRequest, Impact, OperateRequest, Operation, PushAnswer, PushRequest, SessionView,
};
use hafen_api::{ApiError, ErrorCode};
use hafen_model::{Digest, duration};

pub async fn show_preview<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    Extension(session): CurrentSession,
    RawQuery(form): RawQuery,
) -> PageResult {
    let request = ActionRequest::new(&console, &session, &form.unwrap_or_default())?;
    request.show_form(request.preview_plan().await, false).await
}

pub async fn execute<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    Extension(session): CurrentSession,
    form: String,
) -> PageResult {
    let request = ActionRequest::new(&console, &session, &form)?;
    let preview = request.preview_plan().await;
    if !preview.as_ref().is_ok_and(|current| current.id == request.options.seen) {
        return request.show_form(preview, true).await;
    }
    let undo =
        request.action.undo(&*console.current_status().await?, &request.options).map(|undo_action| undo_action.link());
    match request.commit().await {
        Ok(text) => console.redirect_with_flash(&session, FlashMessage { text, undo_link: undo }),
        Err(error) => request.show_form(Err(error), false).await,
    }
}

struct ActionRequest<'a, B> {
    console: &'a WebConsole<B>,
    session: &'a SessionView,
    action: ConsoleAction,
    options: ActionOptions,
    /// The boot of the node that is to be switched off, or is said to be off. The plan holds only for this one.
    boot: Option<String>,
}

impl<'a, B: ConsoleBackend> ActionRequest<'a, B> {
    fn new(console: &'a WebConsole<B>, session: &'a SessionView, form: &str) -> Result<Self, ApiError> {
        let (action, state) = (parse_form(form)?, console.backend.state());
        let boot = match &action {
            ConsoleAction::Fence { fence: node } | ConsoleAction::Operate(Operation::ConfirmOff { node, .. }) => {
                state.nodes.get(node.as_str()).map(|node| node.incarnation.boot.to_string())
            }
            ConsoleAction::Operate(_) | ConsoleAction::Retry { .. } => None,
        };
        Ok(Self { console, session, action, options: parse_form(form)?, boot })
    }

    async fn show_form(&self, preview: Result<ActionPreview, ApiError>, plan_changed: bool) -> PageResult {
        let page =
            action_page(&*self.console.current_status().await?, &self.action, &self.options, &preview, plan_changed);
        self.console.show(self.session, &page).await
    }

    async fn preview_plan(&self) -> Result<ActionPreview, ApiError> {
        let (backend, operator) = (&*self.console.backend, caller_of(self.session));
        if backend.leadership().leader.is_none() {
            return Err(hafen_state::port::ProposeError::NoLeader.into());
        }
        let (plan, stops) = match &self.action {
            ConsoleAction::Operate(operation) => {
                let mut view =
                    api::execute_operation(backend, self.operate_request(operation, true)?, &operator).await?;
                // What no plan says.
                match operation {
                    Operation::Rollback
                    | Operation::Promote { .. }
                    | Operation::Rejoin { .. }
                    | Operation::DestroyDisk { .. }
                    | Operation::AcceptDisk { .. }
                    | Operation::AdoptDisk { .. } => view.stops.push(view.summary),
                    Operation::Maintenance { .. } => {
                        view.stops.push("Until it ends, nothing that fails there is recovered.".into())
                    }
                    Operation::Acknowledge { .. } => {
                        let current = self.console.current_status().await?;
                        view.stops.extend(
                            current
                                .status
                                .alarms
                                .iter()
                                .filter(|alarm| alarm.over.is_none())
                                .map(|alarm| alarm.text.clone()),
                        );
                    }
                    _ => {}
                }
                (view.plan.unwrap_or_default(), view.stops)
            }
            ConsoleAction::Fence { fence } => (
                backend
                    .predict(fencing::prepare(&backend.state(), &self.fence_request(fence), &operator.name)?.commands)
                    .await?,
                Vec::new(),
            ),
            ConsoleAction::Retry { retry } => {
                let check = backend.check_push(retry_push_request(retry)).await?;
                (
                    check.plan.filter(|_| check.refusal.is_none()).ok_or_else(|| refusal_error(check.refusal))?,
                    Vec::new(),
                )
            }
        };
        // What goes on anyhow, such as the retries of a start, must not keep an operator from acting.
        let outages: Vec<_> = plan
            .outages
            .iter()
            .filter(|outage| self.is_running(&outage.object))
            .map(|outage| {
                (
                    &outage.object,
                    outage.role,
                    outage.lasts.map(|duration| (duration.basis, duration.ms.max(1_000).ilog2())),
                )
            })
            .collect();
        let fenced: Vec<_> =
            plan.actions.iter().filter(|action| action.impact == Impact::Fence).map(|action| &action.object).collect();
        let id = Digest::of(
            format!("{:?}", (self.action.link(), &plan.from, outages, fenced, &stops, &self.boot)).as_bytes(),
        )
        .short();
        Ok(ActionPreview { plan, warnings: stops, id })
    }

    fn is_running(&self, instance: &str) -> bool {
        let (state, name) = (self.console.backend.state(), api::report::text::resource_of(instance).into());
        state.claims_of(&name).any(|(_, claim)| claim.is_running())
    }

    async fn commit(&self) -> Result<String, ApiError> {
        let (backend, operator) = (&*self.console.backend, caller_of(self.session));
        match &self.action {
            ConsoleAction::Operate(operation) => {
                Ok(api::execute_operation(backend, self.operate_request(operation, false)?, &operator).await?.summary)
            }
            ConsoleAction::Fence { fence } => Ok(backend.fence(self.fence_request(fence), operator).await?.summary),
            ConsoleAction::Retry { retry } => match backend.push(retry_push_request(retry), operator).await? {
                view if view.answer == PushAnswer::Accepted => Ok(format!("the cluster follows {retry:.8} again")),
                view if view.answer == PushAnswer::Unknown => {
                    Err(hafen_state::port::ProposeError::Unknown(view.reason.unwrap_or_default()).into())
                }
                view => Err(refusal_error(view.reason)),
            },
        }
    }

    fn operate_request(&self, operation: &Operation, dry_run: bool) -> Result<OperateRequest, ApiError> {
        let ActionOptions { reason, until, force, .. } = self.options.clone();
        let duration = (!until.is_empty())
            .then(|| duration::parse(&until))
            .transpose()
            .map_err(|error| ApiError::new(ErrorCode::Usage, error))?;
        let operation = match operation.clone() {
            Operation::ConfirmOff { node, .. } => Operation::ConfirmOff { node, boot: self.boot.clone() },
            other => other,
        };
        let reason = if dry_run { "tried".to_owned() } else { reason };
        Ok(OperateRequest {
            operation,
            reason,
            expires_ms: None,
            lasts_ms: duration.map(|length| length.as_millis() as u64),
            dry_run,
            force,
        })
    }

    fn fence_request(&self, node: &str) -> FenceRequest {
        FenceRequest {
            node: node.to_owned(),
            what: FenceKind::Fence,
            reason: self.options.reason.clone(),
            level: None,
            boot: self.boot.clone(),
        }
    }
}

/// Pushes the tip of `main` once more.
fn retry_push_request(tip: &str) -> PushRequest {
    PushRequest {
        revision: tip.to_owned(),
        parent: Some(tip.to_owned()),
        options: vec!["allow-held".into()],
        quarantine: None,
    }
}

fn refusal_error(reason: Option<String>) -> ApiError {
    ApiError::new(ErrorCode::Refused, reason.unwrap_or_else(|| "the manifests have errors".into()))
}
