//! The pages about guests: their list, and one guest with its screen.

use super::actions::{has_stop_override, move_form_url};
use super::cluster::suggested_steps_list;
use super::edit::EditQuery;
use super::layout::Page;
use super::widgets::{
    PageContext, icon, operation_button, page_header_with_icon, render_backticks_as_code, section, time_element,
};
use hafen_api::report::text::{button_label_and_cli_command, parse_file_and_line};
use hafen_api::transport::backend::GuestConsoleKind;
use hafen_api::types::{DiskView, GuestState, GuestView, Operation, OverviewView};
use hafen_model::Kind;
use hafen_model::spec::guest::SizeMib;
use maud::{DOCTYPE, Markup, html};

pub const GUESTS_PATH: &str = "/machines";

fn state_icon(guest: &GuestView) -> &'static str {
    match guest.parsed_state() {
        _ if guest.problem.is_some() => "fail",
        Some(GuestState::Running) => "run",
        Some(GuestState::Failed) => "fail",
        Some(GuestState::Stopped) => "held",
        Some(GuestState::Starting | GuestState::Stopping | GuestState::Moving) | None => "start",
    }
}

fn guest_disks<'a>(
    ctx: PageContext<'a>,
    guest: &'a GuestView,
) -> impl Iterator<Item = (&'a String, Option<&'a DiskView>)> {
    guest.disks.iter().map(|name| (name, ctx.cached_status.status.disks.iter().find(|disk| disk.name == *name)))
}

/// The operation that fits the state of a guest, with its label. None if the guest waits for something else.
fn main_operation(guest: &GuestView, is_stopped_by_operator: bool) -> Option<(String, Operation)> {
    let resource = guest.name.clone();
    if is_stopped_by_operator {
        return Some(("Start…".into(), Operation::Start { resource }));
    }
    match (&guest.problem, guest.parsed_state()) {
        (Some(_), Some(GuestState::Failed)) => {
            let cleanup = Operation::Cleanup { resource: Some(resource), node: None };
            Some((button_label_and_cli_command(&cleanup).0 + "…", cleanup))
        }
        (Some(_), Some(GuestState::Stopped)) => None,
        _ => Some(("Stop…".into(), Operation::Stop { resource })),
    }
}

fn main_operation_button(ctx: PageContext<'_>, guest: &GuestView) -> Markup {
    match main_operation(guest, has_stop_override(ctx.cached_status, &guest.name)) {
        Some((label, operation)) => operation_button(&label, operation),
        None => html! {},
    }
}

/// Why a guest does not run as desired, with the next step. Empty if it does.
fn cause_paragraph(guest: &GuestView) -> Markup {
    html! { @if let Some(cause) = guest.cause() { p.cause { (render_backticks_as_code(&cause)) } } }
}

/// Whether the steps on the start page are those for the problem of this guest.
fn has_suggested_steps(overview: &OverviewView, guest: &GuestView) -> bool {
    let (Some(problem), Some(worst_problem)) = (&guest.problem, overview.problems.first()) else { return false };
    !overview.steps.is_empty() && (&problem.node, &problem.instance) == (&worst_problem.node, &worst_problem.instance)
}

pub fn guest_list_page(ctx: PageContext<'_>) -> Page {
    let status = &ctx.cached_status.status;
    let orphaned_disks: Vec<&DiskView> = status.disks.iter().filter(|disk| disk.kept_since_ms.is_some()).collect();
    let host_findings: Vec<&String> = status.hosts.iter().flat_map(|host| &host.findings).collect();
    let orphaned_disk_table = html! {
        table.facts.guests { @for disk in &orphaned_disks { tr {
            th scope="row" { (disk.name) }
            td { (render_backticks_as_code(&disk.words())) }
            td { code.cmd { "hafen disk destroy " (disk.name) } }
        } } }
    };
    let content = html! {
        header.head {
            h1 { "Virtual machines" }
            @if ctx.offers_actions() { a.b.main href="/new-machine" { "New VM" } }
        }
        .stack {
            @if status.guests.is_empty() { p.soft { "The manifests define no " code { "VirtualMachine" } " yet." } }
            @else { table.facts.guests {
                thead {
                    tr {
                        @for title in ["Name", "Node", "Addresses", "Size", "Disks"] { th scope="col" { (title) } }
                        th scope="col" { span.vh { "Actions" } }
                    }
                }
                tbody { @for guest in &status.guests { tr {
                    th scope="row" {
                        (icon(state_icon(guest))) " " a href={ (GUESTS_PATH) "/" (guest.name) } { (guest.name) }
                    }
                    td {
                        (guest.node.as_deref().unwrap_or_default()) @if guest.parsed_state() != Some(GuestState::Running) {
                            " " span.soft { (guest.state) }
                        }
                        (cause_paragraph(guest))
                    }
                    td { @for address in &guest.addresses { p { (address) } } }
                    td { (guest.cpus) " CPU, " (SizeMib(guest.memory_mib)) }
                    td {
                        @for (name, disk) in guest_disks(ctx, guest) {
                            p { (render_backticks_as_code(&disk.map_or(name.clone(), DiskView::words))) }
                        }
                    }
                    td { @if ctx.offers_actions() { .row {
                        (main_operation_button(ctx, guest))
                        @if guest.node.is_some() {
                            a.b href={ (GUESTS_PATH) "/" (guest.name) "?show=screen" } { "VNC console" }
                        }
                    } } }
                } } }
            } }
            @if !host_findings.is_empty() {
                (section("Hosts", html! { code.cmd { "hafen vm check" } }, html! {
                    @for finding in &host_findings { p.cause { (render_backticks_as_code(finding)) } }
                }))
            }
            @if !orphaned_disks.is_empty() {
                (section("Unused disks", html! { "kept after their VM was removed" }, orphaned_disk_table))
            }
        }
    };
    Page::new("Virtual machines", GUESTS_PATH, content)
}

pub fn guest_page(ctx: PageContext<'_>, guest: &GuestView) -> Page {
    let name = &guest.name;
    let placement_map = &ctx.cached_status.overview.map;
    let map_row = placement_map.rows.iter().find(|row| row.name == *name);
    let can_move = guest.node.is_some() && guest.problem.is_none();
    let move_href = if can_move { map_row.and_then(|row| move_form_url(placement_map, row)) } else { None };
    let title = match (&guest.node, guest.parsed_state()) {
        (Some(node), _) if guest.problem.as_ref().is_some_and(|problem| problem.node.as_ref() == Some(node)) => {
            format!("{name} was last seen on {node}, which is lost")
        }
        (_, Some(GuestState::Failed)) if guest.problem.is_some() => format!("{name} has failed"),
        (Some(node), Some(GuestState::Running)) => format!("{name} is running on {node}"),
        (Some(node), Some(GuestState::Failed)) => format!("{name} has failed on {node}"),
        (Some(node), _) => format!("{name} is {} on {node}", guest.state),
        (None, _) => format!("{name} is not running"),
    };
    let manifest_location = ctx
        .cached_status
        .state
        .spec()
        .and_then(|spec| spec.origin(Kind::VirtualMachine, name))
        .map(ToString::to_string);
    let details = html! {
        (cause_paragraph(guest))
        p {
            (guest.cpus) " CPU, " (SizeMib(guest.memory_mib)) ". "
            @if !guest.addresses.is_empty() { "Addresses: " (guest.addresses.join(", ")) ". " }
            @if let Some(pending_changes) = &guest.awaits { "Pending until the next start: " (pending_changes) ". " }
            a href={ "/s/" (name) } { "Placement and events" }
        }
        @if ctx.offers_actions() { .row {
            @if let Some(href) = move_href {
                a.b href=(href) { "Move…" }
            }
            (main_operation_button(ctx, guest))
            (further_operation_buttons(guest))
            @if let Some(href) = manifest_location.as_deref().and_then(removal_url) { a.b href=(href) { "Delete…" } }
        } }
    };
    let disk_table = html! {
        table.facts { @for (name, disk) in guest_disks(ctx, guest) { tr {
            th.long scope="row" { (name) }
            td { (render_backticks_as_code(&disk.map_or("used as is".into(), DiskView::words))) }
        } } }
    };
    let content = html! {
        (page_header_with_icon(state_icon(guest), &title, details))
        @if has_suggested_steps(&ctx.cached_status.overview, guest) { (suggested_steps_list(ctx)) }
        .two {
            (console_section(ctx, guest))
            .stack {
                (section("Disks", html! {}, disk_table))
                (backup_section(ctx, guest))
                (section("Manifest", html! {}, ctx.manifest_line_link(manifest_location.as_deref())))
            }
        }
    };
    Page::new(&title, GUESTS_PATH, content)
}

fn further_operation_buttons(guest: &GuestView) -> Markup {
    let resource = || guest.name.clone();
    let is_running = guest.parsed_state() == Some(GuestState::Running);
    html! {
        @if is_running { (operation_button("Reboot…", Operation::RebootGuest { resource: resource() })) }
        @if guest.node.is_some() { (operation_button("Force stop…", Operation::PowerOffGuest { resource: resource() })) }
        @if is_running && guest.backup.is_some() {
            (operation_button("Back up…", Operation::BackUpGuest { resource: resource() }))
        }
    }
}

/// The URL of the editor, with the document at this `file:line:column` removed.
fn removal_url(location: &str) -> Option<String> {
    let (file, line) = parse_file_and_line(location)?;
    Some(EditQuery { document_line: Some(line), removes_document: Some(true), ..EditQuery::default() }.link(file))
}

fn backup_section(ctx: PageContext<'_>, guest: &GuestView) -> Markup {
    let body = html! {
        @if let Some(backup) = &guest.backup {
            @if let Some(last) = &backup.last {
                p { "Last backup: " (time_element(last.started_ms, ctx.cached_status.status.now_ms)) " " code { (last.path) } }
            } @else { p { "There is no backup yet." } }
            @if backup.in_progress { p { "A backup is in progress." } }
            @else if let Some(failure) = &backup.failure { p.cause { "The last attempt did not succeed: " (failure) } }
        } @else {
            p.soft { "To back it up, add " code { "backup: { directory: /srv/backups }" } " to its manifest." }
        }
    };
    section("Backups", html! {}, body)
}

/// The console of a guest. The URL of the iframe contains the guest's node, so the iframe reconnects after a move.
fn console_section(ctx: PageContext<'_>, guest: &GuestView) -> Markup {
    let selected_view = ctx.query.guest_console_kind.as_deref();
    let path = format!("{GUESTS_PATH}/{}", guest.name);
    let console_node = if guest.parsed_state() == Some(GuestState::Starting) { None } else { guest.node.as_ref() };
    let body = html! {
        @if !ctx.may_act {
            p.soft { "A read-only session cannot open the VNC or serial console: both can give root access." }
        }
        @else if let Some(node) = console_node {
            .stack {
                .row { @for (view_name, label) in [("screen", "VNC console"), ("serial", "Serial console")] {
                    a.b.main[selected_view == Some(view_name)] href={ (path) "?show=" (view_name) } { (label) }
                } }
                @if let Some(selected_view) = selected_view {
                    iframe.screen title={ "Console of " (guest.name) } allow="fullscreen"
                        src={ (path) "/frame?screen=" (selected_view == "screen") "&on=" (node) } {}
                }
            }
        }
        @else { p.soft { "The VNC and serial consoles are available only while the VM is running." } }
    };
    section("Console", html! { code.cmd { "hafen vm console " (guest.name) } }, body)
}

/// The HTML page inside the iframe, which runs noVNC for the screen or xterm.js for the serial line.
pub fn guest_console_document(guest: &str, kind: GuestConsoleKind) -> Markup {
    let is_screen = kind.is_screen();
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                title { (guest) }
                link rel="stylesheet" href="/console.css";
                @if !is_screen { link rel="stylesheet" href="/vendor/xterm.css"; script src="/vendor/xterm.js" {} }
                script type="module" src="/screen.js" {}
            }
            body.viewer data-guest=(guest) data-screen=(is_screen) {
                .row {
                    @if is_screen { button #reset .b { "Send Ctrl+Alt+Del" } }
                    button #full .b { "Full screen" }
                    button #again .b hidden { "Reconnect" }
                    span #note role="status" { "Connecting…" }
                    small { "Ctrl+Alt+Esc releases the keyboard" }
                }
                #screen {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_api::types::ProblemView;

    #[test]
    fn a_guest_that_cannot_start_is_not_offered_a_shutdown() {
        let problem =
            ProblemView { what: "<no KVM>".into(), next: Some("`hafen why a`".into()), ..ProblemView::default() };
        let guest = |state: GuestState, problem| GuestView {
            name: "wiki".into(),
            state: state.as_str().into(),
            problem,
            ..GuestView::default()
        };
        let operation = |guest: &GuestView| main_operation(guest, false).map(|(_, operation)| operation);
        let failed_guest = guest(GuestState::Failed, Some(problem.clone()));
        assert_eq!(operation(&failed_guest), Some(Operation::Cleanup { resource: Some("wiki".into()), node: None }));
        assert_eq!(state_icon(&failed_guest), "fail");
        let html = cause_paragraph(&failed_guest).into_string();
        assert!(html.contains("&lt;no KVM&gt;") && html.contains("<code>hafen why a</code>"), "{html}");
        assert_eq!(operation(&guest(GuestState::Stopped, Some(problem))), None);
        assert_eq!(operation(&guest(GuestState::Running, None)), Some(Operation::Stop { resource: "wiki".into() }));
    }
}
