//! Checks the links of the manual and of the pages at the top of the repository.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use hafen_harness::paths::repository_path;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

#[derive(Default)]
struct Page {
    anchors: BTreeSet<String>,
    links: Vec<String>,
}

fn read_page(path: &Path) -> Page {
    let mut page = Page::default();
    let mut heading = String::new();
    for event in Parser::new_ext(&std::fs::read_to_string(path).unwrap(), Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) if !dest_url.contains(':') => {
                page.links.push(dest_url.to_string())
            }
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading += &text,
            Event::End(TagEnd::Heading(_)) => _ = page.anchors.insert(anchor_of(&heading)),
            _ => {}
        }
    }
    page
}

/// GitHub and mdBook agree on this rule.
fn anchor_of(heading: &str) -> String {
    heading.to_lowercase().replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
}

fn pages_in(directories: &[&str]) -> BTreeSet<PathBuf> {
    let entries = directories.iter().flat_map(|directory| repository_path(directory).read_dir().unwrap());
    entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .collect()
}

fn check_link(page: &Path, link: &str) -> Result<(), &'static str> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    let target = target.canonicalize().map_err(|_| "has no file")?;
    let manual = repository_path("docs");
    if page.starts_with(&manual) && !target.starts_with(manual.canonicalize().unwrap()) {
        return Err("leaves the manual, which is also installed by itself");
    }
    if !anchor.is_empty() && !read_page(&target).anchors.contains(anchor) {
        return Err("has no heading");
    }
    Ok(())
}

#[test]
fn every_link_has_its_target() {
    let mut errors = Vec::new();
    for path in pages_in(&["", "docs", "docs/ci"]) {
        for link in read_page(&path).links {
            if let Err(reason) = check_link(&path, &link) {
                errors.push(format!("{}: {link} {reason}", path.display()));
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn the_book_has_every_page() {
    let summary = repository_path("docs/SUMMARY.md");
    let mut pages: BTreeSet<PathBuf> =
        read_page(&summary).links.iter().map(|link| summary.with_file_name(link)).collect();
    pages.insert(summary);
    assert_eq!(pages, pages_in(&["docs", "docs/ci"]));
}

#[test]
fn every_command_in_the_manual_exists() {
    let mut names = BTreeSet::new();
    for page in pages_in(&["docs"]) {
        for command in std::fs::read_to_string(page).unwrap().split("`hafen ").skip(1) {
            names.insert(String::from_iter(command.chars().take_while(char::is_ascii_lowercase)));
        }
    }
    assert!(names.contains("status"));
    // The manual also quotes messages that begin with "hafen cannot".
    for name in names.iter().filter(|name| !["", "cannot"].contains(&name.as_str())) {
        let help = std::process::Command::new(env!("CARGO_BIN_EXE_hafen")).args(["help", name]).output().unwrap();
        assert!(help.status.success(), "the manual names `hafen {name}`");
    }
}
