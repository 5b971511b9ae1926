//! Implements `hafen why`: explains a placement or an event, and finds the commits that last changed the manifest lines
//! involved.
//!
//! A request names a resource, or the log index of an event. `api::report` builds the explanation, and this module adds
//! the commit that last changed each manifest line that the explanation cites.
//!
//! Invariants: no part of this runs on the threads of the event loop. The node answers one question at a time, each
//! within a limited time that is shorter than the client's time-out. If the commit of a line is not found in time, the
//! answer leaves it out.
//!
//! This module changes nothing. It only explains decisions that were made from the committed state.

use super::cache::BlameCache;
use crate::deploy::check::target_revision;
use crate::deploy::git::run_git;
use crate::shared::Daemon;
use hafen_api::report::balancers::balancer_views_of;
use hafen_api::report::text::parse_file_and_line;
use hafen_api::report::verdicts;
use hafen_api::report::why::chain;
use hafen_api::transport::backend::ClusterBackend;
use hafen_api::types::{ChainLink, EventWhyView, LineCommit, WhyView};
use hafen_api::{ApiError, ErrorCode};
use hafen_model::{LogIndex, NodeId, ResourceId, Revision};
use hafen_source::{CommitInfo, Repo};
use hafen_state::port::Log;
use hafen_state::{Event, EventKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The total time for computing the hypothetical plans that show what would make a service run on another node. One
/// plan can take 15 ms, and the client's timeout is 10 s.
const WHAT_IF_PLANNING_BUDGET: Duration = Duration::from_secs(4);
/// The total time for `git blame` in one request. A blame over a thousand commits takes about 50 ms.
const BLAME_TIME_BUDGET: Duration = Duration::from_secs(2);
/// How long a `hafen why` request waits for an earlier one to finish.
const BLAME_CACHE_LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of files on which one request runs `git blame`.
const MAX_BLAMED_FILES: usize = 16;

type WhyResult<T> = Result<T, ApiError>;

/// All reasons for the placement of a resource. `backend` has the state and the events that the caller may read, and
/// `graph` returns the plan for that state.
pub(crate) async fn why(
    daemon: &Daemon,
    backend: &dyn ClusterBackend,
    graph: impl FnOnce() -> Arc<hafen_plan::Graph> + Send + 'static,
    resource: ResourceId,
    why_not_node: Option<NodeId>,
) -> WhyResult<WhyView> {
    let mut cache = lock_blame_cache(daemon).await?;
    let state = backend.state();
    let events = backend.events().newest(usize::MAX);
    let balancers = balancer_views_of(&state, &daemon.collected_facts().proxy_reports, &resource);
    let task = tokio::task::spawn_blocking(move || {
        let graph = graph();
        let spec = state.spec().ok_or_else(ApiError::no_manifests)?;
        let deadline = Instant::now() + WHAT_IF_PLANNING_BUDGET;

        let mut view =
            verdicts::why_view(spec, &state, &graph, &resource, why_not_node.as_ref(), &|| Instant::now() < deadline)?;
        for instance in &mut view.instances {
            let latest_position = chain::latest_event_position(&events, &instance.instance);
            instance.story =
                latest_position.map(|position| chain::cause_chain(&events, position, Some(spec))).unwrap_or_default();
        }
        Ok::<_, ApiError>(view)
    });
    let mut view = WhyView { balancers, ..task.await.map_err(ApiError::internal)?? };
    if backend.leadership().leader.is_none() {
        verdicts::mark_as_outdated(&mut view);
    }
    view.commits = find_commits_for_lines(daemon, &mut cache, referenced_manifest_locations(&view)).await;
    Ok(view)
}

/// The causes of the events in one log entry.
pub(crate) async fn why_event(
    daemon: &Daemon,
    backend: &dyn ClusterBackend,
    index: LogIndex,
) -> WhyResult<EventWhyView> {
    let mut cache = lock_blame_cache(daemon).await?;
    let events = backend.events().newest(usize::MAX);
    let state = backend.state();
    let spec = state.spec();
    let positions = events.iter().enumerate().filter(|(_, event)| event.index == index).map(|(position, _)| position);
    let cause_chains: Vec<Vec<ChainLink>> =
        positions.map(|position| chain::cause_chain(&events, position, spec.map(AsRef::as_ref))).collect();
    if cause_chains.is_empty() {
        return Err(unknown_event_error(&events, index, state.index, &daemon.node_config().name));
    }
    let locations = cause_chains.iter().flatten().flat_map(manifest_locations_of_cause).collect();
    Ok(EventWhyView {
        api_version: Default::default(),
        kind: Default::default(),
        index: index.0,
        commits: find_commits_for_lines(daemon, &mut cache, locations).await,
        stories: cause_chains,
        manifests_changed_since: events.iter().any(|event| event.kind == EventKind::Target && event.index > index),
    })
}

fn unknown_event_error(events: &[Event], index: LogIndex, newest_index: LogIndex, node: &NodeId) -> ApiError {
    let error = ApiError::new(ErrorCode::NoSuchObject, format!("{node} has no event with index {index}"));
    match events.first().map(|event| event.index) {
        Some(oldest_index) if index < oldest_index => {
            error.hint(format!("the oldest event on {node} is {oldest_index}; try another node"))
        }
        _ if index > newest_index => error.hint(format!("the latest log index is {newest_index}")),
        Some(_) | None => error.hint("not every log index has an event; `hafen events` lists the events"),
    }
}

/// Like [`find_commits_for_lines`], but returns an empty list if other requests hold the blame cache for too long.
pub(crate) async fn blame_lines(daemon: &Daemon, locations: BTreeSet<String>) -> Vec<LineCommit> {
    let Ok(mut cache) = lock_blame_cache(daemon).await else { return Vec::new() };
    find_commits_for_lines(daemon, &mut cache, locations).await
}

async fn lock_blame_cache(daemon: &Daemon) -> WhyResult<tokio::sync::MutexGuard<'_, BlameCache>> {
    let result = tokio::time::timeout(BLAME_CACHE_LOCK_TIMEOUT, daemon.blame_cache().lock()).await;
    result.map_err(|_| {
        ApiError::new(ErrorCode::TimedOut, "this node is busy with other `hafen why` requests")
            .hint("try again, or use another node")
    })
}

/// All manifest locations and revisions that an answer refers to.
fn referenced_manifest_locations(view: &WhyView) -> BTreeSet<String> {
    let mut locations = BTreeSet::new();
    for instance in &view.instances {
        locations.extend(instance.verdict.at.clone());
        locations.extend(
            instance.contributions.iter().chain(&instance.promotion).filter_map(|contribution| contribution.at.clone()),
        );
        locations.extend(instance.story.iter().flat_map(manifest_locations_of_cause));
    }
    locations.extend(
        view.otherwise.iter().flat_map(|alternative| &alternative.changes).filter_map(|change| change.at.clone()),
    );
    locations
}

/// The manifest location and the commit that one step in the explanation of an event refers to.
fn manifest_locations_of_cause(link: &ChainLink) -> impl Iterator<Item = String> {
    link.rule.iter().map(|rule| rule.at.clone()).chain(link.revision.clone())
}

/// Finds a commit for each location. For `file:line:column` it is the commit that last changed that line of the target.
/// For an abbreviated commit id it is that commit. Commits that are not found in time are left out.
async fn find_commits_for_lines(
    daemon: &Daemon,
    cache: &mut BlameCache,
    locations: BTreeSet<String>,
) -> Vec<LineCommit> {
    let state = daemon.log().state();
    let Some(target) = target_revision(&state) else { return Vec::new() };
    if cache.revision.as_ref() != Some(&target) {
        *cache = BlameCache { revision: Some(target.clone()), ..BlameCache::default() };
    }
    let mut commit_by_line = std::mem::take(&mut cache.commit_by_line);
    let task = run_git(daemon.repo(), move |repo| {
        blame_uncached_lines(repo, &target, &locations, &mut commit_by_line);
        let mut commits = Vec::new();
        for location in &locations {
            let commit = match parse_file_and_line(location) {
                Some((file, line)) => commit_by_line.get(&(file.to_owned(), line)).cloned().flatten(),
                None => repo.find_commit_by_id_prefix(location).unwrap_or_default(),
            };
            if let Some(commit) = commit {
                commits.push(line_commit(location, commit));
            }
        }
        Ok((commits, commit_by_line))
    });
    let Ok((commits, commit_by_line)) = task.await else { return Vec::new() };
    cache.commit_by_line = commit_by_line;
    commits
}

/// Runs `git blame` for the lines that are not in the cache yet. Stops after [`BLAME_TIME_BUDGET`].
fn blame_uncached_lines(
    repo: &Repo,
    target: &Revision,
    locations: &BTreeSet<String>,
    cached_lines: &mut BTreeMap<(String, u32), Option<CommitInfo>>,
) {
    let deadline = Instant::now() + BLAME_TIME_BUDGET;
    let mut uncached_lines_by_file: BTreeMap<&str, BTreeSet<u32>> = BTreeMap::new();
    for (file, line) in locations.iter().filter_map(|location| parse_file_and_line(location)) {
        if !cached_lines.contains_key(&(file.to_owned(), line)) {
            uncached_lines_by_file.entry(file).or_default().insert(line);
        }
    }
    for (file, lines) in uncached_lines_by_file.into_iter().take(MAX_BLAMED_FILES) {
        let time_left = deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() {
            return;
        }
        match repo.blame(target, file, &lines, time_left) {
            Ok(mut commits_by_line) => {
                cached_lines
                    .extend(lines.into_iter().map(|line| ((file.to_owned(), line), commits_by_line.remove(&line))));
            }
            // Do not cache this failure, because this node may still be downloading the target's git objects.
            Err(error) => tracing::info!(file, %error, "git blame failed"),
        }
    }
}

fn line_commit(location: &str, commit: CommitInfo) -> LineCommit {
    LineCommit {
        at: location.to_owned(),
        revision: commit.revision.to_string(),
        author: commit.author,
        subject: commit.subject,
        time: commit.unix_seconds,
    }
}
