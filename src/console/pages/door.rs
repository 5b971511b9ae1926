//! Signing in, sessions, and errors.

use super::frame::Page;
use super::parts::{name_of, refusal, sign, time};
use hafen_api::ApiError;
use hafen_api::types::{SessionView, SessionsView};
use hafen_model::NodeId;
use maud::{Markup, html};

fn door(title: &str, rest: Markup) -> Page {
    Page::new(title, "", html! { .door { p.row { (sign("pier")) b { "hafen" } } h1 { (title) } (rest) } })
}

pub fn how(title: &str, node: &NodeId) -> Page {
    let rest = html! {
        p { "Run this where you use ssh, and open the link that it prints. It is good once, for 5 minutes." }
        p { code.cmd { "ssh " (node) " hafen login" } }
        p.soft { "On a phone: add " code { "--qr" } " and point the camera at the screen." }
    };
    door(title, rest)
}

pub fn greet(link: &SessionView) -> Page {
    let rest = html! {
        p {
            (link.user) " made this link on " (link.node) " at " (time(link.made_ms, link.made_ms)) ". You may read "
            @if link.may_act { "and act " } "until " (time(link.ends_ms, link.made_ms)) "."
        }
        form.row method="post" { button.b.main { "Sign in" } a.b.plain href="/login" { "That is not me" } }
    };
    door(&format!("Are you {}?", name_of(&link.author)), rest)
}

pub fn error(error: &ApiError) -> Page {
    door("That did not work", html! { (refusal(error)) p { a.b href="/" { "To the cluster" } } })
}

pub fn sessions(view: &SessionsView, who: &SessionView, now_ms: u64) -> Page {
    let main = html! {
        header.title { h1 { "Sessions" } code.cmd { "hafen sessions" } }
        table.facts {
            thead { tr { th { "Who" } th { "Made by" } th { "May" } th { "Until" } th { span.vh { "End" } } } }
            @for one in &view.sessions {
                tr {
                    th.long scope="row" {
                        (one.author)
                        small { @if one.id == who.id { " this browser" } @else if one.link_ends_ms.is_some() { " unused link" } }
                    }
                    td { (one.user) " on " (one.node) }
                    td { @if one.may_act { "act" } @else { "read" } }
                    td { (time(one.link_ends_ms.unwrap_or(one.ends_ms), now_ms)) }
                    td.num { form method="post" action={ "/sessions/" (one.id) "/end" } { button.b { "End" } } }
                }
            }
        }
    };
    Page::new("Sessions", "", main)
}
