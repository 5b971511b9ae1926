//! Predicts the result of an operation before it is committed: whether it can succeed, and which services it would
//! stop.
//!
//! Input → output: the state, an operation and its commands → the [`Outlook`], or the reason for a refusal. The
//! commands are applied to a copy of the state, and `plan::assign` computes the result. The leader will do the same, so
//! this module needs no rules of its own. Without this prediction, an operator would wait for something that the
//! planner knows will not happen.
//!
//! Refused are: a move that would not end on the named node, or that the manifests would reverse at once; a move away
//! or a drain that would leave a resource without a node, although the manifests allow other nodes; a drain that a
//! resource will not follow (maintenance, a failed stop); a stop that the resource itself will not follow. A resource
//! that may run only on this node is stopped, with what must be beside it, and so is one that needs a stopped one: the
//! answer says so. `force` overrides all these refusals. Pure.

use super::stopped_by_manifest;
use crate::error::{ApiError, ErrorCode};
use crate::types::Operation;
use hafen_model::{Colocation, InstanceId, LogIndex, NodeId, Reason, ResourceId, Role, Spec, Strength};
use hafen_plan::{self as plan, Assignment, Dream, Ground, Obstacle, Verdict};
use hafen_state::{Command, Entry, OverrideKind, Scope, State};
use std::collections::BTreeSet;
use std::sync::Arc;

/// How many reasons one refusal names. `hafen why` shows all of them.
const MAX_REASONS: usize = 5;

/// The predicted result of an operation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outlook {
    /// For a move: the instances that will be on the node. For a start: the instances that will run again.
    pub instances: Vec<String>,
    /// Services that will run nowhere, and why.
    pub stops: Vec<String>,
}

/// Asks the planner for the result of these commands.
pub fn foresee(state: &State, operation: &Operation, commands: &[Command], force: bool) -> Result<Outlook, ApiError> {
    let mut after = state.clone();
    let entry = Entry { at_ms: state.now_ms, commands: commands.to_vec() };
    let (answers, _) = after.apply(LogIndex(state.index.0 + 1), &entry);
    // If `apply` refuses a command here, predict nothing. The proposal will fail with the proper message.
    let refused = answers.iter().any(Result::is_err);
    let Some(spec) = after.spec().cloned().filter(|_| !refused) else { return Ok(Outlook::default()) };
    let lasts = |command: &Command| matches!(command, Command::SetOverride { expires_ms: Some(_), .. });
    let lasts = commands.iter().any(lasts);
    let outlook = Future { before: state, after: &after, spec };
    if !force && matches!(operation, Operation::Move { .. } | Operation::Ban { .. } | Operation::Drain { .. }) {
        outlook.finds_its_files()?;
    }
    match operation {
        Operation::Move { resource, to } => {
            let (resource, to) = (ResourceId::new(resource.as_str()), NodeId::new(to.as_str()));
            let found = outlook.of_move(&resource, &to, force)?;
            if !force && !lasts {
                outlook.stays_there(&resource, &to)?;
            }
            Ok(found)
        }
        Operation::Ban { resource, node } => {
            outlook.of_ban(&ResourceId::new(resource.as_str()), &NodeId::new(node.as_str()), force)
        }
        Operation::Drain { node } => outlook.of_drain(&NodeId::new(node.as_str()), force),
        Operation::Stop { resource } => outlook.of_stop(&ResourceId::new(resource.as_str()), force),
        Operation::Start { resource } => Ok(outlook.of_start(&ResourceId::new(resource.as_str()))),
        Operation::Acknowledge { .. }
        | Operation::DestroyDisk { .. }
        | Operation::AcceptDisk { .. }
        | Operation::AdoptDisk { .. }
        | Operation::Promote { .. }
        | Operation::Rejoin { .. }
        | Operation::Undrain { .. }
        | Operation::Unmove { .. }
        | Operation::Maintenance { .. }
        | Operation::EndMaintenance { .. }
        | Operation::Cleanup { .. }
        | Operation::Suspend
        | Operation::Resume
        | Operation::Confirm { .. }
        | Operation::Rollback
        | Operation::ConfirmOff { .. } => Ok(Outlook::default()),
    }
}

struct Future<'a> {
    before: &'a State,
    after: &'a State,
    spec: Arc<Spec>,
}

impl Future<'_> {
    /// Refuses to send a running service to a node that cannot use its files.
    fn finds_its_files(&self) -> Result<(), ApiError> {
        if self.spec.files.is_empty() {
            return Ok(());
        }
        for (InstanceId { resource, .. }, to) in &plan::assign(&self.spec, self.after).placements {
            let Some(node) = to.as_ref().map(|to| &to.node) else { continue };
            let set = resource.into();
            let arrives = self.before.claims_of(resource).next().is_some() && self.before.user_of(&set, node).is_none();
            let mut sets = self.spec.files.read_by(resource);
            let why = sets.find_map(|set| self.before.why_unfit(&self.spec, set, node));
            if let (Some(why), true) = (why, arrives) {
                return Err(unsafe_(format!("{resource} would go to {node}, where its files cannot be used: {why}"))
                    .hint("`--force` sends it there"));
            }
        }
        Ok(())
    }

    fn of_move(&self, resource: &ResourceId, to: &NodeId, force: bool) -> Result<Outlook, ApiError> {
        let plan = plan::assign(&self.spec, self.after);
        let mut instances = Vec::new();
        let mut astray: Option<ResourceId> = None;
        for member in self.spec.primitives_of(resource) {
            let mut there = self.moved(&plan, member).filter(|(_, node)| *node == to).map(|(id, _)| id).peekable();
            if there.peek().is_none() {
                astray.get_or_insert_with(|| member.clone());
            }
            instances.extend(there);
        }
        match astray {
            Some(member) if !force => Err(self.no_move(resource, &member, to, &plan)),
            Some(_) | None => Ok(Outlook { instances, stops: Vec::new() }),
        }
    }

    /// The instances that a move of a resource is about, with their nodes.
    fn moved<'p>(&self, plan: &'p Assignment, name: &'p ResourceId) -> impl Iterator<Item = (String, &'p NodeId)> {
        let only_promoted = self.spec.files.decides_roles(name);
        placed_as(plan, name, move |role| !only_promoted || role == Role::Promoted)
    }

    /// Refuses a move that the manifests would reverse at once. A move without an end time is over when the resource
    /// has arrived.
    fn stays_there(&self, resource: &ResourceId, to: &NodeId) -> Result<(), ApiError> {
        let mut dream = Dream::new(&self.spec, self.after);
        let ended = dream.finish();
        let state = &mut dream.state;
        let runs = |state: &State, member: &ResourceId| state.claims_of(member).any(|(key, _)| &key.node == to);
        let members = self.spec.primitives_of(resource);
        if !ended || !members.iter().all(|member| runs(state, member)) {
            return Ok(());
        }
        let scope = Scope::Resource(resource.clone());
        state.overrides.retain(|_, o| !(o.scope == scope && matches!(o.kind, OverrideKind::Move { .. })));
        hafen_whatif::catch_up_copies(state);
        let then = plan::assign(&self.spec, state);
        let leaves = |member: &&&ResourceId| !self.moved(&then, member).any(|(_, node)| node == to);
        let Some(member) = members.iter().find(leaves) else { return Ok(()) };
        let back = self.moved(&then, member).next().map_or("no node".to_owned(), |(_, node)| node.to_string());
        let message = format!("{resource} would not stay on {to}: the manifests prefer {back} for {member}");
        Err(unsafe_(message)
            .hint(format!("`hafen move {resource} --to {to} --until 2h` keeps it there for that time"))
            .hint(format!("`hafen why {member}` shows what prefers {back}")))
    }

    /// Explains why a move would not reach its node.
    fn no_move(&self, resource: &ResourceId, member: &ResourceId, to: &NodeId, plan: &Assignment) -> ApiError {
        let found = plan::obstacles(&self.spec, self.after, resource, to);
        if !found.is_empty() {
            return refuse(format!("{resource} cannot go to {to}"), &found);
        }
        if let Some(why) = self.after.behind(&self.spec, member, to) {
            return unsafe_(format!("{member} cannot be promoted on {to}: {why}"))
                .hint(format!("`hafen why {member}`"));
        }
        let mut all = plan.placements.keys().filter(|id| &id.resource == member);
        let verdict = all.next().and_then(|id| plan.verdicts.get(id));
        let (why, hint) = match verdict {
            Some(Verdict::Blocked(Reason::Unmanaged)) => {
                (Reason::Unmanaged.to_string(), "`hafen maintenance off` ends a maintenance".to_owned())
            }
            Some(Verdict::Blocked(why) | Verdict::Wait(why)) => (why.to_string(), format!("`hafen why {member}`")),
            Some(Verdict::Keep | Verdict::Act) | None => match self.moved(plan, member).next() {
                Some((_, node)) => (format!("{node} is still the better node"), format!("`hafen why {member}`")),
                None => ("it is to be stopped".to_owned(), format!("`hafen why {member}`")),
            },
        };
        unsafe_(format!("{resource} would not go to {to}: {member}: {why}")).hint(hint)
    }

    fn of_ban(&self, resource: &ResourceId, node: &NodeId, force: bool) -> Result<Outlook, ApiError> {
        let members: Vec<ResourceId> = self.spec.primitives_of(resource).into_iter().cloned().collect();
        let what = format!("{resource} cannot leave {node}");
        self.emptied(node, &what, |name| members.contains(name), force)
    }

    /// Names the services that need the stopped one. Nothing but the stopped one can be their reason.
    fn of_stop(&self, resource: &ResourceId, force: bool) -> Result<Outlook, ApiError> {
        let now = plan::assign(&self.spec, self.before);
        let then = plan::assign(&self.spec, self.after);
        let members = self.spec.primitives_of(resource);
        let mut stays = then.placements.iter().filter(|(id, to)| members.contains(&&id.resource) && to.is_some());
        if let Some((id, _)) = stays.next().filter(|_| !force) {
            let why = match then.verdicts.get(id) {
                Some(Verdict::Blocked(why) | Verdict::Wait(why)) => why.to_string(),
                Some(Verdict::Keep | Verdict::Act) | None => "it is still to run".to_owned(),
            };
            return Err(unsafe_(format!("{resource} would not stop: {id}: {why}"))
                .hint(format!("`hafen why {}`; `--force` stops it as soon as that is over", id.resource)));
        }
        let others = self.spec.resources.keys().filter(|name| !members.contains(name));
        let lost = others.filter(|name| placed(&now, name).next().is_some() && placed(&then, name).next().is_none());
        let stops = lost.map(|name| format!("{name} stops too: it needs {resource}")).collect();
        Ok(Outlook { instances: Vec::new(), stops })
    }

    /// The instances that are to run after a start, and the members that stay stopped.
    fn of_start(&self, resource: &ResourceId) -> Outlook {
        let now = plan::assign(&self.spec, self.before);
        let then = plan::assign(&self.spec, self.after);
        let had_home = |id: &InstanceId| now.placements.get(id).is_some_and(Option::is_some);
        let begins = then.placements.iter().filter(|(id, to)| to.is_some() && !had_home(id));
        let mut instances: BTreeSet<String> = begins.map(|(id, _)| id.to_string()).collect();
        let mut stops = Vec::new();
        for member in self.spec.primitives_of(resource) {
            if let Some((_, at)) = stopped_by_manifest(&self.spec, [member]) {
                stops.push(format!("{member} stays stopped: its manifest says `targetRole: Stopped`{at}"));
            } else if placed(&then, member).next().is_none() {
                // Its row in the status says why it has no node.
                instances.insert(member.to_string());
            } else {
                instances.extend(placed(&then, member).map(|(id, _)| id));
            }
        }
        Outlook { instances: instances.into_iter().collect(), stops }
    }

    fn of_drain(&self, node: &NodeId, force: bool) -> Result<Outlook, ApiError> {
        self.emptied(node, &format!("{node} cannot be emptied"), |_| true, force)
    }

    /// Predicts where these resources go when they must leave a node.
    fn emptied(
        &self,
        node: &NodeId,
        what: &str,
        meant: impl Fn(&ResourceId) -> bool,
        force: bool,
    ) -> Result<Outlook, ApiError> {
        let now = self.before.spec().map(|spec| plan::assign(spec, self.before));
        let then = plan::assign(&self.spec, self.after);
        let on_node: BTreeSet<&ResourceId> =
            self.before.claims_on(node).map(|(key, _)| &key.instance.resource).filter(|name| meant(name)).collect();
        let stays = then
            .placements
            .iter()
            .find(|(id, to)| on_node.contains(&id.resource) && to.as_ref().is_some_and(|to| &to.node == node));
        if let Some((id, _)) = stays.filter(|_| !force) {
            let why = match then.verdicts.get(id) {
                Some(Verdict::Blocked(why) | Verdict::Wait(why)) => why.to_string(),
                Some(Verdict::Keep | Verdict::Act) | None => "it is still the best node".to_owned(),
            };
            let error = unsafe_(format!("{what}: {id} stays there: {why}"));
            return Err(error.hint(format!("`hafen why {}`; `--force` goes on with the rest", id.resource)));
        }
        for name in on_node.iter().filter(|name| !force && self.spec.files.has_promote_if(name)) {
            let is_here = self.before.serving(name).is_some_and(|(key, _)| key.node == *node);
            let roles =
                then.placements.iter().filter(|(id, _)| id.resource == **name).filter_map(|(_, to)| to.as_ref());
            let roles: Vec<hafen_model::Role> = roles.map(|to| to.role).collect();
            if is_here && !roles.is_empty() && !roles.contains(&hafen_model::Role::Promoted) {
                let error = unsafe_(format!("{what}: no other replica of {name} could be promoted"));
                return Err(error.hint(format!("`hafen why {name}`; `--force` leaves it without a primary")));
            }
        }
        let had_home = |name: &ResourceId| now.as_ref().is_some_and(|now| placed(now, name).next().is_some());
        let homeless: Vec<&ResourceId> =
            on_node.into_iter().filter(|name| had_home(name) && placed(&then, name).next().is_none()).collect();
        let bound = self.bound(&homeless);
        let lost: Vec<&ResourceId> = homeless.iter().copied().filter(|name| !bound.contains(name)).collect();
        if !lost.is_empty() && !force {
            let found: Vec<Obstacle> = lost.iter().flat_map(|name| self.against(name, node)).collect();
            let names: Vec<&str> = lost.iter().map(|name| name.as_str()).collect();
            let error = refuse(format!("{what}: {} would run nowhere", names.join(", ")), &found);
            return Err(error.hint("`--force` stops it"));
        }
        let stop = |name: &&ResourceId| match bound.contains(name) {
            true => format!("{name} stops: no node but {node} may run it"),
            false => {
                let found = self.against(name, node);
                format!("{name} stops: {}", words(&found))
            }
        };
        Ok(Outlook { instances: Vec::new(), stops: homeless.iter().map(stop).collect() })
    }

    /// Those of these resources that the manifests alone let run on no other node: by their own Locations, or because
    /// they must be where such a resource is.
    fn bound<'a>(&self, homeless: &[&'a ResourceId]) -> BTreeSet<&'a ResourceId> {
        let movable = plan::with_other_home(&self.spec, self.after);
        let mut bound: BTreeSet<&ResourceId> =
            homeless.iter().copied().filter(|name| !movable.contains(*name)).collect();
        loop {
            let more: Vec<&ResourceId> =
                homeless.iter().copied().filter(|name| !bound.contains(name) && self.follows(name, &bound)).collect();
            if more.is_empty() {
                return bound;
            }
            bound.extend(more);
        }
    }

    /// Whether a resource must be on the node of one of these: in their group, or by a colocation.
    fn follows(&self, name: &ResourceId, others: &BTreeSet<&ResourceId>) -> bool {
        let any = |of: &ResourceId| self.spec.primitives_of(of).iter().any(|member| others.contains(member));
        let must = |c: &&Colocation| c.strength == Strength::Required && c.node_label.is_none();
        let mine = |c: &&Colocation| self.spec.primitives_of(&c.resource.resource).contains(&name);
        self.spec.group_of(name).is_some_and(any)
            || self.spec.colocations.values().filter(must).filter(mine).any(|c| any(&c.with.resource))
    }

    /// The obstacles that keep a resource off all nodes except the one that it leaves.
    fn against(&self, resource: &ResourceId, leaves: &NodeId) -> Vec<Obstacle> {
        let others = self.spec.resource_nodes().filter(|node| *node != leaves);
        others.flat_map(|node| plan::obstacles(&self.spec, self.after, resource, node)).collect()
    }
}

/// The instances of a resource that have a node, with the node.
fn placed<'a>(plan: &'a Assignment, name: &'a ResourceId) -> impl Iterator<Item = (String, &'a NodeId)> {
    placed_as(plan, name, |_| true)
}

fn placed_as<'a>(
    plan: &'a Assignment,
    name: &'a ResourceId,
    counts: impl Fn(Role) -> bool,
) -> impl Iterator<Item = (String, &'a NodeId)> {
    let mine = plan.placements.iter().filter(move |(id, _)| &id.resource == name);
    mine.filter_map(move |(id, to)| to.as_ref().filter(|to| counts(to.role)).map(|to| (id.to_string(), &to.node)))
}

fn refuse(what: String, found: &[Obstacle]) -> ApiError {
    let mut error = unsafe_(format!("{what}: {}", words(found)));
    let mut told = BTreeSet::new();
    for obstacle in telling(found).filter(|obstacle| told.insert(&obstacle.hint)).take(MAX_REASONS) {
        error = error.hint(obstacle.hint.clone());
    }
    error
}

/// The obstacles to show. Obstacles that only follow from others are left out, unless there are no others.
fn telling(found: &[Obstacle]) -> impl Iterator<Item = &Obstacle> {
    let any_own = found.iter().any(|obstacle| obstacle.of == Ground::Own);
    found.iter().filter(move |obstacle| !any_own || obstacle.of == Ground::Own)
}

fn words(found: &[Obstacle]) -> String {
    let mut told = BTreeSet::new();
    let all: Vec<String> = telling(found)
        .map(|obstacle| match &obstacle.origin {
            Some(line) => format!("{} ({line})", obstacle.why),
            None => obstacle.why.clone(),
        })
        .filter(|why| told.insert(why.clone()))
        .take(MAX_REASONS)
        .collect();
    if all.is_empty() { "no other node may run it".to_owned() } else { all.join("; ") }
}

fn unsafe_(message: String) -> ApiError {
    ApiError::new(ErrorCode::Unsafe, message)
}

#[cfg(test)]
pub(super) mod tests;
