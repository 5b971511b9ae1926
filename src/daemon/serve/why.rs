//! Answers `hafen why`: the reasons, with the commits behind the lines that they name.
//!
//! Input → output: a resource, or the index of an event → the answer of `api::report`, and for each line
//! in it the commit that last changed the line.
//!
//! Invariants: no part of this runs on the threads of the event loop. The node answers one question at a time, each
//! within a limited time that is shorter than the client's time-out. If the commit of a line is not found in time, the
//! answer leaves it out.
//!
//! Deliberately absent: decisions. This module only explains decisions that were made from the committed state.

use super::cache::BlameCache;
use crate::deploy::check::target_revision;
use crate::deploy::git::run_git;
use crate::shared::Daemon;
use hafen_api::report::text::parse_location;
use hafen_api::report::verdicts;
use hafen_api::report::why::chain;
use hafen_api::types::{ChainLink, EventWhyView, LineCommit, WhyView};
use hafen_api::{ApiError, ErrorCode};
use hafen_model::{LogIndex, NodeId, ResourceId, Revision};
use hafen_source::{CommitInfo, Repo};
use hafen_state::port::Log;
use hafen_state::{Event, EventKind};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Time for all the plans behind "would run there if …". Some plans take 15 ms each. The client waits for 10 s.
const PLAN_TIME_BUDGET: Duration = Duration::from_secs(4);
/// Time to find the authors of the lines. A blame over a thousand commits takes about 50 ms.
const BLAME_TIME_BUDGET: Duration = Duration::from_secs(2);
/// How long to wait while another question is being answered.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(3);
/// For how many files one answer looks up the lines.
const MAX_BLAMED_FILES: usize = 16;

type WhyResult<T> = Result<T, ApiError>;

/// All reasons for the placement of a resource.
pub(crate) async fn why(daemon: &Daemon, resource: ResourceId, not_on_node: Option<NodeId>) -> WhyResult<WhyView> {
    let mut cache = lock_blame_cache(daemon).await?;
    let state = daemon.log().state();
    let graph = daemon.graph();
    let events = daemon.event_store.newest(usize::MAX);
    let task = tokio::task::spawn_blocking(move || {
        let spec = state.spec().ok_or_else(ApiError::no_manifests)?;
        let deadline = Instant::now() + PLAN_TIME_BUDGET;

        let mut view =
            verdicts::why_view(spec, &state, &graph, &resource, not_on_node.as_ref(), &|| Instant::now() < deadline)?;
        for instance in &mut view.instances {
            let newest = chain::latest_event_position(&events, &instance.instance);
            instance.story =
                newest.map(|position| chain::cause_chain(&events, position, Some(spec))).unwrap_or_default();
        }
        Ok::<_, ApiError>(view)
    });
    let mut view = task.await.map_err(ApiError::internal)??;
    view.commits = find_commits(daemon, &mut cache, referenced_locations(&view)).await;
    Ok(view)
}

/// The causes of the events in one log entry.
pub(crate) async fn why_event(daemon: &Daemon, index: LogIndex) -> WhyResult<EventWhyView> {
    let mut cache = lock_blame_cache(daemon).await?;
    let events = daemon.event_store.newest(usize::MAX);
    let state = daemon.log().state();
    let spec = state.spec();
    let positions = events.iter().enumerate().filter(|(_, event)| event.index == index).map(|(position, _)| position);
    let stories: Vec<Vec<ChainLink>> =
        positions.map(|position| chain::cause_chain(&events, position, spec.map(AsRef::as_ref))).collect();
    if stories.is_empty() {
        return Err(unknown_event_error(&events, index, state.index, &daemon.node_config().name));
    }
    let locations = stories.iter().flatten().flat_map(link_locations).collect();
    Ok(EventWhyView {
        api_version: Default::default(),
        kind: Default::default(),
        index: index.0,
        commits: find_commits(daemon, &mut cache, locations).await,
        stories,
        manifests_changed_since: events.iter().any(|event| event.kind == EventKind::Target && event.index > index),
    })
}

fn unknown_event_error(events: &[Event], index: LogIndex, newest: LogIndex, node: &NodeId) -> ApiError {
    let not_found = ApiError::new(ErrorCode::NoSuchObject, format!("{node} knows of no event with index {index}"));
    match events.first().map(|event| event.index) {
        Some(first) if index < first => {
            not_found.hint(format!("the oldest that {node} remembers is {first}; ask another node"))
        }
        _ if index > newest => not_found.hint(format!("the log ends at {newest}")),
        Some(_) | None => {
            not_found.hint("not every entry of the log makes an event; `hafen events` lists those that do")
        }
    }
}

/// Like [`find_commits`], but finds nothing if other questions keep this node busy.
pub(crate) async fn blame_lines(daemon: &Daemon, locations: BTreeSet<String>) -> Vec<LineCommit> {
    let Ok(mut cache) = lock_blame_cache(daemon).await else { return Vec::new() };
    find_commits(daemon, &mut cache, locations).await
}

async fn lock_blame_cache(daemon: &Daemon) -> WhyResult<tokio::sync::MutexGuard<'_, BlameCache>> {
    let result = tokio::time::timeout(QUEUE_TIMEOUT, daemon.blame_cache().lock()).await;
    result.map_err(|_| {
        ApiError::new(ErrorCode::TimedOut, "this node is answering other questions of this kind")
            .hint("ask again, or another node")
    })
}

/// All manifest locations and revisions that an answer refers to.
fn referenced_locations(view: &WhyView) -> BTreeSet<String> {
    let mut locations = BTreeSet::new();
    for instance in &view.instances {
        locations.extend(instance.verdict.at.clone());
        locations.extend(
            instance.contributions.iter().chain(&instance.promotion).filter_map(|contribution| contribution.at.clone()),
        );
        locations.extend(instance.story.iter().flat_map(link_locations));
    }
    locations.extend(
        view.otherwise.iter().flat_map(|alternative| &alternative.changes).filter_map(|change| change.at.clone()),
    );
    locations
}

/// The manifest location and the revision that one link of a cause chain refers to.
fn link_locations(link: &ChainLink) -> impl Iterator<Item = String> {
    link.rule.iter().map(|rule| rule.at.clone()).chain(link.revision.clone())
}

/// The commits behind `file:line:column` locations of the target, and behind abbreviated revisions. Commits that are
/// not found in time are left out, because an incomplete answer is better than none.
async fn find_commits(daemon: &Daemon, cache: &mut BlameCache, locations: BTreeSet<String>) -> Vec<LineCommit> {
    let state = daemon.log().state();
    let Some(target) = target_revision(&state) else { return Vec::new() };
    if cache.revision.as_ref() != Some(&target) {
        *cache = BlameCache { revision: Some(target.clone()), ..BlameCache::default() };
    }
    let mut lines = std::mem::take(&mut cache.lines);
    let task = run_git(daemon.repo(), move |repo| {
        blame_uncached_lines(repo, &target, &locations, &mut lines);
        let mut commits = Vec::new();
        for location in &locations {
            let commit = match parse_location(location) {
                Some((file, line)) => lines.get(&(file.to_owned(), line)).cloned().flatten(),
                None => repo.find_by_prefix(location).unwrap_or_default(),
            };
            if let Some(commit) = commit {
                commits.push(line_commit(location, commit));
            }
        }
        Ok((commits, lines))
    });
    let Ok((commits, lines)) = task.await else { return Vec::new() };
    cache.lines = lines;
    commits
}

/// Runs `git blame` for the lines that are not in the cache, until the time is up.
fn blame_uncached_lines(
    repo: &Repo,
    target: &Revision,
    locations: &BTreeSet<String>,
    cached: &mut BTreeMap<(String, u32), Option<CommitInfo>>,
) {
    let deadline = Instant::now() + BLAME_TIME_BUDGET;
    let mut uncached: BTreeMap<&str, BTreeSet<u32>> = BTreeMap::new();
    for (file, line) in locations.iter().filter_map(|location| parse_location(location)) {
        if !cached.contains_key(&(file.to_owned(), line)) {
            uncached.entry(file).or_default().insert(line);
        }
    }
    for (file, lines) in uncached.into_iter().take(MAX_BLAMED_FILES) {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return;
        }
        match repo.blame(target, file, &lines, remaining) {
            Ok(mut blamed) => {
                cached.extend(lines.into_iter().map(|line| ((file.to_owned(), line), blamed.remove(&line))));
            }
            // Do not cache this failure: the target's objects may still be on their way to this node.
            Err(error) => tracing::info!(file, %error, "who wrote these lines is not known"),
        }
    }
}

fn line_commit(location: &str, commit: CommitInfo) -> LineCommit {
    LineCommit {
        at: location.to_owned(),
        revision: commit.revision.to_string(),
        author: commit.author,
        subject: commit.subject,
        time: commit.time,
    }
}
