//! Enforces the structure of the source tree: which module may import which, and which modules are pure.
//!
//! Reads `src/**/*.rs` as text and compares it with the code map of ARCHITECTURE.md.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Pure files in other modules. A pure module may only use these files of those modules.
const PURE_FILES: &[(&str, &str)] = &[("net", "net/contacts.rs"), ("net", "net/datagram.rs")];

/// Names that a pure module must not contain. `std::io::Read` is allowed, because decompressors read from memory with
/// it.
const IMPURE: &[&str] = &[
    "std::fs",
    "std::process",
    "std::net::Tcp",
    "std::net::Udp",
    "std::thread",
    "std::env",
    "tokio::",
    "SystemTime",
    "Instant::now",
    "HashMap",
    "HashSet",
    "rand::",
    "println!",
    "eprintln!",
    "tracing::",
];

/// The code map of ARCHITECTURE.md: for each module the modules that it may import, and whether it is pure.
fn code_map() -> BTreeMap<String, (BTreeSet<String>, bool)> {
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("ARCHITECTURE.md")).unwrap();
    let table = text.split("## Code map").nth(1).unwrap().split("\n\n").nth(1).unwrap();
    let quoted = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<BTreeSet<String>>();
    let rows: Vec<Vec<&str>> = table.lines().skip(2).map(|row| row.split('|').map(str::trim).collect()).collect();
    let all: BTreeSet<String> = rows.iter().flat_map(|row| quoted(row[1])).collect();
    let row = |row: &Vec<&str>| {
        let named = quoted(row[3]);
        let may = if row[3].starts_with("everything") { all.difference(&named).cloned().collect() } else { named };
        (quoted(row[1]).pop_first().unwrap(), (may, row[4] == "yes"))
    };
    rows.iter().map(row).collect()
}

fn sources(folder: &Path, into: &mut Vec<PathBuf>) {
    let mut entries: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    for path in entries {
        if path.is_dir() {
            sources(&path, into);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            into.push(path);
        }
    }
}

/// The files and folders of the modules that a file declares only for tests.
fn test_modules(path: &Path) -> Vec<PathBuf> {
    let text = std::fs::read_to_string(path).unwrap();
    let folder = match path.file_stem().is_some_and(|stem| stem == "mod") {
        true => path.parent().unwrap().to_owned(),
        false => path.with_extension(""),
    };
    let declared = text.split("#[cfg(test)]\nmod ").skip(1).filter_map(|rest| rest.split(&[';', ' '][..]).next());
    declared.flat_map(|name| [folder.join(name), folder.join(format!("{name}.rs"))]).collect()
}

/// All source files except tests: `(module, path, code lines without comments)`.
fn code() -> Vec<(String, PathBuf, Vec<String>)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    sources(&root, &mut files);
    let test_modules: Vec<PathBuf> = files.iter().flat_map(|path| test_modules(path)).collect();
    files
        .into_iter()
        .filter_map(|path| {
            let inside = path.strip_prefix(&root).unwrap().to_owned();
            let module = inside.components().next().unwrap().as_os_str().to_str().unwrap().to_owned();
            let name = inside.file_name().unwrap().to_str().unwrap();
            let is_test = name.contains("test") || test_modules.iter().any(|folder| path.starts_with(folder));
            if module.ends_with(".rs") || is_test {
                return None;
            }
            let text = std::fs::read_to_string(&path).unwrap();
            let before_tests = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let lines = before_tests.lines().map(|line| line.split("//").next().unwrap().to_owned()).collect();
            Some((module, inside, lines))
        })
        .collect()
}

/// Every `crate::X` in a file, with its line. Also finds the first names within `use crate::{a, b::{c, d}}`, even over
/// several lines.
fn imports(lines: &[String]) -> Vec<(usize, String)> {
    let text = lines.join("\n");
    let mut found = Vec::new();
    for (place, _) in text.match_indices("crate::") {
        let line = text[..place].matches('\n').count() + 1;
        let rest = &text[place + "crate::".len()..];
        match rest.strip_prefix('{') {
            None => found.push((line, word(rest))),
            Some(list) => {
                let mut depth = 0;
                let mut fresh = true;
                for (at, character) in list.char_indices() {
                    match character {
                        '{' => depth += 1,
                        '}' if depth == 0 => break,
                        '}' => depth -= 1,
                        ',' if depth == 0 => fresh = true,
                        _ if fresh && !character.is_whitespace() => {
                            found.push((line, word(&list[at..])));
                            fresh = false;
                        }
                        _ => {}
                    }
                }
            }
        }
    }
    found.retain(|(_, word)| !word.is_empty());
    found
}

fn word(text: &str) -> String {
    text.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect()
}

#[test]
fn imports_are_found_in_every_form() {
    let lines =
        ["use crate::model::{A, B};", "use crate::{", "    log::{C, D},", "    state,", "};", "crate::plan::x();"];
    let found = imports(&lines.map(String::from));
    let expected = [(1, "model"), (2, "log"), (2, "state"), (6, "plan")];
    assert_eq!(found, expected.map(|(line, word)| (line, word.to_owned())));
}

#[test]
fn modules_import_only_what_the_table_allows() {
    let table = code_map();
    let mut wrong = Vec::new();
    let mut seen = 0;
    for (module, path, lines) in code() {
        let (allowed, _) = table.get(&module).unwrap_or_else(|| panic!("{module} is not in the table"));
        for (line, import) in imports(&lines) {
            seen += 1;
            let known = table.contains_key(&import);
            if known && import != module && !allowed.contains(&import) {
                wrong.push(format!("src/{}:{line}: {module} imports {import}", path.display()));
            }
        }
    }
    assert!(seen > 50, "the test reads nothing: only {seen} imports found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn pure_modules_name_no_effect() {
    let mut wrong = Vec::new();
    let table = code_map();
    for (module, path, lines) in code() {
        let alone = PURE_FILES.iter().any(|(_, file)| path == Path::new(file));
        if !table[&module].1 && !alone {
            continue;
        }
        for (number, line) in lines.iter().enumerate() {
            let begins_word = |(at, _): (usize, &str)| !line[..at].ends_with(char::is_alphabetic);
            for word in IMPURE.iter().filter(|word| line.match_indices(**word).any(begins_word)) {
                wrong.push(format!("src/{}:{}: `{word}` in a pure module", path.display(), number + 1));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn of_an_impure_module_pure_ones_name_only_its_pure_files() {
    let mut wrong = Vec::new();
    let mut seen = 0;
    let table = code_map();
    let is_pure = |module: &str| table.get(module).is_some_and(|(_, pure)| *pure);
    for (module, path, lines) in code().into_iter().filter(|(module, ..)| is_pure(module)) {
        for (line, import) in imports(&lines).into_iter().filter(|(_, import)| !is_pure(import)) {
            let mut files = PURE_FILES.iter().filter(|(of, _)| *of == import).peekable();
            if files.peek().is_none() {
                continue;
            }
            seen += 1;
            let named = lines[line - 1].split(&format!("crate::{import}::")).nth(1).map(word).unwrap_or_default();
            if !files.any(|(_, file)| *file == format!("{import}/{named}.rs")) {
                wrong.push(format!("src/{}:{line}: {module} names {import}::{named}", path.display()));
            }
        }
    }
    assert!(seen > 3, "the test reads nothing: only {seen} found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_module_says_what_it_is_for() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    sources(&root, &mut files);
    let silent: Vec<_> = files
        .iter()
        .filter(|path| path.file_name().is_some_and(|name| name != "main.rs"))
        .filter(|path| !std::fs::read_to_string(path).unwrap().starts_with("//!"))
        .map(|path| path.display().to_string())
        .collect();
    assert!(silent.is_empty(), "without a header:\n{}", silent.join("\n"));
}
