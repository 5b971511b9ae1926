//! Checks the crates against the code map of ARCHITECTURE.md: which ones each may use, and which are pure.
//!
//! The compiler lets a crate use only what its Cargo.toml names.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use hafen_harness::paths::repository_path;

/// These files of a pure crate read arguments and print.
const COMMAND_LINE_OF_SIM: &[&str] = &["sim/command.rs", "sim/main.rs"];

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

/// A row of the code map.
struct Layer {
    builds_on: Vec<String>,
    is_pure: bool,
}

/// The code map of ARCHITECTURE.md, by the name of the crate.
fn code_map() -> BTreeMap<String, Layer> {
    let text = std::fs::read_to_string(repository_path("ARCHITECTURE.md")).unwrap();
    let mut crates = BTreeMap::new();
    for row in text.lines().skip_while(|line| !line.contains("| question |")).skip(2) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let [_, name, _, builds_on, pure, _] = cells[..] else { break };
        let builds_on = builds_on.split('`').skip(1).step_by(2).map(str::to_owned).collect();
        crates.insert(name.trim_matches('`').to_owned(), Layer { builds_on, is_pure: pure == "yes" });
    }
    crates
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
    let folder = match path.file_stem().is_some_and(|stem| stem == "mod" || stem == "lib") {
        true => path.parent().unwrap().to_owned(),
        false => path.with_extension(""),
    };
    let declared = text.split("#[cfg(test)]\nmod ").skip(1).filter_map(|rest| rest.split(&[';', ' '][..]).next());
    declared.flat_map(|name| [folder.join(name), folder.join(format!("{name}.rs"))]).collect()
}

/// All source files except tests: `(module, path, code lines without comments)`.
fn code() -> Vec<(String, PathBuf, Vec<String>)> {
    let root = repository_path("src");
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

fn may_use(crates: &BTreeMap<String, Layer>, user: &str, used: &str) -> bool {
    crates[user].builds_on.iter().any(|below| below == used || may_use(crates, below, used))
}

#[test]
fn crates_depend_only_on_what_the_code_map_allows() {
    let crates = code_map();
    let mut seen = 0;
    for name in crates.keys() {
        let manifest = std::fs::read_to_string(repository_path(&format!("src/{name}/Cargo.toml"))).unwrap();
        for line in manifest.lines().take_while(|line| *line != "[dev-dependencies]") {
            let Some((used, _)) = line.strip_prefix("hafen-").and_then(|rest| rest.split_once(['.', ' '])) else {
                continue;
            };
            assert!(may_use(&crates, name, used), "ARCHITECTURE.md does not let {name} depend on {used}");
            seen += 1;
        }
    }
    assert!(seen > crates.len(), "only {seen} dependencies were found");
}

#[test]
fn pure_modules_name_no_effect() {
    let mut wrong = Vec::new();
    let table = code_map();
    for (module, path, lines) in code() {
        if !table[&module].is_pure || COMMAND_LINE_OF_SIM.iter().any(|file| path == Path::new(file)) {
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
fn pure_crates_depend_neither_on_tokio_nor_on_an_impure_crate() {
    let crates = code_map();
    let mut command = Command::new(env!("CARGO"));
    command.args(["tree", "--locked", "--offline", "--edges", "normal", "--prefix", "none"]);
    let mut forbidden = vec!["tokio".to_owned()];
    for (name, layer) in &crates {
        if layer.is_pure {
            command.arg(format!("--package=hafen-{name}"));
        } else {
            forbidden.push(format!("hafen-{name}"));
        }
    }
    let output = command.current_dir(env!("CARGO_MANIFEST_DIR")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let used: Vec<&str> = text.lines().filter_map(|line| line.split(' ').next()).collect();
    assert!(used.contains(&"hafen-sim") && used.contains(&"serde"), "{text}");
    for name in forbidden {
        assert!(!used.contains(&name.as_str()), "a pure crate depends on {name}");
    }
}

#[test]
fn every_module_says_what_it_is_for() {
    let root = repository_path("src");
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
