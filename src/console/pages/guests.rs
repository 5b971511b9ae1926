//! The pages about guests: their list, one guest with its screen, and the form for a new one.

use super::actions::{has_stop_override, move_form_url};
use super::cluster::suggested_steps_list;
use super::layout::Page;
use super::widgets::{PageContext, icon, operation_button, page_header_with_icon, render_backticks_as_code, section};
use hafen_api::report::text::button_label_and_cli_command;
use hafen_api::transport::backend::GuestConsoleKind;
use hafen_api::types::{DiskView, GuestState, GuestView, Operation, OverviewView};
use hafen_model::spec::guest::{DiskLocation, SizeMib};
use hafen_model::{Kind, Spec};
use maud::{DOCTYPE, Markup, html};
use serde::Deserialize;
use std::collections::BTreeSet;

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
    let orphaned_disk_table = html! {
        table.facts.guests { @for disk in &orphaned_disks { tr {
            th scope="row" { (disk.name) }
            td { (render_backticks_as_code(&disk.words())) }
            td { code.cmd { "hafen vm disk destroy " (disk.name) } }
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
                        @for title in ["Name", "Node", "Size", "Disks"] { th scope="col" { (title) } }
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
    let details = html! {
        (cause_paragraph(guest))
        p {
            (guest.cpus) " CPU, " (SizeMib(guest.memory_mib)) ". "
            @if let Some(pending_changes) = &guest.awaits { "Pending until the next start: " (pending_changes) ". " }
            a href={ "/s/" (name) } { "Placement and events" }
        }
        @if ctx.offers_actions() { .row {
            @if let Some(href) = move_href {
                a.b href=(href) { "Move…" }
            }
            (main_operation_button(ctx, guest))
        } }
    };
    let disk_table = html! {
        table.facts { @for (name, disk) in guest_disks(ctx, guest) { tr {
            th.long scope="row" { (name) }
            td { (render_backticks_as_code(&disk.map_or("used as is".into(), DiskView::words))) }
        } } }
    };
    let manifest_location = ctx
        .cached_status
        .state
        .spec()
        .and_then(|spec| spec.origin(Kind::VirtualMachine, name))
        .map(ToString::to_string);
    let content = html! {
        (page_header_with_icon(state_icon(guest), &title, details))
        @if has_suggested_steps(&ctx.cached_status.overview, guest) { (suggested_steps_list(ctx)) }
        .two {
            (console_section(ctx, guest))
            .stack {
                (section("Disks", html! {}, disk_table))
                (section("Manifest", html! {}, ctx.manifest_line_link(manifest_location.as_deref())))
            }
        }
    };
    Page::new(&title, GUESTS_PATH, content)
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

/// The fields of the form for a new guest.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct NewGuestForm {
    pub name: String,
    image: String,
    bridge: String,
    cpus: String,
    memory: String,
    #[serde(rename = "size")]
    disk_size: String,
    /// Where the disk is stored: the path of a shared directory, or the name of an LVM volume group.
    #[serde(rename = "place")]
    disk_storage: String,
    /// The nodes that have the volume group, separated by commas or spaces.
    #[serde(rename = "nodes")]
    volume_nodes: String,
}

impl NewGuestForm {
    /// The VirtualMachine document that the form describes.
    pub fn to_manifest(&self) -> String {
        let image_field =
            if self.image.is_empty() { String::new() } else { format!("image: {}, ", yaml_scalar(&self.image)) };
        let mut manifest = format!(
            "apiVersion: {}\nkind: VirtualMachine\nmetadata: {{ name: {} }}\nspec:\n",
            hafen_manifest::API_VERSION,
            yaml_scalar(&self.name)
        );
        manifest += &format!("  cpus: {}\n", yaml_scalar(&self.cpus));
        manifest += &format!("  memory: {}\n", yaml_scalar(&self.memory));
        manifest += &format!(
            "  disks:\n    root: {{ {image_field}size: {}, {} }}\n",
            yaml_scalar(&self.disk_size),
            self.disk_storage_yaml_fields()
        );
        if !self.bridge.is_empty() {
            manifest += &format!("  networks: [{{ bridge: {} }}]\n", yaml_scalar(&self.bridge));
        }
        manifest
    }

    /// The fields that say where the disk is stored.
    fn disk_storage_yaml_fields(&self) -> String {
        if self.disk_storage.starts_with('/') {
            return format!("folder: {}", yaml_scalar(&self.disk_storage));
        }
        let nodes: Vec<String> =
            self.volume_nodes.split([',', ' ']).filter(|node| !node.is_empty()).map(yaml_scalar).collect();
        format!("volume: {}, nodes: [{}]", yaml_scalar(&self.disk_storage), nodes.join(", "))
    }
}

/// Quotes a string if necessary, so that any user input stays a single YAML scalar.
fn yaml_scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "/_.-".contains(c));
    if is_plain { text.to_owned() } else { serde_json::Value::from(text).to_string() }
}

/// The form for a new guest. It suggests the storage and the bridges that the other guests use.
pub fn new_guest_page(spec: &Spec) -> Page {
    let disk_locations = spec.guests.all.values().flat_map(|guest| guest.disks.values()).map(|disk| &disk.location);
    let storage_names = disk_locations.filter_map(|location| match location {
        DiskLocation::Folder(name) | DiskLocation::Volume { group: name, .. } => Some(name.as_str()),
        DiskLocation::Rbd(_) | DiskLocation::Device(_) => None,
    });
    let bridges = spec.guests.all.values().flat_map(|guest| &guest.bridges).map(String::as_str).collect();
    let suggested_nodes = spec.resource_nodes().take(2).map(|node| node.as_str()).collect::<Vec<_>>().join(", ");

    let size_pattern = "[0-9]+(MiB|GiB|TiB)";
    let content = html! {
        header.title { h1 { "New VM" } small { "You see the manifest and the plan before you apply them" } }
        form.stack action="/new-machine" {
            .form {
                label { "Name" input name="name" required pattern="[A-Za-z0-9_][A-Za-z0-9_.\\-]*" autofocus; }
                label { "Image" select name="image" {
                    @for image in &spec.guests.images { option { (image) } }
                    option value="" { "none (empty disk)" }
                } }
                label { "CPUs" input name="cpus" type="number" min="1" max="255" value="1" required; }
                label { "Memory" input name="memory" value="2GiB" pattern=(size_pattern) required; }
                label { "Disk size" input name="size" value="20GiB" pattern=(size_pattern) required; }
                (input_with_suggestions("Shared directory or volume group", "place", storage_names.collect(), true))
                label { "Nodes with the volume group" input name="nodes" value=(suggested_nodes); }
                (input_with_suggestions("Bridge", "bridge", bridges, false))
            }
            p { button.b.main { "Show the plan" } }
        }
    };
    Page::new("New VM", GUESTS_PATH, content)
}

/// A text field with suggestions. The first one is its initial value.
fn input_with_suggestions(label: &str, name: &str, suggestions: BTreeSet<&str>, required: bool) -> Markup {
    html! {
        label {
            (label)
            input name=(name) list=(name) value=[suggestions.first()] required[required];
            datalist id=(name) { @for suggestion in &suggestions { option { (suggestion) } } }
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
