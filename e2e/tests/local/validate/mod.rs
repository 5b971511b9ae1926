//! Tests `hafen validate` as its users see it: typical mistakes with the complete output, and other tools with hafen's
//! schemas.
//!
//! Each file in `mistakes/*.txt` has manifests with one mistake, and the expected output. `UPDATE_EXPECT=1` rewrites
//! the output. A person must then read it: each message alone must explain the mistake. Two tests check the same
//! documents with check-jsonschema and yaml-language-server, which `make deps` installs, and compare their results
//! with hafen's.

use expect_test::expect_file;
use hafen_harness::paths::{installed_tool, repository_path};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// Uses the built-in metadata of agents, so that the result is the same on every machine.
fn validate(folder: &Path, extra_args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hafen"));
    command.args(["validate", "--agents", "snapshot"]).args(extra_args).current_dir(folder).env("NO_COLOR", "1");
    command.output().expect("the program was built for this test")
}

/// The folders of the examples. An example with several clusters has one folder for each, and one for their shared
/// base.
fn examples() -> Vec<PathBuf> {
    let subfolders = |folder: &Path| -> Vec<PathBuf> {
        let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        entries.filter(|path| path.is_dir()).collect()
    };
    let examples = subfolders(&repository_path("manifests"));
    let nested_folders: Vec<PathBuf> = examples.iter().flat_map(|folder| subfolders(folder)).collect();
    [examples, nested_folders].concat()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn files(folder: &str, wanted_extension: &str) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        std::fs::read_dir(repository_path(folder)).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == wanted_extension));
    paths.sort();
    paths
}

#[test]
fn no_example_has_an_error() {
    for entry in std::fs::read_dir(repository_path("manifests")).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            let output = validate(&path, &[]);
            assert!(output.status.success(), "{}: {}{}", path.display(), text(&output.stdout), text(&output.stderr));
        }
    }
}

#[test]
fn typical_mistakes_are_told_as_the_golden_files_say() {
    let case_files = files("e2e/tests/local/validate/mistakes", "txt");
    assert!(case_files.len() > 20);
    for path in case_files {
        let case_text = std::fs::read_to_string(&path).unwrap();
        let (input, _) = case_text.split_once("==> hafen validate\n").unwrap();
        let folder = tempfile::tempdir().unwrap();
        std::fs::copy(repository_path("e2e/tests/local/validate/mistakes/base.yaml"), folder.path().join("base.yaml"))
            .unwrap();
        for part in input.split("==> ").skip(1) {
            let (name, manifest) = part.split_once('\n').unwrap();
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, manifest).unwrap();
        }
        let output = validate(folder.path(), &[]);
        let exit = output.status.code().unwrap();
        let report = format!("{}{}exit {exit}\n", text(&output.stdout), text(&output.stderr));
        expect_file![&path].assert_eq(&format!("{input}==> hafen validate\n{report}"));
        // Every mistake must give a finding with a place in the file that contains it.
        assert!(report.contains("shop.yaml:"), "{}: {report}", path.display());
    }
}

#[test]
fn what_cannot_be_written_is_an_error_unless_the_reader_left() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("a.yaml"), "a: b\n").unwrap();
    let run = |arguments: &str, stdout: Stdio| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_hafen"));
        let output = command.args(arguments.split(' ')).current_dir(folder.path()).stdout(stdout).output().unwrap();
        (output.status.code().unwrap(), text(&output.stderr))
    };
    let formats = ["text", "json", "sarif", "github", "gitlab", "junit"].map(|format| format!("validate -o {format}"));
    for arguments in formats.iter().map(String::as_str).chain(["--help", "--version"]) {
        let full_device = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
        let (exit, stderr) = run(arguments, full_device.into());
        assert!(exit == 2 && stderr.contains("No space left"), "{arguments}: {exit} {stderr}");
        let (reader, closed_pipe) = std::io::pipe().unwrap();
        drop(reader);
        let (exit, stderr) = run(arguments, closed_pipe.into());
        assert!(exit < 2 && !stderr.contains("error:"), "{arguments}: {exit} {stderr}");
    }
}

#[test]
fn the_service_in_the_readme_is_valid() {
    let readme = std::fs::read_to_string(repository_path("README.md")).unwrap();
    let (_, rest) = readme.split_once("```yaml\n").unwrap();
    let (service, _) = rest.split_once("```").unwrap();
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("shop.yaml"), service).unwrap();
    std::fs::copy(repository_path("e2e/tests/local/validate/mistakes/base.yaml"), folder.path().join("base.yaml"))
        .unwrap();
    let output = validate(folder.path(), &["--deny-warnings"]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn json_keeps_every_character() {
    let folder = tempfile::tempdir().unwrap();
    let manifest = "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: { name: a }\n\
                    spec: { agent: 'systemd:a', params: { b: \"x\\u007fy\" } }\n";
    std::fs::write(folder.path().join("a.yaml"), manifest).unwrap();
    std::fs::copy(repository_path("e2e/tests/local/validate/mistakes/base.yaml"), folder.path().join("base.yaml"))
        .unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_hafen"));
    let output = command.args(["render", "-o", "json"]).current_dir(folder.path()).output().unwrap();
    assert!(text(&output.stdout).contains("x\u{7f}y"), "{output:?}");
}

/// Documents that break the schema by themselves, whatever other documents contain.
const INVALID_DOCUMENTS: [(&str, &str); 14] = [
    ("unknown-field", "kind: Resource\nmetadata: { name: a }\nspec: { agent: 'systemd:a', prioritty: 5 }\n"),
    ("missing-field", "kind: Resource\nmetadata: { name: a }\nspec: { priority: 5 }\n"),
    ("missing-metadata", "kind: Resource\nspec: { agent: 'systemd:a' }\n"),
    ("unknown-kind", "kind: Resorce\nmetadata: { name: a }\nspec: { agent: 'systemd:a' }\n"),
    ("list-for-a-map", "kind: Resource\nmetadata: { name: a }\nspec: [agent]\n"),
    ("word-for-a-list", "kind: Group\nmetadata: { name: a }\nspec: { members: b }\n"),
    ("text-for-a-number", "kind: Resource\nmetadata: { name: a }\nspec: { agent: 'systemd:a', priority: high }\n"),
    ("text-for-a-boolean", "kind: Resource\nmetadata: { name: a }\nspec: { agent: 'systemd:a', managed: 'false' }\n"),
    ("number-out-of-range", "kind: Resource\nmetadata: { name: a }\nspec: { agent: 'systemd:a', priority: 2000000 }\n"),
    ("unknown-word", "kind: Resource\nmetadata: { name: a }\nspec: { agent: 'systemd:a', targetRole: started }\n"),
    (
        "bare-duration",
        "kind: Resource\nmetadata: { name: a }\nspec: { agent: 'systemd:a', failure: { timeout: 10 } }\n",
    ),
    (
        "bad-duration",
        "kind: Resource\nmetadata: { name: a }\nspec: { agent: 'systemd:a', failure: { timeout: ten } }\n",
    ),
    ("bad-name", "kind: Resource\nmetadata: { name: 'a b' }\nspec: { agent: 'systemd:a' }\n"),
    ("number-as-label", "kind: Resource\nmetadata: { name: a, labels: { b: 24 } }\nspec: { agent: 'systemd:a' }\n"),
];

/// The documents of all examples and the broken ones, each in its own file. The value says whether a document should
/// pass.
fn documents(folder: &Path) -> BTreeMap<PathBuf, bool> {
    let mut documents = BTreeMap::new();
    for example in examples() {
        for path in files(example.strip_prefix(repository_path("")).unwrap().to_str().unwrap(), "yaml") {
            let file = std::fs::read_to_string(&path).unwrap();
            for (number, document) in format!("\n{file}").split("\n---\n").enumerate() {
                let stem = path.file_stem().unwrap().to_str().unwrap();
                let name = format!("{}-{stem}-{number}.yaml", example.file_name().unwrap().to_str().unwrap());
                std::fs::write(folder.join(&name), document.trim_start_matches("\n---\n")).unwrap();
                documents.insert(folder.join(name), true);
            }
        }
    }
    assert!(documents.len() > 20);
    for (name, document) in INVALID_DOCUMENTS {
        let path = folder.join(format!("broken-{name}.yaml"));
        std::fs::write(&path, format!("apiVersion: hafen/v1alpha1\n{document}")).unwrap();
        documents.insert(path, false);
    }
    documents
}

/// Whether hafen finds no error of form in a file, that is, no code of the groups HA02 and HA03.
fn has_valid_form(path: &Path) -> bool {
    let output = validate(&repository_path(""), &[path.to_str().unwrap(), "-o", "json"]);
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let codes =
        report["diagnostics"].as_array().unwrap().iter().map(|finding| finding["code"].as_str().unwrap().to_owned());
    !codes.into_iter().any(|code| code.starts_with("HA02") || code.starts_with("HA03"))
}

#[test]
fn check_jsonschema_agrees_about_form() {
    let program = installed_tool("schema-lab/bin/check-jsonschema");
    let folder = tempfile::tempdir().unwrap();
    let documents = documents(folder.path());
    let schema = repository_path("schemas/manifest.json");
    let check = |paths: &[&PathBuf]| {
        let output = Command::new(&program).arg("--schemafile").arg(&schema).args(["-o", "json"]).args(paths).output();
        let output = output.unwrap();
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    };
    let report = check(&documents.keys().collect::<Vec<_>>());
    assert_eq!(report["parse_errors"].as_array().map_or(0, Vec::len), 0, "{report:#}");
    let refused_files: Vec<&str> =
        report["errors"].as_array().unwrap().iter().map(|error| error["filename"].as_str().unwrap()).collect();
    for (path, is_valid) in &documents {
        // Skip documents with variables: hafen can only check them together with their overlay.
        if !std::fs::read_to_string(path).unwrap().contains("${") {
            assert_eq!(has_valid_form(path), *is_valid, "hafen about {}", path.display());
        }
        assert_eq!(
            !refused_files.contains(&path.to_str().unwrap()),
            *is_valid,
            "check-jsonschema about {}",
            path.display()
        );
    }
}

#[test]
fn yaml_language_server_agrees_about_form() {
    let server = installed_tool("schema-lab/node_modules/yaml-language-server/bin/yaml-language-server");
    // The language server ignores schemas for files in a folder whose name begins with a dot.
    let folder = tempfile::Builder::new().prefix("documents-").tempdir().unwrap();
    let mut documents = documents(folder.path());
    // Editors open whole files, so also check the example files as they are, with several documents each.
    for example in examples() {
        let paths = files(example.strip_prefix(repository_path("")).unwrap().to_str().unwrap(), "yaml");
        documents.extend(paths.into_iter().map(|path| (path, true)));
    }
    let output = Command::new("node")
        .arg(repository_path("e2e/tests/local/validate/ask.mjs"))
        .arg(server)
        .arg(repository_path("schemas/manifest.json"))
        .args(documents.keys())
        .output()
        .unwrap();
    let report: serde_json::Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output.stderr)));
    for (path, is_valid) in &documents {
        let diagnostics = report[path.to_str().unwrap()].as_array().unwrap();
        assert_eq!(diagnostics.is_empty(), *is_valid, "yaml-language-server about {}: {diagnostics:?}", path.display());
    }
}

/// kubeconform looks for `{{ .ResourceKind }}.json`, with the kind in lower case.
#[test]
fn every_kind_has_a_schema_where_kubeconform_looks_for_it() {
    let combined_schema = std::fs::read_to_string(repository_path("schemas/manifest.json")).unwrap();
    let combined_schema: serde_json::Value = serde_json::from_str(&combined_schema).unwrap();
    let kinds: Vec<String> = combined_schema["oneOf"]
        .as_array()
        .unwrap()
        .iter()
        .map(|choice| choice["$ref"].as_str().unwrap().rsplit('/').next().unwrap().to_owned())
        .collect();
    assert!(kinds.len() > 10);
    for kind in kinds {
        let path = repository_path(&format!("schemas/{}.json", kind.to_lowercase()));
        let schema: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
        assert_eq!(schema["properties"]["kind"]["const"], kind.as_str(), "{}", path.display());
    }
}
