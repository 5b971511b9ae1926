//! What is around every page.

use super::parts::{name_of, prose, sign, time};
use hafen_api::transport::cache::Present;
use hafen_api::types::{SessionView, StatusView};
use maud::{DOCTYPE, Markup, PreEscaped, html};

/// How many names the search field suggests. It finds all.
const SUGGESTED: usize = 300;

pub struct Page {
    pub title: String,
    /// The address of its entry in the bar.
    pub tab: &'static str,
    pub main: Markup,
    /// Another rendering will show more.
    pub unfinished: bool,
}

/// What was done, with the address that takes it back.
pub struct Said {
    pub text: String,
    pub undo: Option<String>,
}

impl Page {
    pub fn new(title: &str, tab: &'static str, main: Markup) -> Self {
        Self { title: title.to_owned(), tab, main, unfinished: false }
    }
}

pub fn main(page: &Page) -> Markup {
    html! { main #main { (page.main) } }
}

/// For somebody who may not be signed in.
pub fn bare(page: &Page) -> Markup {
    document(&page.title, "hafen", main(page))
}

pub fn whole(now: &Present, who: &SessionView, page: &Page, said: Option<Said>) -> Markup {
    let (cluster, map) = (now.status.cluster.as_deref().unwrap_or("hafen"), &now.overview.map);
    let tabs = [("/", "Cluster"), (super::guests::TAB, "Machines"), ("/what-if", "What if")]
        .into_iter()
        .chain(who.may_act.then_some(("/edit", "Manifests")));
    let names = map.nodes.iter().map(|node| &node.name).chain(map.rows.iter().map(|row| &row.name));
    let body = html! {
        a.skip href="#main" { "To the content" }
        header.bar {
            a.home href="/" { (sign("pier")) (cluster) }
            nav aria-label="Console" { @for (to, name) in tabs { a href=(to) aria-current=[(to == page.tab).then_some("page")] { (name) } } }
            form.go role="search" action="/go" {
                input #go name="name" list="names" placeholder="Go to…" autocomplete="off" aria-label="Go to a service or node";
                kbd aria-hidden="true" { "/" }
                datalist #names { @for name in names.take(SUGGESTED) { option { (name) } } }
            }
            (stamp(&now.status, false))
            details.menu.me name="menu" {
                summary { (name_of(&who.author)) }
                ul {
                    li { "May " @if who.may_act { "act" } @else { "read" } " until " (time(who.ends_ms, now.status.now_ms)) }
                    @if who.may_act { li { a href="/sessions" { "Sessions" } } }
                    li { form method="post" action="/logout" { button.b { "Sign out" } } }
                }
            }
        }
        @if let Some(Said { text, undo }) = said {
            .said role="status" { span { (prose(&text)) } @if let Some(undo) = undo { a.b href=(undo) { "Undo…" } } }
        }
        (main(page))
        dialog aria-labelledby="act-is" {}
    };
    document(&page.title, cluster, body)
}

/// Only the stream may say that a page is live.
pub fn stamp(status: &StatusView, is_live: bool) -> Markup {
    html! {
        p #stamp .stamp.old[status.leader.is_none()] {
            i {}
            span {
                span #age { @if is_live { "live" } @else { "as of " (time(status.now_ms, status.now_ms)) } }
                " from " (status.node) " · "
                @if let Some(leader) = &status.leader { "leader " (leader) } @else { "no quorum" }
                " · log " (status.index)
            }
        }
    }
}

fn document(title: &str, of: &str, body: Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · " (of) }
                link rel="icon" href="/icon.svg";
                link rel="stylesheet" href="/console.css";
                script src="/console.js" defer {}
            }
            body { (PreEscaped(include_str!("../assets/marks.svg"))) (body) p #news .vh role="status" {} }
        }
    }
}
