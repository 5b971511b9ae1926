//! The pages about guests: their list, one guest with its screen, and the form for a new one.

use super::act::{Act, is_stopped, move_link};
use super::frame::Page;
use super::parts::{Sight, prose, section, sign, verdict};
use hafen_api::types::{DiskView, GuestView, Operation};
use hafen_model::spec::guest::{Place, Size};
use hafen_model::{Kind, Spec};
use maud::{DOCTYPE, Markup, html};
use serde::Deserialize;
use std::collections::BTreeSet;

pub const TAB: &str = "/machines";

fn mark(guest: &GuestView) -> &'static str {
    match guest.state.as_str() {
        "running" => "run",
        "failed" => "fail",
        "stopped" => "held",
        _ => "start",
    }
}

fn disks<'a>(sight: Sight<'a>, guest: &'a GuestView) -> impl Iterator<Item = (&'a String, Option<&'a DiskView>)> {
    guest.disks.iter().map(|name| (name, sight.now.status.disks.iter().find(|disk| disk.name == *name)))
}

fn start_or_stop(sight: Sight<'_>, guest: &GuestView) -> Markup {
    let resource = guest.name.clone();
    let (label, operation) = match is_stopped(sight.now, &resource) {
        true => ("Start…", Operation::Start { resource }),
        false => ("Shut down…", Operation::Stop { resource }),
    };
    html! { a.b href=(Act::Operate(operation).link()) { (label) } }
}

pub fn list(sight: Sight<'_>) -> Page {
    let status = &sight.now.status;
    let kept: Vec<&DiskView> = status.disks.iter().filter(|disk| disk.kept_since_ms.is_some()).collect();
    let kept_disks = html! {
        table.facts.guests { @for disk in &kept { tr {
            th scope="row" { (disk.name) } td { (prose(&disk.words())) } td { code.cmd { "hafen vm disk destroy " (disk.name) } }
        } } }
    };
    let main = html! {
        header.head { h1 { "Machines" } @if sight.may_act { a.b.main href="/new-machine" { "New machine" } } }
        .stack {
            @if status.guests.is_empty() { p.soft { "There is no " code { "VirtualMachine" } " yet." } }
            @else { table.facts.guests {
                thead { tr { @for title in ["Name", "Runs on", "Has", "Disks"] { th scope="col" { (title) } } th scope="col" { span.vh { "Acts" } } } }
                tbody { @for guest in &status.guests { tr {
                    th scope="row" { (sign(mark(guest))) " " a href={ (TAB) "/" (guest.name) } { (guest.name) } }
                    td { (guest.node.as_deref().unwrap_or_default()) @if guest.state != "running" { " " span.soft { (guest.state) } } }
                    td { (guest.cpus) " CPU, " (Size(guest.memory_mib)) }
                    td { @for (name, disk) in disks(sight, guest) { p { (prose(&disk.map_or(name.clone(), DiskView::words))) } } }
                    td { @if sight.may_act { .row {
                        (start_or_stop(sight, guest))
                        @if guest.node.is_some() { a.b href={ (TAB) "/" (guest.name) "?show=screen" } { "Screen" } }
                    } } }
                } } }
            } }
            @if !kept.is_empty() { (section("Kept disks", html! { "of removed guests" }, kept_disks)) }
        }
    };
    Page::new("Machines", TAB, main)
}

pub fn one(sight: Sight<'_>, guest: &GuestView) -> Page {
    let (name, map) = (&guest.name, &sight.now.overview.map);
    let title = match (&guest.node, guest.state.as_str()) {
        (Some(node), "running") => format!("{name} runs on {node}"),
        (Some(node), "failed") => format!("{name} has failed on {node}"),
        (Some(node), state) => format!("{name} is {state} on {node}"),
        (None, _) => format!("{name} does not run"),
    };
    let rest = html! {
        p {
            (guest.cpus) " CPU, " (Size(guest.memory_mib)) ". "
            @if let Some(awaits) = &guest.awaits { "From its next start on: " (awaits) ". " }
            a href={ "/s/" (name) } { "Why there, and what happened" }
        }
        @if sight.may_act { .row {
            @if let Some(to) = map.rows.iter().find(|row| row.name == *name).and_then(|row| move_link(map, row)) { a.b href=(to) { "Move…" } }
            (start_or_stop(sight, guest))
        } }
    };
    let facts = html! {
        table.facts { @for (name, disk) in disks(sight, guest) { tr {
            th.long scope="row" { (name) } td { (prose(&disk.map_or("used as it is".into(), DiskView::words))) }
        } } }
    };
    let at = sight.now.state.spec().and_then(|spec| spec.origin(Kind::VirtualMachine, name)).map(ToString::to_string);
    let main = html! {
        (verdict(mark(guest), &title, rest))
        .two {
            (screen(sight, guest))
            .stack { (section("Disks", html! {}, facts)) (section("Its lines in git", html! {}, sight.place(at.as_deref()))) }
        }
    };
    Page::new(&title, TAB, main)
}

/// The frame names the guest's node, so it connects anew when the guest has moved.
fn screen(sight: Sight<'_>, guest: &GuestView) -> Markup {
    let (shown, path) = (sight.look.show.as_deref(), format!("{TAB}/{}", guest.name));
    let body = html! {
        @if !sight.may_act { p.soft { "Who has the screen may become root inside, so a session that only reads has none." } }
        @else if let Some(node) = guest.node.as_ref().filter(|_| guest.state != "starting") {
            .stack {
                .row { @for (word, label) in [("screen", "Screen"), ("serial", "Serial line")] {
                    a.b.main[shown == Some(word)] href={ (path) "?show=" (word) } { (label) }
                } }
                @if let Some(shown) = shown {
                    iframe.screen title={ "Console of " (guest.name) } allow="fullscreen"
                        src={ (path) "/frame?screen=" (shown == "screen") "&on=" (node) } {}
                }
            }
        }
        @else { p.soft { "It has a screen while it runs." } }
    };
    section("Console", html! { code.cmd { "hafen vm console " (guest.name) } }, body)
}

/// The document in the frame.
pub fn viewer(guest: &str, screen: bool) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                title { (guest) }
                link rel="stylesheet" href="/console.css";
                @if !screen { link rel="stylesheet" href="/vendor/xterm.css"; script src="/vendor/xterm.js" {} }
                script type="module" src="/screen.js" {}
            }
            body.viewer data-guest=(guest) data-screen=(screen) {
                .row {
                    @if screen { button #reset .b { "Ctrl Alt Del" } }
                    button #full .b { "Full window" }
                    button #again .b hidden { "Connect again" }
                    span #note role="status" { "Connecting…" }
                    small { "Ctrl Alt Esc leaves it" }
                }
                #screen {}
            }
        }
    }
}

/// The fields of the form.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct NewGuest {
    pub name: String,
    image: String,
    bridge: String,
    cpus: String,
    memory: String,
    size: String,
    /// A folder, or a volume group.
    place: String,
    nodes: String,
}

impl NewGuest {
    pub fn document(&self) -> String {
        // What somebody typed stays one value.
        let word = |text: &str| {
            let is_plain = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/')
                && text.chars().all(|c| c.is_ascii_alphanumeric() || "/_.-".contains(c));
            if is_plain { text.to_owned() } else { serde_json::Value::from(text).to_string() }
        };
        let optional = |value: &str, line: String| if value.is_empty() { String::new() } else { line };
        let nodes: Vec<String> = self.nodes.split([',', ' ']).filter(|node| !node.is_empty()).map(word).collect();
        let place = match self.place.starts_with('/') {
            true => format!("folder: {}", word(&self.place)),
            false => format!("volume: {}, nodes: [{}]", word(&self.place), nodes.join(", ")),
        };
        format!(
            "apiVersion: {}\nkind: VirtualMachine\nmetadata: {{ name: {} }}\nspec:\n  cpus: {}\n  memory: {}\n  disks:\n    \
             root: {{ {}size: {}, {place} }}\n{}",
            hafen_manifest::API_VERSION,
            word(&self.name),
            word(&self.cpus),
            word(&self.memory),
            optional(&self.image, format!("image: {}, ", word(&self.image))),
            word(&self.size),
            optional(&self.bridge, format!("  networks: [{{ bridge: {} }}]\n", word(&self.bridge))),
        )
    }
}

/// Suggests what the other guests use.
pub fn form(spec: &Spec) -> Page {
    let places = || spec.guests.all.values().flat_map(|guest| guest.disks.values()).map(|disk| &disk.place);
    let stores = places().filter_map(|place| match place {
        Place::Folder(name) | Place::Volume { group: name, .. } => Some(name.as_str()),
        Place::Rbd(_) | Place::Device(_) => None,
    });
    let bridges = spec.guests.all.values().flat_map(|guest| &guest.bridges).map(String::as_str).collect();
    let hosts = spec.resource_nodes().take(2).map(|node| node.as_str()).collect::<Vec<_>>().join(", ");
    let choice = |label: &str, name: &str, known: BTreeSet<&str>, required: bool| {
        html! { label { (label) input name=(name) list=(name) value=[known.first()] required[required];
        datalist id=(name) { @for one in &known { option { (one) } } } } }
    };
    let size = "[0-9]+(MiB|GiB|TiB)";
    let main = html! {
        header.title { h1 { "New machine" } small { "The next page shows its document and what it does" } }
        form.stack action="/new-machine" {
            .form {
                label { "Name" input name="name" required pattern="[A-Za-z0-9_][A-Za-z0-9_.\\-]*" autofocus; }
                label { "Begins as" select name="image" {
                    @for image in &spec.guests.images { option { (image) } }
                    option value="" { "an empty disk" }
                } }
                label { "CPUs" input name="cpus" type="number" min="1" max="255" value="1" required; }
                label { "Memory" input name="memory" value="2GiB" pattern=(size) required; }
                label { "Disk" input name="size" value="20GiB" pattern=(size) required; }
                (choice("Shared folder, or volume group", "place", stores.collect(), true))
                label { "Nodes with the volume" input name="nodes" value=(hosts); }
                (choice("Bridge", "bridge", bridges, false))
            }
            p { button.b.main { "Show the plan" } }
        }
    };
    Page::new("New machine", TAB, main)
}
