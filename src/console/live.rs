//! Serves the pages that show the live state of the cluster, and streams a new version of a page whenever it changes.

use super::pages::{cluster, events, group, guests, node, search, service, what_if};
use super::{ConsoleState, CurrentSession, PageResult, WebConsole, parse_form};
use crate::{auth, pages};

use crate::pages::failure_details::{FailureDetails, ManifestExcerpt};
use crate::pages::layout::{self, Page, PageUpdateMode};
use crate::pages::widgets::{PageContext, PageQuery};
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Redirect, Response};
use futures_util::StreamExt;
use hafen_api::report::text::resource_of;
use hafen_api::transport::cache::{CachedStatus, losses};
use hafen_api::transport::lock;
use hafen_api::types::LogsView;
use hafen_api::{ApiError, ErrorCode, operate};
use hafen_manifest::excerpt::DocumentExcerpt;
use hafen_model::{AgentRef, InstanceId, Kind, Origin, Revision};
use hafen_net::EndlessStreamMarker;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{OnceCell, watch};

/// How often an open page gets an event even if nothing changes. The browser marks a page as stale after 5 s without
/// one.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// How long rendering a page may spend on simulating failures. The event stream delivers the remaining results later.
const FAILURE_SIMULATION_TIME_BUDGET: Duration = Duration::from_secs(1);
/// How long rendering the start page may spend on simulating failures. It is short, so that the page loads quickly.
const START_PAGE_SIMULATION_BUDGET: Duration = Duration::from_millis(30);
/// The maximum number of cached pages. Clients can request any number of different URLs, so the cache needs a limit.
const MAX_CACHED_PAGES: usize = 100;
const JOURNAL_LINE_COUNT: u16 = 12;

/// The rendered pages of one [`CachedStatus`].
#[derive(Default)]
pub struct PageCache {
    status: Option<Arc<CachedStatus>>,
    pages: BTreeMap<PageCacheKey, Arc<OnceCell<Arc<Page>>>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PageCacheKey {
    uri: String,
    /// Whether the page is for a session that may run operations, and not only read.
    may_act: bool,
}

impl PageCache {
    /// The cache slot for a page. The cache is cleared first if it was filled for an older status, or if it is too
    /// large.
    fn page_cache_slot(&mut self, status: &Arc<CachedStatus>, key: PageCacheKey) -> Arc<OnceCell<Arc<Page>>> {
        let is_current = self.status.as_ref().is_some_and(|cached| Arc::ptr_eq(cached, status));
        if !is_current || self.pages.len() > MAX_CACHED_PAGES {
            self.status = Some(Arc::clone(status));
            self.pages.clear();
        }
        Arc::clone(self.pages.entry(key).or_default())
    }
}

pub async fn live_page(State(console): ConsoleState, Extension(session): CurrentSession, uri: Uri) -> PageResult {
    let page = console.render_live_page(&*console.current_status().await?, &uri, session.may_act).await?;
    console.respond_with_page(&session, &page).await
}

#[derive(Deserialize)]
pub struct SearchQuery {
    name: String,
}

/// Handles the search field: redirects to the page of a node or a resource.
pub async fn redirect_to_search_result(
    State(console): ConsoleState,
    Query(SearchQuery { name }): Query<SearchQuery>,
) -> PageResult {
    let location = search::result_url(&*console.current_status().await?, &name)?;
    Ok(Redirect::to(&location).into_response())
}

impl WebConsole {
    /// Renders the page at this address.
    async fn render_live_page(&self, cached_status: &CachedStatus, uri: &Uri, may_act: bool) -> Result<Page, ApiError> {
        let query: PageQuery = parse_form(uri.query().unwrap_or_default())?;
        let ctx = PageContext { cached_status, query: &query, may_act };
        if let Some(name) = uri.path().strip_prefix("/s/") {
            return self.render_service(ctx, name).await;
        }
        if let Some(name) = uri.path().strip_prefix(node::NODE_PATH_PREFIX) {
            return self.with_all_events(|events| node::node_page(ctx, name, events));
        }
        if uri.path() == events::EVENTS_PATH {
            let event_query = parse_form(uri.query().unwrap_or_default())?;
            return Ok(self.with_all_events(|events| events::event_log_page(ctx, &event_query, events)));
        }
        if let Some(path_suffix) = uri.path().strip_prefix(guests::GUESTS_PATH) {
            let Some(name) = path_suffix.strip_prefix('/') else { return Ok(guests::guest_list_page(ctx)) };
            let Some(guest) = cached_status.status.guests.iter().find(|guest| guest.name == name) else {
                return Err(ApiError::new(ErrorCode::NoSuchObject, format!("virtual machine `{name}` not found")));
            };
            return Ok(guests::guest_page(ctx, guest));
        }
        if uri.path() == "/what-if" {
            let losses = losses(&self.backend, query.lost_component.clone(), FAILURE_SIMULATION_TIME_BUDGET).await?;
            return Ok(what_if::what_if_page(ctx, &losses));
        }
        if query.log_index.is_some() || query.time_ms.is_some() {
            return cluster::historical_page(ctx, &self.backend.events().history());
        }
        Ok(self.render_cluster(ctx).await)
    }

    /// Passes all events that this node remembers to `render`, the newest first.
    fn with_all_events<T>(&self, render: impl FnOnce(&mut dyn Iterator<Item = &hafen_state::Event>) -> T) -> T {
        let newest_events = self.backend.events().newest(cluster::MAX_EVENTS_LOADED_PER_PAGE);
        let history = self.backend.events().history();
        render(&mut events::newest_first(&history, &newest_events))
    }

    /// Renders the page of a resource, group or clone.
    async fn render_service(&self, ctx: PageContext<'_>, name: &str) -> Result<Page, ApiError> {
        let state = &ctx.cached_status.state;
        let resource = operate::resolve_resource(state, name)?;
        let explanation = self.backend.why(resource.clone(), None).await?;
        if ctx.cached_status.status.groups.iter().any(|group| group.name == name) {
            return Ok(self.with_all_events(|events| group::group_page(ctx, &explanation, events)));
        }
        let (failure_details, journal) =
            tokio::join!(self.load_failure_details(ctx, resource.as_str()), self.load_journal(ctx, resource.as_str()));
        Ok(service::service_page(
            ctx,
            &explanation,
            failure_details.as_ref(),
            journal.as_ref(),
            &self.backend.events().history(),
        ))
    }

    /// None for a viewer, and for a resource that is no systemd unit.
    async fn load_journal(&self, ctx: PageContext<'_>, name: &str) -> Option<Result<LogsView, ApiError>> {
        let resource = ctx.cached_status.state.spec()?.resources.get(name)?;
        if !ctx.may_act || !matches!(resource.agent, AgentRef::Systemd { .. }) {
            return None;
        }
        let logs = self.backend.operator().ok()?.logs(InstanceId::plain(name), None, JOURNAL_LINE_COUNT);
        let timed_out = ApiError::new(ErrorCode::Refused, format!("a node has not answered; try `hafen logs {name}`"));
        Some(tokio::time::timeout(KEEP_ALIVE_INTERVAL, logs).await.unwrap_or(Err(timed_out)))
    }

    async fn render_cluster(&self, ctx: PageContext<'_>) -> Page {
        let failure_details =
            match ctx.cached_status.overview.problems.first().and_then(|problem| problem.instance.as_ref()) {
                Some(instance) => self.load_failure_details(ctx, resource_of(instance)).await,
                None => None,
            };
        let losses = if cluster::should_show_simulated_outages(ctx.cached_status) {
            losses(&self.backend, None, START_PAGE_SIMULATION_BUDGET).await.ok()
        } else {
            None
        };
        let events = self.backend.events().newest(cluster::MAX_EVENTS_LOADED_PER_PAGE);
        cluster::cluster_page(ctx, failure_details.as_ref(), losses.as_ref(), &events, &self.backend.events().history())
    }

    /// Loads the last output of a resource's agent, and its manifest. Viewers may see neither.
    async fn load_failure_details(&self, ctx: PageContext<'_>, name: &str) -> Option<FailureDetails> {
        if !ctx.may_act {
            return None;
        }
        let state = &ctx.cached_status.state;
        let origin = state.spec()?.origin(Kind::Resource, name)?;
        let target = state.target.as_ref()?;
        let operation_histories = state.history.iter().filter(|(key, _)| key.instance.resource.as_str() == name);
        let latest_history = operation_histories.max_by_key(|(_, history)| (history.fail_count > 0, history.at_ms));
        let last_node = latest_history.map(|(key, _)| key.node.clone());
        let (output, excerpt) = tokio::join!(
            async { self.backend.operator()?.output(InstanceId::plain(name), last_node).await },
            self.load_manifest_excerpt(&target.revision, origin)
        );
        Some(FailureDetails { output, excerpt })
    }

    /// Loads the document at `origin`, with the commit that last changed each line.
    async fn load_manifest_excerpt(&self, revision: &Revision, origin: &Origin) -> Result<ManifestExcerpt, ApiError> {
        let file = self.backend.operator()?.read_file(revision.clone(), origin.file.clone()).await?;
        let excerpt = DocumentExcerpt::at_line(&file.text, Some(origin.line));
        let lines: Vec<(u32, String)> = (excerpt.first_line()..).zip(excerpt.text.lines().map(str::to_owned)).collect();
        let locations = lines.iter().map(|(number, _)| format!("{}:{number}:1", origin.file)).collect();
        let commits = self.backend.blame_lines(locations).await;
        Ok(ManifestExcerpt { location: origin.to_string(), lines, commits })
    }

    /// Renders a page, or takes it from the cache. All browsers that show the same page share one rendering.
    async fn render_cached(&self, cached_status: &Arc<CachedStatus>, uri: &Uri, may_act: bool) -> Arc<Page> {
        let key = PageCacheKey { uri: uri.to_string(), may_act };
        let page_cache_slot = lock(&self.page_cache).page_cache_slot(cached_status, key.clone());
        let page = page_cache_slot.get_or_init(|| async {
            let result = self.render_live_page(cached_status, uri, may_act).await;
            Arc::new(result.unwrap_or_else(|error| pages::auth::error_page(&error)))
        });
        let page = Arc::clone(page.await);
        if page.has_pending_results {
            lock(&self.page_cache).pages.remove(&key);
        }
        page
    }
}

#[derive(Deserialize)]
pub struct LiveStreamQuery {
    /// The path and the query of the page that the browser shows.
    #[serde(rename = "page")]
    page_url: String,
    /// Whether the response ends after its first events, so that the browser asks again. Over HTTP/1.1 a browser opens
    /// only six connections to a server, and each stream would occupy one.
    #[serde(default, rename = "poll")]
    is_polling: bool,
}

/// A page that is open in a browser and receives updates through the event stream.
struct PageSubscriber {
    console: Arc<WebConsole>,
    headers: HeaderMap,
    /// The URL of the page to render again after each change. None for a static page, on which only the "last updated"
    /// line is replaced.
    uri: Option<Uri>,
    status_changes: watch::Receiver<u64>,
    last_sent_page: Option<Arc<Page>>,
    /// The pause before the page is rendered again. It equals the duration of the last rendering, up to
    /// `KEEP_ALIVE_INTERVAL`. So an open page cannot keep a CPU busy that the node needs for a failover.
    pause_between_renders: Duration,
}

/// Streams the updates of one open page as server-sent events, until its session ends.
pub async fn event_stream(
    State(console): ConsoleState,
    headers: HeaderMap,
    Query(LiveStreamQuery { page_url, is_polling }): Query<LiveStreamQuery>,
) -> Response {
    let uri = page_url.parse().ok().filter(is_live_page);
    let status_changes = console.backend.cache().subscribe();
    let subscriber = PageSubscriber {
        console,
        headers,
        uri,
        status_changes,
        last_sent_page: None,
        pause_between_renders: Duration::ZERO,
    };
    let event_batches = futures_util::stream::unfold(Some(subscriber), move |subscriber| async move {
        let mut subscriber = subscriber?;
        Some(match subscriber.next_events().await {
            Some(mut events) if is_polling => {
                events.push(Event::default().retry(KEEP_ALIVE_INTERVAL));
                (events, None)
            }
            Some(events) => (events, Some(subscriber)),
            None => (vec![Event::default().event("end").data("end")], None),
        })
    });
    (
        Extension(EndlessStreamMarker),
        Sse::new(event_batches.flat_map(futures_util::stream::iter).map(Ok::<_, std::convert::Infallible>)),
    )
        .into_response()
}

fn is_live_page(uri: &Uri) -> bool {
    let path = uri.path();
    ["/", "/what-if", events::EVENTS_PATH].contains(&path)
        || ["/s/", node::NODE_PATH_PREFIX, guests::GUESTS_PATH].iter().any(|prefix| path.starts_with(prefix))
}

/// An event that replaces one element of the page.
fn html_update_event(name: &str, html: maud::Markup) -> Event {
    Event::default().event(name).data(html.0.replace('\r', ""))
}

impl PageSubscriber {
    /// Waits for a change or for the next keep-alive, and returns the events to send. None: the session has ended.
    async fn next_events(&mut self) -> Option<Vec<Event>> {
        let _change_or_timeout = tokio::join!(
            tokio::time::timeout(KEEP_ALIVE_INTERVAL, self.status_changes.changed()),
            tokio::time::sleep(self.pause_between_renders)
        );
        let session = auth::find_session(&*self.console.backend, &self.headers)?;
        let started_at = Instant::now();
        let Ok(cached_status) = self.console.current_status().await else { return Some(Vec::new()) };

        let mut events = Vec::new();
        if let Some(uri) = &self.uri {
            let page = self.console.render_cached(&cached_status, uri, session.may_act).await;
            if self
                .last_sent_page
                .as_ref()
                .is_none_or(|previous| !Arc::ptr_eq(previous, &page) && previous.content.0 != page.content.0)
            {
                events.push(html_update_event("main", layout::main_element(&page)));
            }
            if page.has_pending_results {
                self.status_changes.mark_changed();
            }
            self.last_sent_page = Some(page);
        }
        events.push(html_update_event(
            "stamp",
            layout::last_updated_indicator(&cached_status.status, PageUpdateMode::Live),
        ));
        self.pause_between_renders = started_at.elapsed().min(KEEP_ALIVE_INTERVAL);
        Some(events)
    }
}
