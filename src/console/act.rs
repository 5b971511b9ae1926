//! Shows the plan of an operation, and carries it out if that plan is still true.

use super::pages::act::{Act, Outlook, Wish, page};
use super::pages::frame::Said;
use super::{Answer, Console, The, Who, caller, read};
use axum::Extension;
use axum::extract::{RawQuery, State};
use hafen_api as api;
use hafen_api::operate::fencing;
use hafen_api::types::{
    FenceKind, FenceRequest, Impact, OperateRequest, Operation, PushAnswer, PushRequest, SessionView,
};
use hafen_api::{ApiError, Backend, ErrorCode};
use hafen_model::{Digest, duration};

pub async fn ask<B: Backend>(State(console): The<B>, Extension(who): Who, RawQuery(form): RawQuery) -> Answer {
    let asked = Asked::new(&console, &who, &form.unwrap_or_default())?;
    asked.show(asked.outlook().await, false).await
}

pub async fn carry_out<B: Backend>(State(console): The<B>, Extension(who): Who, form: String) -> Answer {
    let asked = Asked::new(&console, &who, &form)?;
    let outlook = asked.outlook().await;
    if !outlook.as_ref().is_ok_and(|outlook| outlook.id == asked.wish.seen) {
        return asked.show(outlook, true).await;
    }
    let undo = asked.act.undo(&*console.now().await?, &asked.wish).map(|act| act.link());
    match asked.commit().await {
        Ok(text) => console.say(&who, Said { text, undo }),
        Err(error) => asked.show(Err(error), false).await,
    }
}

struct Asked<'a, B> {
    console: &'a Console<B>,
    who: &'a SessionView,
    act: Act,
    wish: Wish,
    /// The boot of the node that is to be switched off, or is said to be off. The plan holds only for this one.
    boot: Option<String>,
}

impl<'a, B: Backend> Asked<'a, B> {
    fn new(console: &'a Console<B>, who: &'a SessionView, form: &str) -> Result<Self, ApiError> {
        let (act, state) = (read(form)?, console.backend.state());
        let boot = match &act {
            Act::Fence { fence: node } | Act::Operate(Operation::ConfirmOff { node, .. }) => {
                state.nodes.get(node.as_str()).map(|node| node.incarnation.boot.to_string())
            }
            Act::Operate(_) | Act::Retry { .. } => None,
        };
        Ok(Self { console, who, act, wish: read(form)?, boot })
    }

    async fn show(&self, outlook: Result<Outlook, ApiError>, moved_on: bool) -> Answer {
        let page = page(&*self.console.now().await?, &self.act, &self.wish, &outlook, moved_on);
        self.console.show(self.who, &page).await
    }

    async fn outlook(&self) -> Result<Outlook, ApiError> {
        let (backend, by) = (&*self.console.backend, caller(self.who));
        if backend.leadership().leader.is_none() {
            return Err(hafen_state::port::ProposeError::NoLeader.into());
        }
        let (plan, stops) = match &self.act {
            Act::Operate(operation) => {
                let mut view = api::carry_out(backend, self.operation(operation, true)?, &by).await?;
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
                        let now = self.console.now().await?;
                        view.stops.extend(
                            now.status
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
            Act::Fence { fence } => (
                backend.predict(fencing::prepare(&backend.state(), &self.fence(fence), &by.name)?.commands).await?,
                Vec::new(),
            ),
            Act::Retry { retry } => {
                let check = backend.check_push(push(retry)).await?;
                (check.plan.filter(|_| check.refusal.is_none()).ok_or_else(|| refused(check.refusal))?, Vec::new())
            }
        };
        // What goes on anyhow, such as the retries of a start, must not keep an operator from acting.
        let harms: Vec<_> = plan
            .outages
            .iter()
            .filter(|outage| self.serves(&outage.object))
            .map(|outage| {
                (&outage.object, outage.role, outage.lasts.map(|lasts| (lasts.basis, lasts.ms.max(1_000).ilog2())))
            })
            .collect();
        let fenced: Vec<_> =
            plan.actions.iter().filter(|action| action.impact == Impact::Fence).map(|action| &action.object).collect();
        let id =
            Digest::of(format!("{:?}", (self.act.link(), &plan.from, harms, fenced, &stops, &self.boot)).as_bytes())
                .short();
        Ok(Outlook { plan, stops, id })
    }

    fn serves(&self, instance: &str) -> bool {
        let (state, name) = (self.console.backend.state(), api::report::sentences::resource_of(instance).into());
        state.claims_of(&name).any(|(_, claim)| claim.is_running())
    }

    async fn commit(&self) -> Result<String, ApiError> {
        let (backend, by) = (&*self.console.backend, caller(self.who));
        match &self.act {
            Act::Operate(operation) => {
                Ok(api::carry_out(backend, self.operation(operation, false)?, &by).await?.summary)
            }
            Act::Fence { fence } => Ok(backend.fence(self.fence(fence), by).await?.summary),
            Act::Retry { retry } => match backend.push(push(retry), by).await? {
                view if view.answer == PushAnswer::Accepted => Ok(format!("the cluster follows {retry:.8} again")),
                view if view.answer == PushAnswer::Unknown => {
                    Err(hafen_state::port::ProposeError::Unknown(view.reason.unwrap_or_default()).into())
                }
                view => Err(refused(view.reason)),
            },
        }
    }

    fn operation(&self, operation: &Operation, dry_run: bool) -> Result<OperateRequest, ApiError> {
        let Wish { reason, until, force, .. } = self.wish.clone();
        let lasts = (!until.is_empty())
            .then(|| duration::parse(&until))
            .transpose()
            .map_err(|why| ApiError::new(ErrorCode::Usage, why))?;
        let operation = match operation.clone() {
            Operation::ConfirmOff { node, .. } => Operation::ConfirmOff { node, boot: self.boot.clone() },
            other => other,
        };
        let reason = if dry_run { "tried".to_owned() } else { reason };
        Ok(OperateRequest {
            operation,
            reason,
            expires_ms: None,
            lasts_ms: lasts.map(|long| long.as_millis() as u64),
            dry_run,
            force,
        })
    }

    fn fence(&self, node: &str) -> FenceRequest {
        FenceRequest {
            node: node.to_owned(),
            what: FenceKind::Fence,
            reason: self.wish.reason.clone(),
            level: None,
            boot: self.boot.clone(),
        }
    }
}

/// Pushes the tip of `main` once more.
fn push(tip: &str) -> PushRequest {
    PushRequest {
        revision: tip.to_owned(),
        parent: Some(tip.to_owned()),
        options: vec!["allow-held".into()],
        quarantine: None,
    }
}

fn refused(why: Option<String>) -> ApiError {
    ApiError::new(ErrorCode::Refused, why.unwrap_or_else(|| "the manifests have errors".into()))
}
