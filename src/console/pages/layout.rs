//! What is around every page.

use super::widgets::{author_name, icon, time_element, with_code_spans};
use hafen_api::transport::cache::CachedStatus;
use hafen_api::types::{SessionView, StatusView};
use maud::{DOCTYPE, Markup, PreEscaped, html};

/// How many names the search field suggests. It finds all.
const MAX_SUGGESTIONS: usize = 300;

pub struct Page {
    pub title: String,
    /// The address of its entry in the bar.
    pub tab: &'static str,
    pub main: Markup,
    /// Another rendering will show more.
    pub is_incomplete: bool,
}

/// What was done, with the address that takes it back.
pub struct FlashMessage {
    pub text: String,
    pub undo_link: Option<String>,
}

impl Page {
    pub fn new(title: &str, tab: &'static str, main: Markup) -> Self {
        Self { title: title.to_owned(), tab, main, is_incomplete: false }
    }
}

pub fn main_element(page: &Page) -> Markup {
    html! { main #main { (page.main) } }
}

/// For somebody who may not be signed in.
pub fn bare_document(page: &Page) -> Markup {
    html_document(&page.title, "hafen", main_element(page))
}

pub fn full_document(
    current: &CachedStatus,
    session: &SessionView,
    page: &Page,
    flash: Option<FlashMessage>,
) -> Markup {
    let (cluster, map) = (current.status.cluster.as_deref().unwrap_or("hafen"), &current.overview.map);
    let tabs = [("/", "Cluster"), (super::guests::GUESTS_PATH, "Machines"), ("/what-if", "What if")]
        .into_iter()
        .chain(session.may_act.then_some(("/edit", "Manifests")));
    let names = map.nodes.iter().map(|node| &node.name).chain(map.rows.iter().map(|row| &row.name));
    let body = html! {
        a.skip href="#main" { "To the content" }
        header.bar {
            a.home href="/" { (icon("pier")) (cluster) }
            nav aria-label="Console" { @for (href, name) in tabs { a href=(href) aria-current=[(href == page.tab).then_some("page")] { (name) } } }
            form.go role="search" action="/go" {
                input #go name="name" list="names" placeholder="Go to…" autocomplete="off" aria-label="Go to a service or node";
                kbd aria-hidden="true" { "/" }
                datalist #names { @for name in names.take(MAX_SUGGESTIONS) { option { (name) } } }
            }
            (freshness_stamp(&current.status, false))
            details.menu.me name="menu" {
                summary { (author_name(&session.author)) }
                ul {
                    li { "May " @if session.may_act { "act" } @else { "read" } " until " (time_element(session.ends_ms, current.status.now_ms)) }
                    @if session.may_act { li { a href="/sessions" { "Sessions" } } }
                    li { form method="post" action="/logout" { button.b { "Sign out" } } }
                }
            }
        }
        @if let Some(FlashMessage { text, undo_link: undo }) = flash {
            .said role="status" { span { (with_code_spans(&text)) } @if let Some(undo) = undo { a.b href=(undo) { "Undo…" } } }
        }
        (main_element(page))
        dialog aria-labelledby="act-is" {}
    };
    html_document(&page.title, cluster, body)
}

/// Only the stream may say that a page is live.
pub fn freshness_stamp(status: &StatusView, is_live: bool) -> Markup {
    html! {
        p #stamp .stamp.old[status.leader.is_none()] {
            i {}
            span {
                span #age { @if is_live { "live" } @else { "as of " (time_element(status.now_ms, status.now_ms)) } }
                " from " (status.node) " · "
                @if let Some(leader) = &status.leader { "leader " (leader) } @else { "no quorum" }
                " · log " (status.index)
            }
        }
    }
}

fn html_document(title: &str, site_name: &str, body: Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · " (site_name) }
                link rel="icon" href="/icon.svg";
                link rel="stylesheet" href="/console.css";
                script src="/console.js" defer {}
            }
            body { (PreEscaped(include_str!("../assets/marks.svg"))) (body) p #news .vh role="status" {} }
        }
    }
}
