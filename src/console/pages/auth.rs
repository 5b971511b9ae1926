//! The pages for signing in, the list of sessions, and the error page.

use super::layout::Page;
use super::widgets::{author_name, error_box, icon, time_element};
use hafen_api::ApiError;
use hafen_api::types::{SessionView, SessionsView, StatusView};
use hafen_model::NodeId;
use maud::{Markup, html};

fn plain_page(title: &str, body: Markup) -> Page {
    Page::new(title, "", html! { .door { p.row { (icon("pier")) b { "hafen" } } h1 { (title) } (body) } })
}

pub fn sign_in_help_page(title: &str, node: &NodeId) -> Page {
    let body = html! {
        p { "Run this where you use ssh, and open the link that it prints. It is good once, for 5 minutes." }
        p { code.cmd { "ssh " (node) " hafen login" } }
        p.soft { "On a phone: add " code { "--qr" } " and point the camera at the screen." }
    };
    plain_page(title, body)
}

pub fn confirm_sign_in_page(session: &SessionView) -> Page {
    let body = html! {
        p {
            (session.user) " made this link on " (session.node) " at " (time_element(session.made_ms, session.made_ms))
            ". You may read "
            @if session.may_act { "and act " } "until " (time_element(session.ends_ms, session.made_ms)) "."
        }
        form.row method="post" { button.b.main { "Sign in" } a.b.plain href="/login" { "That is not me" } }
    };
    plain_page(&format!("Are you {}?", author_name(&session.author)), body)
}

pub fn error_page(error: &ApiError) -> Page {
    plain_page("That did not work", html! { (error_box(error)) p { a.b href="/" { "To the cluster" } } })
}

pub fn sessions_page(view: &SessionsView, current_session: &SessionView, status: &StatusView, now_ms: u64) -> Page {
    let content = html! {
        header.title { h1 { "Sessions" } code.cmd { "hafen sessions" } }
        table.facts {
            thead { tr { th { "Who" } th { "Made by" } th { "May" } th { "Until" } th { span.vh { "End" } } } }
            @for session in &view.sessions {
                tr {
                    th.long scope="row" {
                        (session.author)
                        small {
                            @if session.id == current_session.id {
                                " this browser"
                            } @else if session.link_ends_ms.is_some() {
                                " unused link"
                            }
                        }
                    }
                    td { (session.user) " on " (session.node) }
                    td { @if session.may_act { "act" } @else { "read" } }
                    td { (time_element(session.link_ends_ms.unwrap_or(session.ends_ms), now_ms)) }
                    td.num {
                        @if status.leader.is_some() || session.local {
                            form method="post" action={ "/sessions/" (session.id) "/end" } { button.b { "End" } }
                        }
                    }
                }
            }
        }
    };
    Page::new("Sessions", "", content)
}
