//! Templates, and the work on a machine that dies between any two steps.

use super::memory::{FAILS_CHECK, FAILS_READER, Memory};
use super::*;
use hafen_model::*;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A set on n1 whose templates are named like their paths.
fn sets(id: &SetId, files: &[(&str, &str)]) -> FileSets {
    let source = |path: &str| FileSource { template: path.into(), adopt: true, ..FileSource::default() };
    let part = FilePart {
        params: [("suffix", "it's <a>"), ("lines", "a\nb")].map(|(name, text)| (name.into(), text.into())).into(),
        secrets: [("admin".into(), SecretRef::File { file: "/hush".into() })].into(),
        files: files.iter().map(|(path, _)| ((*path).into(), source(path))).collect(),
        check: Some(vec!["/etc/".into()]),
    };
    let (homes, on_change) = ([("n1".into(), Vec::new())].into(), OnChange::Command(vec!["/etc/".into()]));
    let db = ServiceFacts {
        resource: "db".into(),
        address: Some("192.0.2.9".into()),
        homes: vec!["n1".into()],
        ..Default::default()
    };
    FileSets {
        sets: [(
            id.clone(),
            FileSet {
                stamp: survey::digest(&files),
                parts: vec![part],
                homes,
                on_change,
                service: Some("db".into()),
                ..FileSet::default()
            },
        )]
        .into(),
        templates: files.iter().map(|(path, text)| ((*path).into(), (*text).into())).collect(),
        nodes: [("n1".into(), NodeFacts { addresses: vec!["10.0.0.1".into()], labels: BTreeMap::new() })].into(),
        services: [("db".into(), db)].into(),
    }
}

fn db() -> SetId {
    SetId::Resource("db".into())
}

fn render(text: &str) -> Result<RenderedFile, Fault> {
    let mut all = sets(&db(), &[("/etc/a", text)]);
    all.templates.insert("/lib/part".into(), "\n{{ nothing }}".into());
    let (secrets, places) = (stand_ins(&all.sets[&db()]), sample_places(&all, Places::new()));
    let sight = Sight { node: &"n1".into(), role: Role::Started, places: &places, secrets: &secrets };
    Renderer::new(&Arc::new(all)).render(&db(), sight).map(|files| files["/etc/a"].clone())
}

#[test]
fn templates_escape_only_by_hand_and_keep_their_last_newline() {
    for (template, text) in [
        ("{{ params.suffix }}\n", "it's <a>\n"),
        ("{{ params.suffix | quote }} {{ params.suffix | sql }}", r"'it'\''s <a>' it''s <a>"),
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
fn a_mistake_is_told_with_its_line() {
    for (template, words) in [
        ("{{ params.sufix }}", "`sufix` is not defined"),
        ("{{ params.sufix | quote }}", "`sufix` is not defined"),
        ("{{ nodes | map(attribute='adress') | join(',') }}", "`adress` is not defined"),
        ("{{ nodes | join(',', attribute='adress') }}", "`adress` is not defined"),
        ("{{ {'a': [node.typo]} | tojson }}", "`typo` is not defined"),
        ("{{ [node.typo] }}", "`typo` is not defined"),
        ("echo ${#a[@]}\n", "comment"),
        ("{% if primary %}{% endif %}", "`primary` is not defined"),
        ("{{ service('dbb').name }}", "did you mean `db`"),
        ("{{ params.lines }}", "line break"),
        ("{{ none }}", "`none`"),
        ("{{ debug() }}", "debug"),
        ("{% if %}", "unexpected"),
        ("{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}", "steps"),
        ("{% include 'a' %}", "recursion"),
        ("{% include '../lib/part' %}", "/lib/part:2: `nothing`"),
    ] {
        let fault = render(&format!("\n{template}")).expect_err(template);
        assert!(fault.line == 2 && fault.to_string().contains(words), "{template}: {fault}");
    }
    assert_eq!(render("{{ params.sufix }}").unwrap_err().help.unwrap(), "did you mean `suffix`?");
    assert!(render("{{ 'a' * 2000000 }}").unwrap_err().words.contains("1 MiB"));
}

#[test]
fn the_manual_names_all_that_a_template_sees() {
    let rows =
        include_str!("../../docs/services.md").split("## Templates").nth(1).unwrap().split("\n## ").next().unwrap();
    let mut documented: Vec<&str> = rows.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
    let names = |of: &str| {
        let help = render(&format!("{{{{ {of}zzzzzzzzzz }}}}")).unwrap_err().help.unwrap();
        help.strip_prefix("there are: ").unwrap().split(", ").map(|name| format!("{of}{name}")).collect::<Vec<_>>()
    };
    let mut real = ["", "node.", "service()."].map(names).concat();
    documented.sort_unstable();
    real.sort();
    assert_eq!(documented, real);
}

fn file(text: &str) -> Entry {
    Entry { bytes: text.into(), is_link: false, owner: 7, group: 8, mode: 0o640 }
}

/// A machine with a file and a link of its admin.
fn machine() -> Memory {
    let mut memory = Memory::default();
    memory.folders.insert("/etc".into());
    memory.files.extend([("/etc/a".into(), file("mine")), ("/etc/b".into(), Entry { is_link: true, ..file("a") })]);
    memory
}

fn job(id: &SetId, sets: FileSets) -> Job {
    Job {
        set: id.clone(),
        sets: Arc::new(sets),
        node: "n1".into(),
        places: Arc::default(),
        usage: Usage::Idle,
        errand: Errand::Look,
        doubted: false,
        claimed: Default::default(),
    }
}

#[test]
fn nothing_of_an_admin_is_overwritten_in_silence() {
    let (mut memory, mut shy) = (machine(), sets(&db(), &[("/etc/a", "ours")]));
    let ours = job(&db(), shy.clone());
    shy.sets.get_mut(&db()).unwrap().parts[0].files.get_mut("/etc/a").unwrap().adopt = false;
    assert!(matches!(job(&db(), shy).run(&mut memory).is, Fitness::Unfit(why) if why.contains("`adopt: true`")));
    assert_eq!(memory.files, machine().files);

    assert_eq!(ours.run(&mut memory).is, Fitness::Ready);
    memory.files.insert("/etc/a".into(), file("edit"));
    assert_eq!((ours.run(&mut memory).is, memory.read("/etc/a")), (Fitness::Edited("/etc/a".into()), "edit".into()));
    let done = Job { errand: Errand::Cleanup, ..ours }.run(&mut memory);
    assert_eq!((done.is, memory.read("/etc/a"), memory.kept), (Fitness::Ready, "ours".into(), vec![file("edit")]));
    assert!(done.note.contains("kept as"));
}

#[test]
fn a_path_that_changes_its_owner_keeps_its_original() {
    let (mut memory, other) = (machine(), SetId::Files("other".into()));
    for (id, text) in [(&db(), "one"), (&other, "two")] {
        assert_eq!(job(id, sets(id, &[("/etc/a", text), ("/etc/new/c", text)])).run(&mut memory).is, Fitness::Ready);
    }
    job(&db(), FileSets::default()).run(&mut memory);
    assert_eq!(memory.read("/etc/a"), "two");
    job(&other, FileSets::default()).run(&mut memory);
    assert_eq!((memory.files, memory.folders, memory.kept), (machine().files, machine().folders, Vec::new()));
}

#[test]
fn a_path_never_vanishes_between_two_owners() {
    let (mut memory, other) = (machine(), SetId::Files("other".into()));
    job(&db(), sets(&db(), &[("/etc/a", "one")])).run(&mut memory);
    job(&db(), sets(&other, &[("/etc/a", "one")])).run(&mut memory);
    assert_eq!(memory.read("/etc/a"), "one");
    job(&other, FileSets::default()).run(&mut memory);
    assert_eq!(memory.files, machine().files);
}

#[test]
fn files_stay_until_their_service_has_stopped() {
    let (mut memory, id, other) = (machine(), SetId::Files("conf".into()), SetId::Resource("web".into()));
    job(&id, sets(&id, &[("/etc/a", "one")])).run(&mut memory);
    let claimed: std::collections::BTreeSet<ResourceId> = ["db".into()].into();
    for next in [job(&id, FileSets::default()), job(&other, sets(&other, &[("/etc/a", "two")]))] {
        let done = Job { claimed: claimed.clone(), ..next }.run(&mut memory);
        assert_eq!((done.awaits_stop_of, memory.read("/etc/a")), (Some("db".into()), "one".into()));
    }
    job(&id, FileSets::default()).run(&mut memory);
    assert_eq!(memory.files, machine().files);
}

#[test]
fn no_file_is_replaced_before_the_first_probe() {
    let mut memory = machine();
    let takeover = job(&db(), sets(&db(), &[("/etc/a", "ours")]));
    let done = Job { usage: Usage::Unknown, ..takeover.clone() }.run(&mut memory);
    assert_eq!((done.is, memory.read("/etc/a")), (Fitness::Deferred, "mine".into()));
    assert_eq!((takeover.run(&mut memory).is, memory.read("/etc/a")), (Fitness::Ready, "ours".into()));
}

#[test]
fn a_files_document_waits_for_the_stop_of_a_renamed_service() {
    let (mut memory, id) = (machine(), SetId::Files("conf".into()));
    job(&id, sets(&id, &[("/etc/db", "one")])).run(&mut memory);
    let mut renamed = sets(&id, &[("/etc/orders", "one")]);
    renamed.services = renamed.services.into_values().map(|facts| ("orders".into(), facts)).collect();
    renamed.sets.get_mut(&id).unwrap().service = Some("orders".into());
    Job { claimed: ["db".into()].into(), ..job(&id, renamed) }.run(&mut memory);
    assert_eq!(memory.read("/etc/db"), "one");
}

#[test]
fn the_original_of_a_file_below_a_mount_is_kept() {
    let (mut memory, mut mounted) = (machine(), sets(&db(), &[("/etc/a", "ours")]));
    mounted.sets.get_mut(&db()).unwrap().parts[0].files.get_mut("/etc/a").unwrap().below_mount = true;
    job(&db(), mounted).run(&mut memory);
    let with = WithFiles { role: Role::Started, reaction: None, rejoin: None, died: false };
    Keeper::open(&mut memory, db()).unwrap().lay(ActionKind::Start, Some(Epoch(1)), &with).unwrap();
    job(&db(), FileSets::default()).run(&mut memory);
    assert_eq!(memory.kept, [file("mine")]);
}

#[test]
fn a_service_that_runs_on_without_hafen_keeps_its_files() {
    let mut memory = machine();
    job(&db(), sets(&db(), &[("/etc/a", "one")])).run(&mut memory);
    Job { errand: Errand::Abandon, ..job(&db(), FileSets::default()) }.run(&mut memory);
    assert_eq!((memory.read("/etc/a"), memory.records.len(), memory.kept), ("one".into(), 0, vec![file("mine")]));
}

#[test]
fn a_service_that_dies_on_trial_gets_files_back_that_no_node_has_refused() {
    let mut memory = machine();
    for (text, doubted) in [("good", false), ("bad", true), ("worse", false)] {
        Job { doubted, ..job(&db(), sets(&db(), &[("/etc/a", text)])) }.run(&mut memory);
    }
    for (epoch, died, text) in [(1, false, "worse"), (2, true, "good")] {
        let mut keeper = Keeper::open(&mut memory, db()).unwrap();
        let with = WithFiles { role: Role::Started, reaction: None, rejoin: None, died };
        let laid = keeper.lay(ActionKind::Start, Some(Epoch(epoch)), &with).unwrap();
        keeper.took_over(laid, Role::Started).unwrap();
        assert_eq!(memory.read("/etc/a"), text);
    }
}

#[test]
fn a_failing_command_does_not_bring_the_name_of_a_lost_primary_back() {
    let (mut memory, id) = (machine(), SetId::Files("hosts".into()));
    let mut all = sets(&id, &[("/etc/a", "{{ service().node.name }}")]);
    all.nodes.insert(FAILS_READER.into(), NodeFacts::default());
    for node in ["n1", FAILS_READER] {
        let places = Arc::new([("db".into(), Placed { nodes: Vec::new(), node: Some(node.into()) })].into());
        Job { places, ..job(&id, all.clone()) }.run(&mut memory);
        assert_eq!(memory.read("/etc/a"), node);
    }
}

#[test]
fn the_words_of_a_check_show_no_secret() {
    let done = job(&db(), sets(&db(), &[("/etc/c", "\nmisspelt {{ secrets.admin }}")])).run(&mut machine());
    assert_eq!(done.is, Fitness::Unfit("the check `/etc/` fails: misspelt (hidden)".into()));
}

/// Runs a job, and then a reload as the plan would order it.
fn converge(memory: &mut Memory, job: &Job) -> Result<Fitness, String> {
    if job.run(memory).is == Fitness::Outdated {
        let with = WithFiles { role: Role::Started, reaction: Some(OnChange::Reload), rejoin: None, died: false };
        for _ in 0..2 {
            let laid = Keeper::open(memory, db())?.lay(ActionKind::Reload, None, &with)?;
            match memory.react(&db(), &["/etc/".into()]) {
                Ok(()) => Keeper::open(memory, db())?.took_over(laid, Role::Started)?,
                Err(why) if Keeper::open(memory, db())?.fall_back(&why)? => continue,
                Err(why) => return Err(why),
            }
            break;
        }
    }
    Ok(Job { errand: Errand::EndTrial, ..job.clone() }.run(memory).is)
}

fn commits() -> impl Strategy<Value = Vec<(&'static str, &'static str)>> {
    let path = prop::sample::select(vec!["/etc/a", "/etc/b", "/etc/c", "/etc/new/d", "/etc/new/systemd/e"]);
    let text = prop::sample::select(vec!["1", "1", "1", "2", "2", "2", "3", FAILS_CHECK, FAILS_READER]);
    prop::collection::btree_map(path, text, 0..4).prop_map(|files| files.into_iter().collect())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_500, rng_seed: prop::test_runner::RngSeed::Fixed(17), ..ProptestConfig::default() })]

    /// Each commit is interrupted after some steps, by a kill, a power cut or a full disk. An empty one removes the set.
    #[test]
    fn files_and_their_reader_agree_in_the_end(of_service: bool, story in prop::collection::vec((commits(), 1..30_u32, 0..4), 1..6)) {
        let id = if of_service { db() } else { SetId::Files("hosts".into()) };
        let usage = if of_service { Usage::Runs(Role::Started) } else { Usage::Idle };
        let commit = |files: &[_]| Job { usage, ..job(&id, if files.is_empty() { FileSets::default() } else { sets(&id, files) }) };
        let mut memory = machine();
        for (files, steps, fault) in &story {
            (memory.steps_left, memory.is_full) = (Some(*steps), *fault == 0);
            let _interrupted = converge(&mut memory, &commit(files));
            if *fault == 1 {
                memory.lose_power();
            }
            prop_assert!(!memory.read("/").contains(FAILS_CHECK));
        }
        (memory.steps_left, memory.is_full) = (None, false);

        let mut good = story.iter().rev().map(|(files, ..)| files);
        if let Some(last) = good.find(|files| !files.is_empty() && files.iter().all(|(_, text)| text.len() == 1)) {
            prop_assert_eq!(converge(&mut memory, &commit(last)), Ok(Fitness::Ready));
            let mut wanted = machine();
            wanted.files.extend(last.iter().map(|(path, text)| ((*path).into(), file(text))));
            prop_assert_eq!(memory.read("/"), wanted.read("/"));
            prop_assert_eq!(memory.reacted[&id].clone(), wanted.read("/"));
            prop_assert!(memory.staged.is_empty());
        }
        prop_assert_eq!(commit(&[]).run(&mut memory).is, Fitness::Removed);
        memory.lose_power();
        prop_assert_eq!((memory.files, memory.folders), (machine().files, machine().folders));
        prop_assert!(memory.staged.is_empty() && memory.records.is_empty() && memory.kept.is_empty());
    }
}
