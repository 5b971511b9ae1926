//! Tests the recipes in docs/ci as their users would run them.
//!
//! Takes the script lines from the YAML of the GitHub workflow and the GitLab template, and runs them unchanged with
//! the shell that the host uses. They run in a repository of manifests: a good one, one with findings, one without the
//! expected folder, and one whose push would cause an outage. The state to plan against is on a branch, where a node
//! would put it. `make deps` installs what the tests need: a YAML reader, check-jsonschema to check the files against
//! the hosts' schemas, and pre-commit.

use hafen::manifest::{SourceFile, agent_snapshot, listing, load};
use hafen::model::{AgentCatalogue, Revision};
use hafen::state::deploy::target::spec_to_chunks;
use hafen::state::{State, StateDocument, Target};
use hafen_harness::paths::{installed_tool, repository_path};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const SERVICE: &str = "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: { name: shop-ip }\nspec:\n  agent: ocf:heartbeat:IPaddr2\n  \
                       params: { ip: 192.0.2.50, cidr_netmask: \"24\" }\n";
const SCENARIO: &str = "apiVersion: hafen/v1alpha1\nkind: Scenario\nmetadata: { name: a-node-is-lost }\nspec:\n  steps: [{ nodeDown: [n1] }]\n  expect: { homeless: [] }\n";
/// The git identity, which the CI service would set.
const GIT_IDENTITY_VARIABLES: [(&str, &str); 4] = [
    ("GIT_AUTHOR_NAME", "a"),
    ("GIT_AUTHOR_EMAIL", "a@x"),
    ("GIT_COMMITTER_NAME", "a"),
    ("GIT_COMMITTER_EMAIL", "a@x"),
];

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Reads a recipe's YAML as JSON.
fn recipe(name: &str) -> Value {
    let python = installed_tool("schema-lab/bin/python");
    let read = "import json, sys, ruamel.yaml; print(json.dumps(ruamel.yaml.YAML(typ='safe', pure=True).load(open(sys.argv[1]))))";
    let output = Command::new(python).args(["-c", read]).arg(repository_path("docs/ci").join(name)).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// A repository of manifests with its origin, and a folder for the programs and files that the host provides.
struct Repository {
    folder: tempfile::TempDir,
}

impl Repository {
    fn new(service: &str) -> Self {
        let repository = Self { folder: tempfile::tempdir().unwrap() };
        let base = std::fs::read_to_string(repository_path("e2e/tests/local/validate/mistakes/base.yaml")).unwrap();
        std::fs::create_dir_all(repository.path("work/scenarios")).unwrap();
        std::fs::create_dir(repository.path("bin")).unwrap();
        std::fs::create_dir(repository.path("temp")).unwrap();
        for (name, text) in [("base.yaml", base.as_str()), ("shop.yaml", service), ("scenarios/lost.yaml", SCENARIO)] {
            std::fs::write(repository.path("work").join(name), text).unwrap();
        }

        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_hafen"), repository.path("bin/hafen")).unwrap();
        repository.ok("git init -q --bare -b main ../origin && git init -q -b main && git remote add origin ../origin");
        repository.ok("git add . && git commit -qm manifests && git push -q origin main");
        repository
    }

    /// Writes the state of a healthy cluster with these manifests to the state branch, as a node does.
    fn with_state(self) -> Self {
        let read =
            |name: &str| SourceFile { path: name.into(), bytes: std::fs::read(self.path("work").join(name)).unwrap() };
        let files = [read("base.yaml"), read("shop.yaml")];
        let agent_names = hafen::manifest::referenced_agents(&files);
        let spec =
            load(&files, &agent_snapshot::complete(AgentCatalogue::default(), &agent_names)).spec.expect("it is valid");
        let (digest, _) = spec_to_chunks(&spec);
        let mut state: State = hafen::whatif::healthy_state(&spec);
        state.target = Some(Target {
            revision: Revision::new("a".repeat(40)),
            spec: digest,
            accepted_at: Default::default(),
            accepted_ms: 1,
            by: "ann".into(),
        });
        state.specs.insert(digest, std::sync::Arc::new(spec));
        let document = StateDocument::export(&state, &listing(&files)).unwrap().to_json();
        self.ok("git init -q -b state ../node");
        std::fs::write(self.path("node/state.json"), document).unwrap();
        self.ok("cd ../node && git add . && git commit -qm state && git push -q ../origin HEAD:hafen-state");
        self
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    fn write_service(&self, service: &str) {
        std::fs::write(self.path("work/shop.yaml"), service).unwrap();
    }

    /// Runs a script as GitHub and GitLab do: in one shell, which stops at the first failure.
    fn sh(&self, script: &str, variables: &[(String, String)]) -> Output {
        let path = format!("{}:/usr/bin:/bin", self.path("bin").display());
        Command::new("bash")
            .args(["--noprofile", "--norc", "-eo", "pipefail", "-c", script])
            .current_dir(self.path("work"))
            .env_clear()
            .envs(GIT_IDENTITY_VARIABLES)
            .env("PATH", path)
            .env("HOME", self.path("temp"))
            .env("RUNNER_TEMP", self.path("temp"))
            .env("GITHUB_OUTPUT", self.path("temp/output"))
            .env("GITHUB_STEP_SUMMARY", self.path("temp/summary.md"))
            .envs(variables.iter().map(|(name, value)| (name.as_str(), value.as_str())))
            .output()
            .unwrap()
    }

    fn ok(&self, script: &str) {
        let output = self.sh(script, &[]);
        assert!(output.status.success(), "{script}: {}", text(&output.stderr));
    }
}

/// The variables of a recipe, with some changed values.
fn variables(defaults: &Value, overrides: &[(&str, &str)]) -> Vec<(String, String)> {
    let settings = defaults
        .as_object()
        .unwrap()
        .iter()
        .map(|(name, value)| (name.clone(), value.as_str().unwrap_or("").to_owned()));
    settings.chain(overrides.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))).collect()
}

/// Serves a pull request with the comment of another bot, which cannot be changed. A new comment goes to a file.
fn github_api(comment: PathBuf) -> (tokio::runtime::Runtime, String) {
    use axum::{Json, Router, routing::get};
    let list_comments = async || Json(serde_json::json!([{ "id": 1, "body": "coverage: 91 %" }]));
    let create_comment = move |Json(new): Json<Value>| async move {
        std::fs::write(comment, new["body"].as_str().unwrap()).unwrap();
        Json(serde_json::json!({ "id": 2 }))
    };
    let routes =
        Router::new().route("/api/v3/repos/ops/cluster/issues/7/comments", get(list_comments).post(create_comment));
    serve(routes)
}

/// Serves on loopback until the runtime is dropped, and returns the URL.
fn serve(routes: axum::Router) -> (tokio::runtime::Runtime, String) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    runtime.spawn(axum::serve(listener, routes).into_future());
    (runtime, url)
}

/// Runs the workflow's job on a pull request, and obeys the conditions of its steps. Returns the name and exit code of
/// each named step that ran.
fn run_github_workflow(repository: &Repository, workflow: &Value, overrides: &[(&str, &str)]) -> Vec<(String, i32)> {
    let (_runtime, url) = github_api(repository.path("temp/comment.md"));
    let job_variables = [
        ("GITHUB_ACTIONS", "true"),
        ("GITHUB_SERVER_URL", url.as_str()),
        ("GITHUB_REPOSITORY", "ops/cluster"),
        ("GITHUB_REF", "refs/pull/7/merge"),
        ("GITHUB_TOKEN", "token"),
    ];
    let variables = variables(&workflow["env"], &[overrides, &job_variables].concat());
    let mut exit_codes: Vec<(String, i32)> = Vec::new();
    for step in workflow["jobs"]["hafen"]["steps"].as_array().unwrap() {
        let Some(script) = step["run"].as_str() else { continue };
        let condition = step["if"].as_str().unwrap_or("success()");
        let has_failed = exit_codes.iter().any(|(_, code)| *code != 0);
        let is_state_known =
            std::fs::read_to_string(repository.path("temp/output")).unwrap_or_default().contains("known=yes");
        let should_run = match condition {
            "always()" => true,
            "success()" => !has_failed,
            condition if condition.contains("steps.state.outputs.known == 'yes'") => is_state_known && !has_failed,
            other => panic!("a condition that this test does not know: {other}"),
        };
        if should_run {
            let output = repository.sh(script, &variables);
            let name = step["name"].as_str().unwrap().to_owned();
            eprintln!("{name}: {:?}\n{}{}", output.status.code(), text(&output.stdout), text(&output.stderr));
            exit_codes.push((name, output.status.code().unwrap()));
        }
    }
    exit_codes
}

fn failed_steps(exit_codes: &[(String, i32)]) -> Vec<(&str, i32)> {
    exit_codes.iter().filter(|(_, code)| *code != 0).map(|(name, code)| (name.as_str(), *code)).collect()
}

/// The service with another address. Pushing this change stops the service for a moment.
fn service_with_new_address() -> String {
    SERVICE.replace("192.0.2.50", "192.0.2.60")
}

#[test]
fn the_workflow_passes_what_is_good_and_says_what_a_push_would_do() {
    let workflow = recipe("github.yml");
    let repository = Repository::new(SERVICE).with_state();
    let exit_codes = run_github_workflow(&repository, &workflow, &[]);
    assert_eq!(failed_steps(&exit_codes), []);
    assert_eq!(exit_codes.len(), 8, "{exit_codes:?}");
    let sarif: Value = serde_json::from_str(&repository.read("work/hafen.sarif")).unwrap();
    assert_eq!((&sarif["version"], &sarif["runs"][0]["results"]), (&"2.1.0".into(), &serde_json::json!([])));
    assert!(repository.read("temp/comment.md").contains(repository.read("work/plan.md").trim()));
    assert_eq!(repository.read("temp/summary.md"), repository.read("work/plan.md"));

    // The cluster still runs the old address.
    repository.write_service(&service_with_new_address());
    let exit_codes = run_github_workflow(&repository, &workflow, &[]);
    assert_eq!(failed_steps(&exit_codes), [("Nothing may go down", 1)]);
    let comment = repository.read("temp/comment.md");
    assert!(comment.contains("shop-ip") && comment.contains("192.0.2.60"), "{comment}");
}

#[test]
fn the_workflow_plans_nothing_where_nobody_says_how_the_cluster_is() {
    let workflow = recipe("github.yml");
    let repository = Repository::new(SERVICE);
    let exit_codes = run_github_workflow(&repository, &workflow, &[]);
    assert_eq!(failed_steps(&exit_codes), []);
    assert!(!exit_codes.iter().any(|(name, _)| name == "Plan"), "{exit_codes:?}");
}

#[test]
fn the_workflow_stops_what_is_wrong_and_tells_it_from_what_it_cannot_read() {
    let workflow = recipe("github.yml");
    let repository = Repository::new(&SERVICE.replace("cidr_netmask", "cidr_netmsk"));
    let exit_codes = run_github_workflow(&repository, &workflow, &[]);
    assert_eq!(failed_steps(&exit_codes), [("Check", 1)]);
    let sarif: Value = serde_json::from_str(&repository.read("work/hafen.sarif")).unwrap();
    let location = &sarif["runs"][0]["results"][0]["locations"][0]["physicalLocation"];
    assert_eq!(location["artifactLocation"]["uri"], "shop.yaml", "{sarif:#}");
    assert_eq!(location["region"]["startLine"], 6);
    let exit_codes = run_github_workflow(&repository, &workflow, &[("MANIFESTS", "nowhere")]);
    assert_eq!(failed_steps(&exit_codes), [("Check", 2), ("Write the findings down", 1)]);
}

/// Runs the template's jobs that have a script. Returns their names and exit codes.
fn run_gitlab_jobs(repository: &Repository, template: &Value, overrides: &[(&str, &str)]) -> Vec<(String, i32)> {
    let variables = variables(&template["variables"], overrides);
    let lines = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().map(|line| line.as_str().unwrap().to_owned()).collect()
    };
    let before_script = lines(&template[".hafen"]["before_script"]);
    let mut exit_codes = Vec::new();
    for (name, job) in template.as_object().unwrap().iter().filter(|(name, _)| name.starts_with("hafen:")) {
        let script = [before_script.clone(), lines(&job["script"])].concat().join("\n");
        let output = repository.sh(&script, &variables);
        eprintln!("{name}: {:?}\n{}{}", output.status.code(), text(&output.stdout), text(&output.stderr));
        exit_codes.push((name.clone(), output.status.code().unwrap()));
    }
    exit_codes
}

/// Checks the fields that GitLab's documentation requires in a code quality report, and returns the findings.
fn code_quality(report: &str) -> Vec<Value> {
    let findings: Vec<Value> = serde_json::from_str(report).unwrap();
    for finding in &findings {
        for field in ["description", "check_name", "fingerprint"] {
            assert!(finding[field].as_str().is_some_and(|text| !text.is_empty()), "{field}: {finding}");
        }
        let severity = finding["severity"].as_str().unwrap();
        assert!(["info", "minor", "major", "critical", "blocker"].contains(&severity), "{finding}");
        assert!(finding["location"]["lines"]["begin"].as_u64().is_some_and(|line| line > 0), "{finding}");
        assert!(!finding["location"]["path"].as_str().unwrap().starts_with(['/', '.']), "{finding}");
    }
    findings
}

/// The numbers of cases and failures in a JUnit report. Checks that they match the numbers in its attributes.
fn junit(report: &str) -> (usize, usize) {
    let document = roxmltree::Document::parse(report).unwrap();
    assert!(["testsuites", "testsuite"].contains(&document.root_element().tag_name().name()));
    let count = |name: &str| document.descendants().filter(|node| node.has_tag_name(name)).count();
    for suite in document.descendants().filter(|node| node.has_tag_name("testsuite")) {
        let count_in_suite =
            |name: &str| suite.descendants().filter(|node| node.has_tag_name(name)).count().to_string();
        assert_eq!(suite.attribute("tests"), Some(count_in_suite("testcase").as_str()), "{report}");
        assert_eq!(suite.attribute("failures"), Some(count_in_suite("failure").as_str()), "{report}");
    }
    for test_case in document.descendants().filter(|node| node.has_tag_name("testcase")) {
        assert!(test_case.attribute("name").is_some() && test_case.attribute("classname").is_some(), "{report}");
    }
    (count("testcase"), count("failure"))
}

#[test]
fn the_template_writes_reports_that_say_what_is_wrong_and_plans_without_credentials() {
    let template = recipe("gitlab.yml");
    let repository = Repository::new(SERVICE).with_state();
    let exit_codes = run_gitlab_jobs(&repository, &template, &[]);
    assert_eq!((exit_codes.len(), failed_steps(&exit_codes)), (3, vec![]));
    assert_eq!(code_quality(&repository.read("work/gl-code-quality-report.json")).len(), 0);
    assert_eq!(junit(&repository.read("work/hafen-findings.xml")).1, 0);
    assert_eq!(junit(&repository.read("work/hafen-scenarios.xml")), (1, 0));
    assert!(!repository.read("work/plan.md").is_empty());

    repository.write_service(&service_with_new_address());
    let exit_codes = run_gitlab_jobs(&repository, &template, &[]);
    assert_eq!(failed_steps(&exit_codes), [("hafen:plan", 1)]);
    assert!(repository.read("work/plan.md").contains("shop-ip"));
    let exit_codes = run_gitlab_jobs(&repository, &template, &[("ALLOW_OUTAGE", "yes")]);
    assert_eq!(failed_steps(&exit_codes), []);

    repository.write_service(&SERVICE.replace("cidr_netmask", "cidr_netmsk"));
    let exit_codes = run_gitlab_jobs(&repository, &template, &[]);
    assert!(failed_steps(&exit_codes).contains(&("hafen:validate", 1)), "{exit_codes:?}");
    let findings = code_quality(&repository.read("work/gl-code-quality-report.json"));
    assert!(
        findings.iter().any(|finding| finding["check_name"] == "HA0603" && finding["location"]["path"] == "shop.yaml")
    );
    assert_eq!(junit(&repository.read("work/hafen-findings.xml")), (3, 1), "one case for each file");
    let exit_codes = run_gitlab_jobs(&repository, &template, &[("MANIFESTS", "nowhere")]);
    assert!(exit_codes.iter().all(|(_, code)| *code != 0), "{exit_codes:?}");
}

#[test]
fn the_hosts_own_schemas_know_the_recipes() {
    let program = installed_tool("schema-lab/bin/check-jsonschema");
    for (schema, file) in [("github-workflows", "docs/ci/github.yml"), ("gitlab-ci", "docs/ci/gitlab.yml")] {
        let check = |path: &Path| {
            Command::new(&program).args(["--builtin-schema", &format!("vendor.{schema}")]).arg(path).output().unwrap()
        };
        let output = check(&repository_path(file));
        assert!(output.status.success(), "{}", text(&output.stdout));
        // Check that the tool finds errors at all.
        let invalid_file = tempfile::NamedTempFile::with_suffix(".yml").unwrap();
        let invalid_text = std::fs::read_to_string(repository_path(file))
            .unwrap()
            .replace("steps:", "stps:")
            .replace("script:", "scrpt:");
        std::fs::write(invalid_file.path(), invalid_text).unwrap();
        assert!(!check(invalid_file.path()).status.success(), "{schema}");
    }
}

#[test]
fn the_hook_of_git_looks_at_what_is_staged() {
    let repository = Repository::new(SERVICE);
    let hook = repository_path("docs/ci/pre-commit");
    repository.ok(&format!("cp {} .git/hooks/pre-commit", hook.display()));
    let commit =
        |variables: &[(String, String)]| repository.sh("git commit -qm change", variables).status.code().unwrap();
    // An invalid file that is not part of the commit must not stop it.
    repository.write_service(&SERVICE.replace("cidr_netmask", "cidr_netmsk"));
    std::fs::write(repository.path("work/note.md"), "good").unwrap();
    repository.ok("git add note.md");
    assert_eq!(commit(&[]), 0);
    repository.ok("git add shop.yaml");
    // The file on disk is valid, but the version to commit is not.
    repository.write_service(SERVICE);
    assert_eq!(commit(&[]), 1);
    let output = repository.sh(".git/hooks/pre-commit", &[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stdout).contains("shop.yaml:6:"), "{}", text(&output.stdout));
    let missing_dir_variables = [("HAFEN_MANIFESTS".to_owned(), "nowhere".to_owned())];
    assert_eq!(repository.sh(".git/hooks/pre-commit", &missing_dir_variables).status.code(), Some(2));
    // The hook removes its copy of the staged files.
    let temporary = tempfile::tempdir().unwrap();
    assert_eq!(commit(&[("TMPDIR".to_owned(), temporary.path().display().to_string())]), 1);
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 0);
}

#[test]
fn pre_commit_itself_runs_the_hook() {
    let program = installed_tool("ci-lab/bin/pre-commit");
    let repository = Repository::new(SERVICE);
    std::os::unix::fs::symlink(&program, repository.path("bin/pre-commit")).unwrap();
    // A copy of this repository for pre-commit to clone. It only needs the list of hooks.
    let hooks = repository.path("hafen");
    std::fs::create_dir(&hooks).unwrap();
    std::fs::copy(repository_path(".pre-commit-hooks.yaml"), hooks.join(".pre-commit-hooks.yaml")).unwrap();
    repository.ok("cd ../hafen && git init -q -b main && git add . && git commit -qm hafen && git tag v1");
    repository.ok("pre-commit validate-manifest ../hafen/.pre-commit-hooks.yaml");
    let readme = std::fs::read_to_string(repository_path("docs/ci/README.md")).unwrap();
    let config = readme.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
    let config = config.replace("https://example.com/hafen.git", hooks.to_str().unwrap()).replace("main", "v1");
    std::fs::write(repository.path("work/.pre-commit-config.yaml"), config.replace("[manifests]", "[.]")).unwrap();
    repository.ok("pre-commit validate-config && git add . && pre-commit install");
    let valid_commit = repository.sh("git commit -qm 'with hooks'", &[]);
    assert!(valid_commit.status.success(), "{}{}", text(&valid_commit.stdout), text(&valid_commit.stderr));
    repository.write_service(&SERVICE.replace("cidr_netmask", "cidr_netmsk"));
    let invalid_commit = repository.sh("git commit -qam wrong", &[]);
    let output_text = text(&invalid_commit.stdout) + &text(&invalid_commit.stderr);
    assert_eq!(invalid_commit.status.code(), Some(1), "{output_text}");
    assert!(
        output_text.contains("HA0603") && output_text.contains("shop.yaml:6:") && output_text.contains("exit code: 1"),
        "{output_text}"
    );
}

#[test]
fn the_workflow_and_the_template_install_only_the_pinned_archive() {
    let repository = Repository::new(SERVICE);
    let name = format!("hafen-1.2.3-{}", std::env::consts::ARCH);
    repository.ok(&format!(
        "mkdir -p {name}/bin && mv ../bin/hafen {name}/bin && tar -czf archive {name} && sha256sum archive >sum"
    ));
    let archive = std::fs::read(repository.path("work/archive")).unwrap();
    let (_runtime, url) =
        serve(axum::Router::new().route(&format!("/v1.2.3/{name}.tar.gz"), axum::routing::get(archive)));
    let (workflow, template) = (recipe("github.yml"), recipe("gitlab.yml"));
    for (script, defaults) in [
        (&workflow["jobs"]["hafen"]["steps"][1]["run"], &workflow["env"]),
        (&template[".hafen"]["before_script"][0], &template["variables"]),
    ] {
        let script = format!(
            "export TMPDIR=$RUNNER_TEMP; GITHUB_PATH=$(mktemp)\n{}\nPATH=$(cat $GITHUB_PATH):$PATH hafen --version",
            script.as_str().unwrap()
        );
        for (checksum, is_installed) in
            [(&repository.read("work/sum")[..64], true), (&"0".repeat(64), false), ("fill-in", false)]
        {
            let settings = [("HAFEN_RELEASES", url.as_str()), ("HAFEN_VERSION", "1.2.3"), ("HAFEN_SHA256", checksum)];
            let output = repository.sh(&script, &variables(defaults, &settings));
            assert_eq!(output.status.success(), is_installed, "{output:?}");
        }
    }
}
