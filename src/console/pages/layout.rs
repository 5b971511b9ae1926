//! The HTML skeleton and the navigation bar that surround every page.

use super::widgets::{author_name, icon, render_backticks_as_code, time_element};
use hafen_api::transport::cache::CachedStatus;
use hafen_api::types::{SessionView, StatusView};
use maud::{DOCTYPE, Markup, PreEscaped, html};

/// How many names the search field suggests. Other names can still be typed.
const MAX_SEARCH_SUGGESTIONS: usize = 300;

pub struct Page {
    pub title: String,
    /// Identifies what the title says, apart from estimated durations. When the key of an open page changes, the script
    /// announces the title to screen readers. They would never fall silent if each new estimate were announced.
    pub announcement_key: String,
    /// The URL of the tab that is highlighted in the navigation bar.
    pub tab_url: &'static str,
    /// The content of the `<main>` element.
    pub content: Markup,
    /// Whether some results were not ready, so that rendering the page again will show more.
    pub has_pending_results: bool,
}

/// A message about the last action, with a link that undoes it.
pub struct FlashMessage {
    pub text: String,
    pub undo_link: Option<String>,
}

/// Whether a page is static or receives live updates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PageUpdateMode {
    /// The page shows the state at the time when it was loaded, and gets no updates.
    Snapshot,
    /// The event stream keeps the page up to date.
    Live,
}

impl Page {
    pub fn new(title: &str, tab_url: &'static str, content: Markup) -> Self {
        Self {
            // The title of a browser tab is plain text.
            title: title.replace('`', ""),
            announcement_key: title.to_owned(),
            tab_url,
            content,
            has_pending_results: false,
        }
    }
}

pub fn main_element(page: &Page) -> Markup {
    html! { main #main data-title=(page.title) data-announcement-key=(page.announcement_key) { (page.content) } }
}

/// A page without navigation, for somebody who may not be signed in.
pub fn document_without_navigation(page: &Page) -> Markup {
    html_document(&page.title, "hafen", main_element(page))
}

/// A page with the navigation bar.
pub fn document_with_navigation(
    cached_status: &CachedStatus,
    session: &SessionView,
    page: &Page,
    flash_message: Option<FlashMessage>,
) -> Markup {
    let cluster = cached_status.status.cluster.as_deref().unwrap_or("hafen");
    let mut tabs = vec![("/", "Cluster"), (super::guests::GUESTS_PATH, "VMs"), ("/what-if", "What if")];
    if session.may_act {
        tabs.push(("/edit", "Manifests"));
    }
    let search_suggestions = super::search::suggestions(cached_status).into_iter();
    let body = html! {
        a.skip href="#main" { "Skip to content" }
        header.bar {
            a.home href="/" { (icon("pier")) (cluster) }
            nav aria-label="Console" {
                @for (href, name) in tabs {
                    a href=(href) aria-current=[(href == page.tab_url).then_some("page")] { (name) }
                }
            }
            form.go role="search" action="/go" {
                input #go name="name" list="names" placeholder="Go to…" autocomplete="off"
                    aria-label="Go to a service, group, node or address";
                kbd aria-hidden="true" { "/" }
                datalist #names { @for name in search_suggestions.take(MAX_SEARCH_SUGGESTIONS) { option { (name) } } }
            }
            (last_updated_indicator(&cached_status.status, PageUpdateMode::Snapshot))
            details.menu.me name="menu" {
                summary { (author_name(&session.author)) }
                ul {
                    li {
                        "Access: " (super::auth::access_label(session))
                        " until " (time_element(session.ends_ms, cached_status.status.now_ms))
                    }
                    @if session.may_act { li { a href="/sessions" { "Sessions" } } }
                    li { form method="post" action="/logout" { button.b { "Sign out" } } }
                }
            }
        }
        @if let Some(FlashMessage { text, undo_link }) = flash_message {
            .said role="status" {
                span { (render_backticks_as_code(&text)) } @if let Some(url) = undo_link { a.b href=(url) { "Undo…" } }
            }
        }
        (main_element(page))
        dialog aria-labelledby="act-is" {}
    };
    html_document(&page.title, cluster, body)
}

/// Renders the line that says how recent the page is, and which node served it.
pub fn last_updated_indicator(status: &StatusView, update_mode: PageUpdateMode) -> Markup {
    html! {
        p #stamp .stamp.old[status.leader.is_none()] {
            i {}
            span {
                span #age {
                    @if update_mode == PageUpdateMode::Live {
                        "live"
                    } @else {
                        "as of " (time_element(status.now_ms, status.now_ms))
                    }
                }
                " from " (status.node) " · "
                @if let Some(leader) = &status.leader { "leader " (leader) } @else { "no quorum" }
                " · log index " (status.index)
            }
        }
    }
}

fn html_document(title: &str, site_name: &str, body: Markup) -> Markup {
    let title_suffix = format!(" · {site_name}");
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) (title_suffix) }
                link rel="icon" href="/icon.svg";
                link rel="stylesheet" href="/console.css";
                script src="/console.js" defer {}
            }
            body data-title-suffix=(title_suffix) {
                (PreEscaped(include_str!("../assets/marks.svg"))) (body) p #news .vh role="status" {}
            }
        }
    }
}
