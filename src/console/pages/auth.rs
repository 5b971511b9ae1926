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

pub(super) fn access_label(session: &SessionView) -> &'static str {
    if session.may_act { "read-write" } else { "read-only" }
}

pub fn sign_in_help_page(title: &str, node: &NodeId) -> Page {
    let body = html! {
        p { "Run this command and open the link that it prints. The link works once and expires in 5 minutes." }
        p { code.cmd { "ssh " (node) " hafen login" } }
        p.soft { "To sign in on a phone, add " code { "--qr" } " and scan the QR code." }
    };
    plain_page(title, body)
}

pub fn confirm_sign_in_page(session: &SessionView) -> Page {
    let body = html! {
        p {
            (session.user) " created this link on " (session.node) " at "
            (time_element(session.made_ms, session.made_ms))
            ". It gives you " (access_label(session)) " access until "
            (time_element(session.ends_ms, session.made_ms)) "."
        }
        form.row method="post" { button.b.main { "Sign in" } a.b.plain href="/login" { "Cancel" } }
    };
    plain_page(&format!("Sign in as {}?", author_name(&session.author)), body)
}

pub fn error_page(error: &ApiError) -> Page {
    plain_page("The request failed", html! { (error_box(error)) p { a.b href="/" { "Back to the cluster" } } })
}

pub fn sessions_page(view: &SessionsView, current_session: &SessionView, status: &StatusView, now_ms: u64) -> Page {
    let content = html! {
        header.title { h1 { "Sessions" } code.cmd { "hafen sessions" } }
        table.facts {
            thead {
                tr { th { "User" } th { "Created by" } th { "Access" } th { "Expires" } th { span.vh { "Actions" } } }
            }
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
                    td { (access_label(session)) }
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
