//! Tests of rendering templates, and of installing files on a machine that may crash between any two steps.

use super::memory::{InMemoryFileHost, MARKER_THAT_FAILS_CHECK, MARKER_THAT_FAILS_SERVICE};
use super::*;
use expect_test::expect;
use hafen_model::*;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Builds one file set for the node n1 from pairs of path and template text. Each template is named after its path.
fn file_sets(id: &FileSetId, files: &[(&str, &str)]) -> FileSets {
    let file_source = |path: &str| FileSource { template: path.into(), adopt: true, ..FileSource::default() };
    let part = FileSetPart {
        params: serde_json::from_str(r#"{"lines": "a\nb", "suffix": "it's <a>"}"#).unwrap(),
        secrets: [("admin".into(), SecretRef::File { file: "/hush".into() })].into(),
        files: files.iter().map(|(path, _)| ((*path).into(), file_source(path))).collect(),
        check: Some(vec!["/etc/".into()]),
        directories: BTreeMap::new(),
    };
    let eligible_nodes = [("n1".into(), Vec::new())].into();
    let on_change = OnChange::Command(vec!["/etc/".into()]);
    let db_service = TemplateService {
        resource: "db".into(),
        address: Some("192.0.2.9".into()),
        eligible_nodes: vec!["n1".into()],
        ..Default::default()
    };
    FileSets {
        sets: [(
            id.clone(),
            FileSet {
                inputs_digest: analysis::digest_of(&files),
                parts: vec![part],
                eligible_nodes,
                on_change,
                service: Some("db".into()),
                ..FileSet::default()
            },
        )]
        .into(),
        templates: files.iter().map(|(path, text)| ((*path).into(), (*text).into())).collect(),
        nodes: [("n1".into(), TemplateNode { addresses: vec!["10.0.0.1".into()], labels: BTreeMap::new() })].into(),
        services: [("db".into(), db_service)].into(),
        dialect: TemplateDialect::Ansible,
    }
}

fn db_set_id() -> FileSetId {
    FileSetId::Resource("db".into())
}

fn render(text: &str) -> Result<RenderedFile, TemplateError> {
    render_and_record_reads(text).0
}

/// Renders one template for the service `db` on n1. Also returns which variables the template has read.
fn render_and_record_reads(text: &str) -> (Result<RenderedFile, TemplateError>, TemplateVariableReads) {
    let mut file_sets_with_part = file_sets(&db_set_id(), &[("/etc/a", text)]);
    file_sets_with_part.templates.insert("/lib/part".into(), "\n{{ nothing }}".into());
    let secrets = secret_placeholders(&file_sets_with_part.sets[&db_set_id()]);
    let placements = placements_for_test_rendering(&file_sets_with_part, ServicePlacements::new());
    let context = RenderContext { node: &"n1".into(), role: Role::Started, placements: &placements, secrets: &secrets };
    let renderer = Renderer::new(&Arc::new(file_sets_with_part));
    let render_result = renderer.render(&db_set_id(), context).map(|files| files["/etc/a"].clone());
    (render_result, renderer.take_variable_reads())
}

#[test]
fn templates_escape_only_with_filters_and_keep_their_last_newline() {
    for (template, text) in [
        ("{{ params.suffix }}\n", "it's <a>\n"),
        ("{{ params.suffix | quote }} {{ params.suffix | sql }}", r#"'it'"'"'s <a>' it''s <a>"#),
        (
            "{{ params.suffix | xml }} {{ 'a' | b64encode }} {{ params.lines | tojson }}",
            r#"it&apos;s &lt;a&gt; YQ== "a\nb""#,
        ),
        (
            "{% for home in service().homes %}\n{{ home.address }}{{ ',' if not loop.last }}\n{% endfor %}\n",
            "10.0.0.1\n",
        ),
        ("{% macro two() %}a\nb{% endmacro %}{{ two() }} {{ params.lines | safe }}", "a\nb a\nb"),
        ("{{ nodes | map(attribute='name') | join(',') }} {{ nodes | join(attribute='name') }}", "n1 n1"),
        ("{{ params.port | default(80) }}{% if params.port is defined %}!{% endif %}", "80"),
    ] {
        assert_eq!(render(template).map(|file| (file.text, file.mode)), Ok((text.to_owned(), 0o644)), "{template}");
    }
    assert_eq!(render("{{ secrets.admin }}").unwrap().mode, 0o600);
    assert_eq!(render("{{ secrets.admin | int }}"), render("{{ secrets.admin }}"));
}

#[test]
fn a_template_error_is_reported_with_its_line() {
    let mut messages = String::new();
    for template in [
        "{{ params.sufix }}",
        "{{ params.sufix | quote }}",
        "{{ nodes | map(attribute='adress') | join(',') }}",
        "{{ nodes | join(',', attribute='adress') }}",
        "{{ {'a': [node.typo]} | tojson }}",
        "{{ [node.typo] }}",
        "echo ${#a[@]}\n",
        "{% if primary %}{% endif %}",
        "{{ service('dbb').name }}",
        "{{ params.lines }}",
        "{{ debug() }}",
        "{% if %}",
        "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}",
        "{% include 'a' %}",
        "{% include '../lib/part' %}",
    ] {
        let error = render(&format!("\n{template}")).expect_err(template);
        assert_eq!(error.line, 2, "{template}: {error}");
        messages += &format!("{}\n  {error}\n", template.trim_end());
    }
    expect![[r#"
        {{ params.sufix }}
          /etc/a cannot be rendered: /etc/a:2: `sufix` is not defined
        {{ params.sufix | quote }}
          /etc/a cannot be rendered: /etc/a:2: `sufix` is not defined
        {{ nodes | map(attribute='adress') | join(',') }}
          /etc/a cannot be rendered: /etc/a:2: `adress` is not defined
        {{ nodes | join(',', attribute='adress') }}
          /etc/a cannot be rendered: /etc/a:2: `adress` is not defined
        {{ {'a': [node.typo]} | tojson }}
          /etc/a cannot be rendered: /etc/a:2: `typo` is not defined
        {{ [node.typo] }}
          /etc/a cannot be rendered: /etc/a:2: `typo` is not defined
        echo ${#a[@]}
          /etc/a cannot be rendered: /etc/a:2: unexpected end of comment
        {% if primary %}{% endif %}
          /etc/a cannot be rendered: /etc/a:2: `primary` is not defined
        {{ service('dbb').name }}
          /etc/a cannot be rendered: /etc/a:2: there is no service `dbb`; did you mean `db`?
        {{ params.lines }}
          /etc/a cannot be rendered: /etc/a:2: this value contains a line break or another control character; if that is intended, add `| safe`
        {{ debug() }}
          /etc/a cannot be rendered: /etc/a:2: debug is unknown
        {% if %}
          /etc/a cannot be rendered: /etc/a:2: unexpected end of block
        {% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}
          /etc/a cannot be rendered: /etc/a:2: the template takes more than 1000000 steps
        {% include 'a' %}
          /etc/a cannot be rendered: /etc/a:2: recursion limit exceeded
        {% include '../lib/part' %}
          /etc/a cannot be rendered: /lib/part:2: `nothing` is not defined
    "#]].assert_eq(&messages);
    expect!["did you mean `suffix`?"].assert_eq(&render("{{ params.sufix }}").unwrap_err().help.unwrap());
    expect!["the size limit is 1 MiB for one file, and 4 MiB for all files of a document"]
        .assert_eq(&render("{{ 'a' * 2000000 }}").unwrap_err().message);
}

/// The variables that templates can read below `prefix`, such as `node.name` below `node.`.
fn variables_below(prefix: &str) -> Vec<String> {
    // When a template looks up a name that does not exist, the renderer records the names that do.
    let (_, reads) = render_and_record_reads(&format!("{{{{ {prefix}no_such_name is defined }}}}"));
    reads.undefined_name.unwrap().defined_names().iter().map(|name| format!("{prefix}{name}")).collect()
}

#[test]
fn the_manual_lists_every_template_variable() {
    let templates_section =
        include_str!("../../docs/templates.md").split("## Templates").nth(1).unwrap().split("\n## ").next().unwrap();
    let mut documented_variables: Vec<&str> =
        templates_section.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();

    let mut actual_variables = ["", "node.", "service()."].map(variables_below).concat();
    actual_variables.retain(|name| !["lines", "suffix"].contains(&name.as_str()));
    documented_variables.sort_unstable();
    actual_variables.sort();
    assert_eq!(documented_variables, actual_variables);
}

fn file_entry(text: &str) -> FileEntry {
    FileEntry { bytes: text.into(), is_link: false, owner: 7, group: 8, mode: 0o640 }
}

/// A machine on which an administrator has created the file `/etc/a` and the symbolic link `/etc/b`.
fn host_with_admin_files() -> InMemoryFileHost {
    let mut host = InMemoryFileHost::default();
    host.dirs.insert("/etc".into());
    host.files.extend([
        ("/etc/a".into(), file_entry("mine")),
        ("/etc/b".into(), FileEntry { is_link: true, ..file_entry("a") }),
    ]);
    host
}

fn reconcile_job(id: &FileSetId, sets: FileSets) -> Job {
    Job {
        set: id.clone(),
        sets: Arc::new(sets),
        node: "n1".into(),
        placements: Arc::default(),
        activity: ServiceActivity::Idle,
        kind: JobKind::Reconcile,
        refused_elsewhere: false,
        nodes_with_working_files: Default::default(),
        claimed: Default::default(),
        running: ["db".into()].into(),
    }
}

#[test]
fn files_of_an_admin_are_never_overwritten_silently() {
    let mut host = host_with_admin_files();
    let mut sets_without_adopt = file_sets(&db_set_id(), &[("/etc/a", "ours")]);
    let adopting_job = reconcile_job(&db_set_id(), sets_without_adopt.clone());
    sets_without_adopt.sets.get_mut(&db_set_id()).unwrap().parts[0].files.get_mut("/etc/a").unwrap().adopt = false;
    let conflict = FileError::PathConflict { path: "/etc/a".into() };
    assert_eq!(
        reconcile_job(&db_set_id(), sets_without_adopt).run(&mut host).status,
        FileStatus::Unfit(conflict.to_string())
    );
    assert_eq!(host.files, host_with_admin_files().files);

    assert_eq!(adopting_job.run(&mut host).status, FileStatus::Ready);
    host.files.insert("/etc/a".into(), file_entry("edit"));
    assert_eq!(
        (adopting_job.run(&mut host).status, host.read_files_with_prefix("/etc/a")),
        (FileStatus::Edited("/etc/a".into()), "edit".into())
    );
    let result = Job { kind: JobKind::Cleanup, ..adopting_job }.run(&mut host);
    assert_eq!(
        (result.status, host.read_files_with_prefix("/etc/a"), host.backups),
        (FileStatus::Ready, "ours".into(), vec![file_entry("edit")])
    );
    expect!["/etc/a was edited by hand; the edited file is backed up as copy 1"].assert_eq(&result.note);
}

#[test]
fn only_a_file_with_on_drift_restore_is_restored_by_itself() {
    let mut host = InMemoryFileHost::default();
    let mut sets = file_sets(&db_set_id(), &[("/etc/a", "ours"), ("/etc/b", "ours")]);
    sets.sets.get_mut(&db_set_id()).unwrap().parts[0].files.get_mut("/etc/b").unwrap().on_drift = OnDrift::Restore;
    let job = reconcile_job(&db_set_id(), sets);
    job.run(&mut host);
    host.files.insert("/etc/b".into(), file_entry("edit"));
    assert_eq!(job.run(&mut host).status, FileStatus::Ready);
    host.files.extend([("/etc/a".into(), file_entry("edit")), ("/etc/b".into(), file_entry("edit"))]);
    assert_eq!(job.run(&mut host).status, FileStatus::Edited("/etc/a".into()));
    assert_eq!((host.read_files_with_prefix("/etc/"), host.backups.len()), ("editours".into(), 2));
}

#[test]
fn a_standby_runs_no_on_change_command_and_drops_files_that_failed_elsewhere() {
    let mut host = InMemoryFileHost::default();
    let id = FileSetId::Files("certificate".into());
    let on_standby = |text| Job { running: [].into(), ..reconcile_job(&id, file_sets(&id, &[("/etc/a", text)])) };
    for text in ["one", "two"] {
        assert_eq!(on_standby(text).run(&mut host).status, FileStatus::Ready);
        assert_eq!(host.read_files_with_prefix("/etc/a"), text);
    }
    Job { refused_elsewhere: true, ..on_standby("two") }.run(&mut host);
    assert_eq!(host.read_files_with_prefix("/etc/a"), "one");
    assert!(host.last_on_change_input.is_empty());
    reconcile_job(&id, file_sets(&id, &[("/etc/a", "three")])).run(&mut host);
    assert_eq!(host.last_on_change_input[&id], "three");
}

#[test]
fn files_that_load_but_make_their_service_unhealthy_are_rolled_back() {
    let mut host = InMemoryFileHost::default();
    let id = FileSetId::Files("certificate".into());
    let mut run_job = |text| {
        let mut sets = file_sets(&id, &[("/etc/a", text)]);
        sets.sets.get_mut(&id).unwrap().on_change = OnChange::Command(vec!["/elsewhere".into()]);
        let method = HealthCheckMethod::Command(vec!["/etc/a".into()]);
        let health = Some(HealthCheck { failures: 1, ..HealthCheck::new(method) });
        sets.sets.insert(db_set_id(), FileSet { health, ..FileSet::default() });
        reconcile_job(&id, sets).run(&mut host).status
    };
    assert_eq!(run_job("good"), FileStatus::Ready);
    let refusal = FileStatus::Refused("the health check `/etc/a` failed: poisoned".into());
    assert_eq!(run_job(MARKER_THAT_FAILS_SERVICE), refusal);
    assert_eq!(host.read_files_with_prefix("/etc/a"), "good");
}

#[test]
fn a_path_that_changes_its_owner_keeps_its_original() {
    let mut host = host_with_admin_files();
    let other_id = FileSetId::Files("other".into());
    for (id, text) in [(&db_set_id(), "one"), (&other_id, "two")] {
        assert_eq!(
            reconcile_job(id, file_sets(id, &[("/etc/a", text), ("/etc/new/c", text)])).run(&mut host).status,
            FileStatus::Ready
        );
    }
    reconcile_job(&db_set_id(), FileSets::default()).run(&mut host);
    assert_eq!(host.read_files_with_prefix("/etc/a"), "two");
    reconcile_job(&other_id, FileSets::default()).run(&mut host);
    assert_eq!(
        (host.files, host.dirs, host.backups),
        (host_with_admin_files().files, host_with_admin_files().dirs, Vec::new())
    );
}

#[test]
fn a_path_never_vanishes_between_two_owners() {
    let mut host = host_with_admin_files();
    let other_id = FileSetId::Files("other".into());
    reconcile_job(&db_set_id(), file_sets(&db_set_id(), &[("/etc/a", "one")])).run(&mut host);
    reconcile_job(&db_set_id(), file_sets(&other_id, &[("/etc/a", "one")])).run(&mut host);
    assert_eq!(host.read_files_with_prefix("/etc/a"), "one");
    reconcile_job(&other_id, FileSets::default()).run(&mut host);
    assert_eq!(host.files, host_with_admin_files().files);
}

#[test]
fn files_stay_until_their_service_has_stopped() {
    let mut host = host_with_admin_files();
    let id = FileSetId::Files("conf".into());
    let other_id = FileSetId::Resource("web".into());
    reconcile_job(&id, file_sets(&id, &[("/etc/a", "one")])).run(&mut host);
    let claimed: std::collections::BTreeSet<ResourceId> = ["db".into()].into();
    for next_job in
        [reconcile_job(&id, FileSets::default()), reconcile_job(&other_id, file_sets(&other_id, &[("/etc/a", "two")]))]
    {
        let result = Job { claimed: claimed.clone(), ..next_job }.run(&mut host);
        assert_eq!(
            (result.resource_to_stop_first, host.read_files_with_prefix("/etc/a")),
            (Some("db".into()), "one".into())
        );
    }
    reconcile_job(&id, FileSets::default()).run(&mut host);
    assert_eq!(host.files, host_with_admin_files().files);
}

#[test]
fn no_file_is_replaced_before_the_first_probe() {
    let mut host = host_with_admin_files();
    let adopting_job = reconcile_job(&db_set_id(), file_sets(&db_set_id(), &[("/etc/a", "ours")]));
    let result = Job { activity: ServiceActivity::Unknown, ..adopting_job.clone() }.run(&mut host);
    assert_eq!((result.status, host.read_files_with_prefix("/etc/a")), (FileStatus::Deferred, "mine".into()));
    assert_eq!(
        (adopting_job.run(&mut host).status, host.read_files_with_prefix("/etc/a")),
        (FileStatus::Ready, "ours".into())
    );
}

/// `hafen cleanup` also repeats the probe, so its job often runs before the result of that probe is known.
#[test]
fn a_manual_edit_is_reported_and_cleaned_up_while_a_probe_is_repeated() {
    let mut host = host_with_admin_files();
    let install_job = reconcile_job(&db_set_id(), file_sets(&db_set_id(), &[("/etc/a", "ours")]));
    install_job.run(&mut host);
    host.files.insert("/etc/a".into(), file_entry("edit"));

    let job_during_probe = Job { activity: ServiceActivity::Unknown, ..install_job };
    assert_eq!(job_during_probe.run(&mut host).status, FileStatus::Edited("/etc/a".into()));
    assert_eq!(host.read_files_with_prefix("/etc/a"), "edit");

    let cleanup_job = Job { kind: JobKind::Cleanup, ..job_during_probe };
    assert_eq!(cleanup_job.run(&mut host).status, FileStatus::Ready);
    assert_eq!(host.read_files_with_prefix("/etc/a"), "ours");
}

#[test]
fn a_files_document_waits_for_the_stop_of_a_renamed_service() {
    let mut host = host_with_admin_files();
    let id = FileSetId::Files("conf".into());
    reconcile_job(&id, file_sets(&id, &[("/etc/db", "one")])).run(&mut host);
    let mut renamed_sets = file_sets(&id, &[("/etc/orders", "one")]);
    renamed_sets.services = renamed_sets.services.into_values().map(|facts| ("orders".into(), facts)).collect();
    renamed_sets.sets.get_mut(&id).unwrap().service = Some("orders".into());
    Job { claimed: ["db".into()].into(), ..reconcile_job(&id, renamed_sets) }.run(&mut host);
    assert_eq!(host.read_files_with_prefix("/etc/db"), "one");
}

#[test]
fn the_original_of_a_file_below_a_mount_is_kept() {
    let mut host = host_with_admin_files();
    let mut sets_below_mount = file_sets(&db_set_id(), &[("/etc/a", "ours")]);
    sets_below_mount.sets.get_mut(&db_set_id()).unwrap().parts[0].files.get_mut("/etc/a").unwrap().below_mount = true;
    reconcile_job(&db_set_id(), sets_below_mount).run(&mut host);
    let action_files =
        ActionFileHandling { role: Role::Started, on_change: None, rejoin: None, has_service_just_failed: false };
    Installer::open(&mut host, db_set_id())
        .unwrap()
        .install_files_for_action(ActionKind::Start, Some(Epoch(1)), &action_files)
        .unwrap();
    reconcile_job(&db_set_id(), FileSets::default()).run(&mut host);
    assert_eq!(host.backups, [file_entry("mine")]);
}

#[test]
fn a_service_that_runs_on_without_hafen_keeps_its_files() {
    let mut host = host_with_admin_files();
    reconcile_job(&db_set_id(), file_sets(&db_set_id(), &[("/etc/a", "one")])).run(&mut host);
    Job { kind: JobKind::Abandon, ..reconcile_job(&db_set_id(), FileSets::default()) }.run(&mut host);
    assert_eq!(
        (host.read_files_with_prefix("/etc/a"), host.records.len(), host.backups),
        ("one".into(), 0, vec![file_entry("mine")])
    );
}

/// Does what the runner of agents does with the files of `db` around a successful start.
fn start_db(host: &mut InMemoryFileHost, epoch: Epoch, has_service_just_failed: bool) {
    let mut installer = Installer::open(host, db_set_id()).unwrap();
    let action_files =
        ActionFileHandling { role: Role::Started, on_change: None, rejoin: None, has_service_just_failed };
    let loaded_digest = installer.install_files_for_action(ActionKind::Start, Some(epoch), &action_files).unwrap();
    installer.mark_files_as_loaded(loaded_digest, Role::Started).unwrap();
}

#[test]
fn a_service_that_fails_on_trial_returns_to_files_that_no_node_has_refused() {
    let mut host = host_with_admin_files();
    for (text, refused_elsewhere) in [("good", false), ("bad", true), ("worse", false)] {
        Job { refused_elsewhere, ..reconcile_job(&db_set_id(), file_sets(&db_set_id(), &[("/etc/a", text)])) }
            .run(&mut host);
    }
    for (epoch, has_service_just_failed, text) in [(1, false, "worse"), (2, true, "good")] {
        start_db(&mut host, Epoch(epoch), has_service_just_failed);
        assert_eq!(host.read_files_with_prefix("/etc/a"), text);
    }
}

#[test]
fn a_standby_keeps_its_previous_files_until_the_same_change_has_worked_on_another_node() {
    let job_with_texts = |own_text: &str, text_on_n2: &str| {
        let mut sets = file_sets(&db_set_id(), &[("/etc/a", own_text)]);
        let sample_digests = vec![analysis::digest_of(&text_on_n2)];
        sets.sets.get_mut(&db_set_id()).unwrap().eligible_nodes.insert("n2".into(), sample_digests);
        reconcile_job(&db_set_id(), sets)
    };
    for (text_on_n2, works_on_n2, text_after_crash) in
        [("new", false, "old"), ("old", true, "old"), ("new", true, "new")]
    {
        let mut host = host_with_admin_files();
        job_with_texts("old", "old").run(&mut host);
        let nodes_with_working_files = works_on_n2.then(|| "n2".into()).into_iter().collect();
        Job { nodes_with_working_files, ..job_with_texts("new", text_on_n2) }.run(&mut host);
        start_db(&mut host, Epoch(1), false);
        start_db(&mut host, Epoch(2), true);
        assert_eq!(host.read_files_with_prefix("/etc/a"), text_after_crash);
    }
}

#[test]
fn a_failing_command_does_not_restore_files_that_name_a_lost_primary() {
    let mut host = host_with_admin_files();
    let id = FileSetId::Files("hosts".into());
    let mut host_sets = file_sets(&id, &[("/etc/a", "{{ service().node.name }}")]);
    host_sets.nodes.insert(MARKER_THAT_FAILS_SERVICE.into(), TemplateNode::default());
    for node in ["n1", MARKER_THAT_FAILS_SERVICE] {
        let placements =
            Arc::new([("db".into(), ServicePlacement { nodes: Vec::new(), node: Some(node.into()) })].into());
        Job { placements, ..reconcile_job(&id, host_sets.clone()) }.run(&mut host);
        assert_eq!(host.read_files_with_prefix("/etc/a"), node);
    }
}

#[test]
fn secrets_are_redacted_in_check_output() {
    let result = reconcile_job(&db_set_id(), file_sets(&db_set_id(), &[("/etc/c", "\nmisspelt {{ secrets.admin }}")]))
        .run(&mut host_with_admin_files());
    let output = format!("misspelt {}", text::redact::REDACTED);
    let check_failure = FileError::CheckFailed { program: "/etc/".into(), output };
    assert_eq!(result.status, FileStatus::Unfit(check_failure.to_string()));
}

/// Runs a job, and then a reload as the plan would order it.
fn converge(host: &mut InMemoryFileHost, job: &Job) -> FileResult<FileStatus> {
    if job.run(host).status == FileStatus::Outdated {
        let action_files = ActionFileHandling {
            role: Role::Started,
            on_change: Some(OnChange::Reload),
            rejoin: None,
            has_service_just_failed: false,
        };
        for _ in 0..2 {
            let loaded_digest = Installer::open(host, db_set_id())?.install_files_for_action(
                ActionKind::Reload,
                None,
                &action_files,
            )?;
            match host.run_on_change(&db_set_id(), &["/etc/".into()]) {
                Ok(()) => Installer::open(host, db_set_id())?.mark_files_as_loaded(loaded_digest, Role::Started)?,
                Err(error) if Installer::open(host, db_set_id())?.revert_to_previous_files(&error.to_string())? => {
                    continue;
                }
                Err(error) => return Err(error),
            }
            break;
        }
    }
    Ok(Job { kind: JobKind::DropPreviousFiles, ..job.clone() }.run(host).status)
}

fn commit_strategy() -> impl Strategy<Value = Vec<(&'static str, &'static str)>> {
    let path = prop::sample::select(vec!["/etc/a", "/etc/b", "/etc/c", "/etc/new/d", "/etc/new/systemd/e"]);
    let text = prop::sample::select(vec![
        "1",
        "1",
        "1",
        "2",
        "2",
        "2",
        "3",
        MARKER_THAT_FAILS_CHECK,
        MARKER_THAT_FAILS_SERVICE,
    ]);
    prop::collection::btree_map(path, text, 0..4).prop_map(|files| files.into_iter().collect())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_500, rng_seed: prop::test_runner::RngSeed::Fixed(17), ..ProptestConfig::default() })]

    /// Each commit is interrupted after some steps, by a kill, a power cut or a full disk. A commit without files
    /// removes the file set.
    #[test]
    fn files_and_their_reader_converge_after_interruptions(
        is_service_set: bool,
        interrupted_commits in prop::collection::vec((commit_strategy(), 1..30_u32, 0..4), 1..6),
    ) {
        let id = if is_service_set { db_set_id() } else { FileSetId::Files("hosts".into()) };
        let activity = if is_service_set { ServiceActivity::Runs(Role::Started) } else { ServiceActivity::Idle };
        let job_for_commit = |files: &[_]| {
            let sets = if files.is_empty() { FileSets::default() } else { file_sets(&id, files) };
            Job { activity, ..reconcile_job(&id, sets) }
        };
        let mut host = host_with_admin_files();
        for (files, steps, fault_kind) in &interrupted_commits {
            host.steps_until_crash = Some(*steps);
            host.is_disk_full = *fault_kind == 0;
            let _interrupted_result = converge(&mut host, &job_for_commit(files));
            if *fault_kind == 1 {
                host.lose_power();
            }
            prop_assert!(!host.read_files_with_prefix("/").contains(MARKER_THAT_FAILS_CHECK));
        }
        host.steps_until_crash = None;
        host.is_disk_full = false;

        let mut commits_newest_first = interrupted_commits.iter().rev().map(|(files, ..)| files);
        if let Some(last_good_files) =
            commits_newest_first.find(|files| !files.is_empty() && files.iter().all(|(_, text)| text.len() == 1))
        {
            prop_assert_eq!(converge(&mut host, &job_for_commit(last_good_files)).unwrap(), FileStatus::Ready);
            let mut expected = host_with_admin_files();
            expected.files.extend(last_good_files.iter().map(|(path, text)| ((*path).into(), file_entry(text))));
            prop_assert_eq!(host.read_files_with_prefix("/"), expected.read_files_with_prefix("/"));
            prop_assert_eq!(host.last_on_change_input[&id].clone(), expected.read_files_with_prefix("/"));
            prop_assert!(host.temp_files.is_empty());
        }
        prop_assert_eq!(job_for_commit(&[]).run(&mut host).status, FileStatus::Removed);
        host.lose_power();
        prop_assert_eq!((host.files, host.dirs), (host_with_admin_files().files, host_with_admin_files().dirs));
        prop_assert!(host.temp_files.is_empty() && host.records.is_empty() && host.backups.is_empty());
    }
}
