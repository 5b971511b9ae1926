//! Gathers what the pages that follow the cluster show, and sends them anew when it changes.

use super::pages::{cluster, guests, service, what_if};
use super::{ConsoleBackend, ConsoleState, CurrentSession, PageResult, WebConsole, parse_form};
use crate::auth;
use crate::pages::auth as errors;
use crate::pages::failure_details::{FailureDetails, ManifestExcerpt};
use crate::pages::layout::{self, Page};
use crate::pages::widgets::{PageContext, PageQuery, link};
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Redirect, Response};
use futures_util::StreamExt;
use hafen_api::report::text::resource_of;
use hafen_api::transport::cache::{CachedStatus, losses};
use hafen_api::transport::lock;
use hafen_api::{ApiError, ErrorCode, operate};
use hafen_manifest::excerpt::DocumentExcerpt;
use hafen_model::{InstanceId, Kind};
use hafen_net::EndlessResponse;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{OnceCell, watch};

/// A page that hears nothing for 5 s says that it is old.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// How long one rendering tries losses. The stream brings the rest.
const LOSSES_TIME_BUDGET: Duration = Duration::from_secs(1);
const MAP_LOSSES_TIME_BUDGET: Duration = Duration::from_millis(30);
/// More different pages than people have open. Viewers choose the addresses.
const MAX_CACHED_PAGES: usize = 100;

/// The pages of one [`CachedStatus`], by address and by whether their reader may act.
pub type PageCache = Mutex<(Option<Arc<CachedStatus>>, BTreeMap<(String, bool), Arc<OnceCell<Arc<Page>>>>)>;

pub async fn live_page<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    Extension(session): CurrentSession,
    uri: Uri,
) -> PageResult {
    let page = console.render(&*console.current_status().await?, &uri, session.may_act).await?;
    console.show(&session, &page).await
}

#[derive(Deserialize)]
pub struct SearchQuery {
    name: String,
}

pub async fn go_to_name<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    Query(SearchQuery { name }): Query<SearchQuery>,
) -> PageResult {
    let (state, name) = (console.backend.state(), name.trim());
    let location = match state.nodes.contains_key(name) {
        true => link("/", &[("node", name)]),
        false => format!("/s/{}", operate::resolve_resource(&state, name)?),
    };
    Ok(Redirect::to(&location).into_response())
}

impl<B: ConsoleBackend> WebConsole<B> {
    async fn render(&self, current: &CachedStatus, uri: &Uri, may_act: bool) -> Result<Page, ApiError> {
        let query: PageQuery = parse_form(uri.query().unwrap_or_default())?;
        let ctx = PageContext { current, query: &query, may_act };
        if let Some(name) = uri.path().strip_prefix("/s/") {
            let resource = operate::resolve_resource(&current.state, name)?;
            let name = current.state.spec().and_then(|spec| spec.primitives_of(&resource).pop()).unwrap_or(&resource);
            let (why, evidence) =
                (self.backend.why(name.clone(), None).await?, self.load_evidence(ctx, name.as_str()).await);
            return Ok(service::service_page(ctx, &why, evidence.as_ref(), &self.backend.events().history()));
        }
        if let Some(name) = uri.path().strip_prefix(guests::GUESTS_PATH) {
            let Some(name) = name.strip_prefix('/') else { return Ok(guests::guest_list_page(ctx)) };
            let guest = current.status.guests.iter().find(|guest| guest.name == name);
            let not_found = || ApiError::new(ErrorCode::NoSuchObject, format!("there is no guest `{name}`"));
            return Ok(guests::guest_page(ctx, guest.ok_or_else(not_found)?));
        }
        if uri.path() == "/what-if" {
            return Ok(what_if::what_if_page(
                ctx,
                &losses(&self.backend, query.lost.clone(), LOSSES_TIME_BUDGET).await?,
            ));
        }
        if query.at.is_some() || query.time.is_some() {
            return cluster::historical_page(ctx, &self.backend.events().history());
        }
        let evidence = match current.overview.problems.first().and_then(|problem| problem.instance.as_ref()) {
            Some(instance) => self.load_evidence(ctx, resource_of(instance)).await,
            None => None,
        };
        let losses = match cluster::shows_losses(current) {
            true => losses(&self.backend, None, MAP_LOSSES_TIME_BUDGET).await.ok(),
            false => None,
        };
        Ok(cluster::cluster_page(
            ctx,
            evidence.as_ref(),
            losses.as_ref(),
            &self.backend.events().newest(cluster::MAX_EVENTS_READ),
            &self.backend.events().history(),
        ))
    }

    async fn load_evidence(
        &self,
        PageContext { current, may_act, .. }: PageContext<'_>,
        name: &str,
    ) -> Option<FailureDetails> {
        let (origin, target) =
            (current.state.spec().filter(|_| may_act)?.origin(Kind::Resource, name)?, current.state.target.as_ref()?);
        let records = current.state.history.iter().filter(|(key, _)| key.instance.resource.as_str() == name);
        let last_node =
            records.max_by_key(|(_, record)| (record.fail_count > 0, record.at_ms)).map(|(key, _)| key.node.clone());
        let load_excerpt = async {
            let file = self.backend.read_file(target.revision.clone(), origin.file.clone()).await?;
            let excerpt = DocumentExcerpt::at_line(&file.text, Some(origin.line));
            let lines: Vec<(u32, String)> =
                (excerpt.first_line()..).zip(excerpt.text.lines().map(str::to_owned)).collect();
            let locations = lines.iter().map(|(number, _)| format!("{}:{number}:1", origin.file)).collect();
            Ok(ManifestExcerpt {
                location: origin.to_string(),
                lines,
                commits: self.backend.blame_lines(locations).await,
            })
        };
        let (output, excerpt) = tokio::join!(self.backend.output(InstanceId::plain(name), last_node), load_excerpt);
        Some(FailureDetails { output, excerpt })
    }

    /// Renders a page once for all who have it open.
    async fn render_cached(&self, current: &Arc<CachedStatus>, uri: &Uri, may_act: bool) -> Arc<Page> {
        let key = (uri.to_string(), may_act);
        let cell = {
            let mut cache = lock(&self.page_cache);
            if cache.0.as_ref().is_none_or(|cached_for| !Arc::ptr_eq(cached_for, current))
                || cache.1.len() > MAX_CACHED_PAGES
            {
                *cache = (Some(Arc::clone(current)), BTreeMap::new());
            }
            Arc::clone(cache.1.entry(key.clone()).or_default())
        };
        let render_page = || async {
            Arc::new(self.render(current, uri, may_act).await.unwrap_or_else(|error| errors::error(&error)))
        };
        let page = Arc::clone(cell.get_or_init(render_page).await);
        if page.is_incomplete {
            lock(&self.page_cache).1.remove(&key);
        }
        page
    }
}

#[derive(Deserialize)]
pub struct LiveStreamQuery {
    page: String,
}

/// One open page.
struct PageSubscriber<B> {
    console: Arc<WebConsole<B>>,
    headers: HeaderMap,
    /// None: only its stamp is live.
    uri: Option<Uri>,
    changes: watch::Receiver<u64>,
    last_sent: Option<Arc<Page>>,
    /// As long as the last rendering took, so that pages never take a whole core from a failover.
    pause: Duration,
}

pub async fn event_stream<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    headers: HeaderMap,
    Query(LiveStreamQuery { page }): Query<LiveStreamQuery>,
) -> Response {
    let uri = page.parse().ok().filter(|uri: &Uri| {
        matches!(uri.path(), "/" | "/what-if")
            || ["/s/", guests::GUESTS_PATH].iter().any(|prefix| uri.path().starts_with(prefix))
    });
    let changes = console.backend.cache().subscribe();
    let subscriber = PageSubscriber { console, headers, uri, changes, last_sent: None, pause: Duration::ZERO };
    let event_batches = futures_util::stream::unfold(Some(subscriber), |subscriber| async {
        let mut subscriber = subscriber?;
        Some(match subscriber.next_events().await {
            Some(events) => (events, Some(subscriber)),
            None => (vec![Event::default().event("end").data("end")], None),
        })
    });
    (
        Extension(EndlessResponse),
        Sse::new(event_batches.flat_map(futures_util::stream::iter).map(Ok::<_, std::convert::Infallible>)),
    )
        .into_response()
}

impl<B: ConsoleBackend> PageSubscriber<B> {
    /// None: the session has ended.
    async fn next_events(&mut self) -> Option<Vec<Event>> {
        let _changed_or_not = tokio::join!(
            tokio::time::timeout(KEEP_ALIVE_INTERVAL, self.changes.changed()),
            tokio::time::sleep(self.pause)
        );
        let (session, started_at) = (auth::find_session(&*self.console.backend, &self.headers)?, Instant::now());
        let Ok(current) = self.console.current_status().await else { return Some(Vec::new()) };
        let event = |name, html: maud::Markup| Event::default().event(name).data(html.0.replace('\r', ""));
        let mut events = Vec::new();
        if let Some(uri) = &self.uri {
            let page = self.console.render_cached(&current, uri, session.may_act).await;
            if self
                .last_sent
                .as_ref()
                .is_none_or(|previous| !Arc::ptr_eq(previous, &page) && previous.main.0 != page.main.0)
            {
                events.push(event("main", layout::main_element(&page)));
            }
            if page.is_incomplete {
                self.changes.mark_changed();
            }
            self.last_sent = Some(page);
        }
        events.push(event("stamp", layout::freshness_stamp(&current.status, true)));
        self.pause = started_at.elapsed().min(KEEP_ALIVE_INTERVAL);
        Some(events)
    }
}
