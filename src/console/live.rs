//! Gathers what the pages that follow the cluster show, and sends them anew when it changes.

use super::pages::evidence::{Evidence, Lines};
use super::pages::frame::{self, Page};
use super::pages::parts::{Look, Sight, link};
use super::pages::{cluster, door as errors, guests, service, what_if};
use super::{Answer, Console, The, Who, door, read};
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Redirect, Response};
use futures_util::StreamExt;
use hafen_api::report::sentences::resource_of;
use hafen_api::transport::backend::lock;
use hafen_api::transport::cache::{Present, losses};
use hafen_api::{ApiError, Backend, ErrorCode, operate};
use hafen_manifest::excerpt::Excerpt;
use hafen_model::{InstanceId, Kind};
use hafen_net::Endless;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{OnceCell, watch};

/// A page that hears nothing for 5 s says that it is old.
const BEAT: Duration = Duration::from_secs(2);
/// How long one rendering tries losses. The stream brings the rest.
const LOSSES_TIME: Duration = Duration::from_secs(1);
const LOSSES_TIME_OF_MAP: Duration = Duration::from_millis(30);
/// More different pages than people have open. Viewers choose the addresses.
const MAX_SHARED: usize = 100;

/// The pages of one [`Present`], by address and by whether their reader may act.
pub type Shared = Mutex<(Option<Arc<Present>>, BTreeMap<(String, bool), Arc<OnceCell<Arc<Page>>>>)>;

pub async fn page<B: Backend>(State(console): The<B>, Extension(who): Who, uri: Uri) -> Answer {
    let page = console.render(&*console.now().await?, &uri, who.may_act).await?;
    console.show(&who, &page).await
}

#[derive(Deserialize)]
pub struct Named {
    name: String,
}

pub async fn go<B: Backend>(State(console): The<B>, Query(Named { name }): Query<Named>) -> Answer {
    let (state, name) = (console.backend.state(), name.trim());
    let to = match state.nodes.contains_key(name) {
        true => link("/", &[("node", name)]),
        false => format!("/s/{}", operate::known_resource(&state, name)?),
    };
    Ok(Redirect::to(&to).into_response())
}

impl<B: Backend> Console<B> {
    async fn render(&self, now: &Present, uri: &Uri, may_act: bool) -> Result<Page, ApiError> {
        let (look, past): (Look, _) = (read(uri.query().unwrap_or_default())?, &self.backend.kept().past);
        let sight = Sight { now, look: &look, may_act };
        if let Some(name) = uri.path().strip_prefix("/s/") {
            let known = operate::known_resource(&now.state, name)?;
            let name = now.state.spec().and_then(|spec| spec.primitives_of(&known).pop()).unwrap_or(&known);
            let (why, evidence) =
                (self.backend.why(name.clone(), None).await?, self.evidence(sight, name.as_str()).await);
            return Ok(service::page(sight, &why, evidence.as_ref(), &lock(past)));
        }
        if let Some(name) = uri.path().strip_prefix(guests::TAB) {
            let Some(name) = name.strip_prefix('/') else { return Ok(guests::list(sight)) };
            let guest = now.status.guests.iter().find(|guest| guest.name == name);
            let unknown = || ApiError::new(ErrorCode::NoSuchObject, format!("there is no guest `{name}`"));
            return Ok(guests::one(sight, guest.ok_or_else(unknown)?));
        }
        if uri.path() == "/what-if" {
            return Ok(what_if::page(sight, &losses(&self.backend, look.lost.clone(), LOSSES_TIME).await?));
        }
        if look.at.is_some() || look.time.is_some() {
            return cluster::earlier(sight, &lock(past));
        }
        let evidence = match now.overview.problems.first().and_then(|problem| problem.instance.as_ref()) {
            Some(instance) => self.evidence(sight, resource_of(instance)).await,
            None => None,
        };
        let losses = match cluster::shows_losses(now) {
            true => losses(&self.backend, None, LOSSES_TIME_OF_MAP).await.ok(),
            false => None,
        };
        Ok(cluster::page(
            sight,
            evidence.as_ref(),
            losses.as_ref(),
            &self.backend.recent_events(cluster::EVENTS_READ),
            &lock(past),
        ))
    }

    async fn evidence(&self, Sight { now, may_act, .. }: Sight<'_>, name: &str) -> Option<Evidence> {
        let (at, target) =
            (now.state.spec().filter(|_| may_act)?.origin(Kind::Resource, name)?, now.state.target.as_ref()?);
        let runs = now.state.history.iter().filter(|(key, _)| key.instance.resource.as_str() == name);
        let last =
            runs.max_by_key(|(_, record)| (record.fail_count > 0, record.at_ms)).map(|(key, _)| key.node.clone());
        let lines = async {
            let file = self.backend.text(target.revision.clone(), at.file.clone()).await?;
            let excerpt = Excerpt::of(&file.text, Some(at.line));
            let lines: Vec<(u32, String)> =
                (excerpt.first_line()..).zip(excerpt.text.lines().map(str::to_owned)).collect();
            let places = lines.iter().map(|(number, _)| format!("{}:{number}:1", at.file)).collect();
            Ok(Lines { at: at.to_string(), lines, commits: self.backend.commits(places).await })
        };
        let (output, lines) = tokio::join!(self.backend.output(InstanceId::plain(name), last), lines);
        Some(Evidence { output, lines })
    }

    /// Renders a page once for all who have it open.
    async fn shared(&self, now: &Arc<Present>, uri: &Uri, may_act: bool) -> Arc<Page> {
        let key = (uri.to_string(), may_act);
        let cell = {
            let mut shared = lock(&self.shared);
            if shared.0.as_ref().is_none_or(|of| !Arc::ptr_eq(of, now)) || shared.1.len() > MAX_SHARED {
                *shared = (Some(Arc::clone(now)), BTreeMap::new());
            }
            Arc::clone(shared.1.entry(key.clone()).or_default())
        };
        let made =
            || async { Arc::new(self.render(now, uri, may_act).await.unwrap_or_else(|error| errors::error(&error))) };
        let page = Arc::clone(cell.get_or_init(made).await);
        if page.unfinished {
            lock(&self.shared).1.remove(&key);
        }
        page
    }
}

#[derive(Deserialize)]
pub struct Followed {
    page: String,
}

/// One open page.
struct Follower<B> {
    console: Arc<Console<B>>,
    headers: HeaderMap,
    /// None: only its stamp is live.
    uri: Option<Uri>,
    changes: watch::Receiver<u64>,
    sent: Option<Arc<Page>>,
    /// As long as the last rendering took, so that pages never take a whole core from a failover.
    pause: Duration,
}

pub async fn stream<B: Backend>(
    State(console): The<B>,
    headers: HeaderMap,
    Query(Followed { page }): Query<Followed>,
) -> Response {
    let uri = page.parse().ok().filter(|uri: &Uri| {
        matches!(uri.path(), "/" | "/what-if") || ["/s/", guests::TAB].iter().any(|it| uri.path().starts_with(it))
    });
    let mut changes = console.backend.kept().changes.subscribe();
    changes.mark_changed();
    let follower = Follower { console, headers, uri, changes, sent: None, pause: Duration::ZERO };
    let news = futures_util::stream::unfold(Some(follower), |follower| async {
        let mut follower = follower?;
        Some(match follower.next().await {
            Some(events) => (events, Some(follower)),
            None => (vec![Event::default().event("end").data("end")], None),
        })
    });
    (Extension(Endless), Sse::new(news.flat_map(futures_util::stream::iter).map(Ok::<_, std::convert::Infallible>)))
        .into_response()
}

impl<B: Backend> Follower<B> {
    /// None: the session has ended.
    async fn next(&mut self) -> Option<Vec<Event>> {
        let _changed_or_not =
            tokio::join!(tokio::time::timeout(BEAT, self.changes.changed()), tokio::time::sleep(self.pause));
        let (who, began) = (door::session(&*self.console.backend, &self.headers)?, Instant::now());
        let Ok(now) = self.console.now().await else { return Some(Vec::new()) };
        let event = |name, html: maud::Markup| Event::default().event(name).data(html.0.replace('\r', ""));
        let mut events = Vec::new();
        if let Some(uri) = &self.uri {
            let page = self.console.shared(&now, uri, who.may_act).await;
            if self.sent.as_ref().is_none_or(|sent| !Arc::ptr_eq(sent, &page) && sent.main.0 != page.main.0) {
                events.push(event("main", frame::main(&page)));
            }
            if page.unfinished {
                self.changes.mark_changed();
            }
            self.sent = Some(page);
        }
        events.push(event("stamp", frame::stamp(&now.status, true)));
        self.pause = began.elapsed().min(BEAT);
        Some(events)
    }
}
