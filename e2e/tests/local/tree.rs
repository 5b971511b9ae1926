//! Checks the source tree against ARCHITECTURE.md: which crates each one may use, which are pure, and how their files
//! are laid out.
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
const IMPURE_NAMES: &[&str] = &[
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

/// More source files than this in one directory are hard to survey.
const MAX_FILES_PER_DIRECTORY: usize = 20;

/// The directories of `operator`, from the lowest layer to the highest.
const OPERATOR_LAYERS: &[&str] = &["types", "report", "operate"];

/// The crates and files that may change a `State` themselves. All others use `State::suppose`.
const STATE_WRITERS: &[&str] = &[
    "state",
    "pacemaker",
    "sim",
    // It applies the log.
    "log/state_machine.rs",
    // They predict nothing. A node without the log tells the planner which of its services to stop.
    "reconcile/isolation/mod.rs",
    "reconcile/local_stops.rs",
];

/// What follows a field that is being changed, without white space.
const FIELD_CHANGES: &[&str] = &[
    "+=",
    "-=",
    ".append(",
    ".as_mut(",
    ".clear(",
    ".drain(",
    ".entry(",
    ".extend(",
    ".get_mut(",
    ".insert(",
    ".iter_mut(",
    ".pop",
    ".push(",
    ".remove(",
    ".retain(",
    ".take(",
    ".values_mut(",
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

/// All Rust files below a directory, in a fixed order.
fn rust_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// The files and directories of the modules that a file declares only for tests.
fn test_modules(path: &Path) -> Vec<PathBuf> {
    let text = std::fs::read_to_string(path).unwrap();
    let directory = path.parent().unwrap();
    let mut modules = Vec::new();
    for declaration in text.split("#[cfg(test)]\nmod ").skip(1) {
        let name = declaration.split([';', ' ']).next().unwrap();
        modules.push(directory.join(name));
        modules.push(directory.join(format!("{name}.rs")));
    }
    modules
}

/// A source file of a crate, without its comments and tests.
struct CodeFile {
    crate_name: String,
    /// Relative to `src`.
    path: PathBuf,
    lines: Vec<String>,
}

/// All source files of the crates, except tests.
fn code_files() -> Vec<CodeFile> {
    let root = repository_path("src");
    let files = rust_files(&root);
    let test_modules: Vec<PathBuf> = files.iter().flat_map(|path| test_modules(path)).collect();
    let mut code = Vec::new();
    for file in files {
        let path = file.strip_prefix(&root).unwrap().to_owned();
        let crate_name = path.iter().next().unwrap().to_str().unwrap().to_owned();
        let name = path.file_name().unwrap().to_str().unwrap();
        let is_test = name.contains("test") || test_modules.iter().any(|module| file.starts_with(module));
        if crate_name.ends_with(".rs") || is_test {
            continue;
        }
        let text = std::fs::read_to_string(&file).unwrap();
        let before_tests = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let lines = before_tests.lines().map(|line| line.split("//").next().unwrap().to_owned()).collect();
        code.push(CodeFile { crate_name, path, lines });
    }
    code
}

/// Whether the line contains this text at the start of a word.
fn contains_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(offset, _)| !line[..offset].ends_with(char::is_alphabetic))
}

fn may_use(crates: &BTreeMap<String, Layer>, user: &str, used: &str) -> bool {
    crates[user].builds_on.iter().any(|dependency| dependency == used || may_use(crates, dependency, used))
}

#[test]
fn crates_depend_only_on_what_the_code_map_allows() {
    let crates = code_map();
    let mut dependency_count = 0;
    for name in crates.keys() {
        let manifest = std::fs::read_to_string(repository_path(&format!("src/{name}/Cargo.toml"))).unwrap();
        for line in manifest.lines().take_while(|line| *line != "[dev-dependencies]") {
            let Some((used, _)) = line.strip_prefix("hafen-").and_then(|rest| rest.split_once(['.', ' '])) else {
                continue;
            };
            assert!(may_use(&crates, name, used), "ARCHITECTURE.md does not let {name} depend on {used}");
            dependency_count += 1;
        }
    }
    assert!(dependency_count > crates.len(), "only {dependency_count} dependencies were found");
}

#[test]
fn pure_modules_name_no_effect() {
    let mut violations = Vec::new();
    let crates = code_map();
    for CodeFile { crate_name, path, lines } in code_files() {
        if !crates[&crate_name].is_pure || COMMAND_LINE_OF_SIM.iter().any(|file| path == Path::new(file)) {
            continue;
        }
        for (number, line) in lines.iter().enumerate() {
            for word in IMPURE_NAMES.iter().filter(|word| contains_word(line, word)) {
                violations.push(format!("src/{}:{}: `{word}` in a pure module", path.display(), number + 1));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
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

/// The names of the fields of `State`, and of its public methods that change it.
fn fields_and_mutators_of_state(files: &[CodeFile]) -> (Vec<String>, Vec<String>) {
    let (mut fields, mut mutators) = (Vec::new(), Vec::new());
    for file in files.iter().filter(|file| file.crate_name == "state") {
        let mut block = "";
        for line in &file.lines {
            if line.starts_with(char::is_alphabetic) {
                block = line;
            }
            let Some(item) = line.strip_prefix("    pub ") else { continue };
            let name = item.trim_start_matches("fn ").split([':', '(']).next().unwrap().to_owned();
            if block == "pub struct State {" {
                fields.push(name);
            } else if block == "impl State {" && item.contains("(&mut self") && name != "suppose" {
                mutators.push(name);
            }
        }
    }
    (fields, mutators)
}

/// The fields and methods by which this code changes a variable whose name ends with `state`.
fn changes_of_state<'a>(code: &str, fields: &'a [String], mutators: &'a [String]) -> Vec<&'a str> {
    let is_in_name = |character: char| character.is_alphanumeric() || character == '_';
    let code: String = code.replace("&mut ", "&mut:").split_whitespace().collect();
    let mut changes = Vec::new();
    for (offset, receiver) in code.match_indices("state.") {
        let rest = &code[offset + receiver.len()..];
        let (name, rest) = rest.split_at(rest.find(|character| !is_in_name(character)).unwrap_or(rest.len()));
        let is_borrowed = code[..offset].trim_end_matches(|c| is_in_name(c) || c == '.').ends_with("&mut:");
        let is_assigned = rest.starts_with('=') && !rest.starts_with("==") && !rest.starts_with("=>");
        if is_borrowed || is_assigned || FIELD_CHANGES.iter().any(|change| rest.starts_with(change)) {
            changes.extend(fields.iter().find(|field| *field == name).map(String::as_str));
        }
        changes.extend(mutators.iter().find(|mutator| *mutator == name).map(String::as_str));
    }
    changes
}

/// The fields of `State` are a stable entry point, so the compiler cannot check this.
#[test]
fn predictions_change_a_state_only_through_a_hypothesis() {
    let files = code_files();
    let (fields, mutators) = fields_and_mutators_of_state(&files);
    let example = "next_state\n.claims.clear(); state.now_ms = 1; for _ in &mut run.state.nodes {} state.apply(1, entry); \
                   state.index == index; state.probes.get(key); state.suppose().boot(node);";
    assert_eq!(changes_of_state(example, &fields, &mutators), ["claims", "now_ms", "nodes", "apply"]);

    let mut violations = Vec::new();
    for file in files.iter().filter(|file| !STATE_WRITERS.iter().any(|writer| file.path.starts_with(writer))) {
        for name in changes_of_state(&file.lines.join("\n"), &fields, &mutators) {
            violations.push(format!("src/{} changes a state with `{name}`", file.path.display()));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn every_module_says_what_it_is_for() {
    let files = rust_files(&repository_path("src"));
    let files_without_header: Vec<_> = files
        .iter()
        .filter(|path| path.file_name().is_some_and(|name| name != "main.rs"))
        .filter(|path| !std::fs::read_to_string(path).unwrap().starts_with("//!"))
        .map(|path| path.display().to_string())
        .collect();
    assert!(files_without_header.is_empty(), "without a header:\n{}", files_without_header.join("\n"));
}

#[test]
fn layers_of_operator_use_only_lower_layers() {
    let files = code_files();
    for (position, layer) in OPERATOR_LAYERS.iter().enumerate() {
        let directory = Path::new("operator").join(layer);
        assert!(files.iter().any(|file| file.path.starts_with(&directory)), "{layer} has no files");
        for file in files.iter().filter(|file| file.path.starts_with(&directory)) {
            for higher_layer in &OPERATOR_LAYERS[position + 1..] {
                let uses_higher_layer = file.lines.iter().any(|line| contains_word(line, &format!("{higher_layer}::")));
                assert!(!uses_higher_layer, "src/{} uses {higher_layer}", file.path.display());
            }
        }
    }
}

#[test]
fn no_directory_has_too_many_source_files() {
    let mut counts = BTreeMap::<PathBuf, usize>::new();
    for file in rust_files(&repository_path("src")) {
        *counts.entry(file.parent().unwrap().to_owned()).or_default() += 1;
    }
    counts.retain(|_, count| *count > MAX_FILES_PER_DIRECTORY);
    assert!(counts.is_empty(), "sort these into subdirectories: {counts:?}");
}

#[test]
fn a_module_with_children_is_a_mod_rs() {
    for file in rust_files(&repository_path("src")) {
        let directory = file.with_extension("");
        let has_children = directory.is_dir() && !rust_files(&directory).is_empty();
        assert!(!has_children, "move {} to mod.rs in its directory", file.display());
    }
}
