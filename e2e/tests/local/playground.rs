//! `hafen playground` and the tutorial, run by a user who is not root and has never configured git.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use hafen_harness::checks::assert_contains;
use hafen_harness::manifests::document;
use hafen_harness::paths::repository_path;
use tempfile::TempDir;

const NOBODY: u32 = 65534;
const END_OF_OUTPUT: &str = "exit code of the step: ";

struct Home(TempDir);

impl Home {
    /// `HAFEN` may name another program, such as that of a release.
    fn new() -> Self {
        let home = Self(tempfile::tempdir().unwrap());
        let program = std::env::var("HAFEN").unwrap_or(env!("CARGO_BIN_EXE_hafen").to_owned());
        fs::copy(program, home.0.path().join("hafen")).unwrap();
        if nix::unistd::geteuid().is_root() {
            std::os::unix::fs::chown(&home.0, Some(NOBODY), None).unwrap();
        }
        home
    }

    fn open_shell(&self, command_line: &str) -> Shell {
        let mut command = Command::new("bash");
        command.args(["-c", &format!("exec 2>&1; exec {command_line}")]).current_dir(&self.0).env_clear();
        let path = format!("{}:/usr/local/bin:/usr/bin:/bin", self.0.path().display());
        command.env("HOME", self.0.path()).env("PATH", path).env("SHELL", "bash").env("GIT_SSH_COMMAND", "false");
        if nix::unistd::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        Shell(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    /// The processes that work in this directory.
    fn processes(&self) -> Vec<PathBuf> {
        let processes = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
        processes.filter(|process| process.join("cwd").read_link().is_ok_and(|dir| dir.starts_with(&self.0))).collect()
    }
}

struct Shell(Child);

impl Shell {
    /// Returns whether the commands have succeeded, and all output since the previous ones.
    fn run(&mut self, commands: &str) -> (bool, String) {
        writeln!(self.0.stdin.as_ref().unwrap(), "(set -e\n{commands}\n) </dev/null; echo \"{END_OF_OUTPUT}$?\"")
            .unwrap();
        let mut output = String::new();
        for line in BufReader::new(self.0.stdout.as_mut().unwrap()).lines() {
            let line = line.unwrap();
            if let Some((_, code)) = line.split_once(END_OF_OUTPUT) {
                eprintln!("$ {commands}\n{output}");
                return (code == "0", output);
            }
            output += &format!("{line}\n");
        }
        panic!("the shell has ended:\n{output}");
    }

    #[track_caller]
    fn ok(&mut self, commands: &str) -> String {
        let (has_succeeded, output) = self.run(commands);
        assert!(has_succeeded);
        output
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        self.0.wait().unwrap();
    }
}

/// A block of commands, and the block with their output that may follow it.
struct Step<'a> {
    commands: &'a str,
    output: &'a str,
}

fn steps_of(page: &str) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("sh", commands) => steps.push(Step { commands, output: "" }),
            ("text", output) => steps.last_mut().unwrap().output = output,
            (language, _) => panic!("a block of {language} would not be tested"),
        }
    }
    steps
}

fn with_single_spaces(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn the_tutorial_works_as_printed() {
    let page = fs::read_to_string(repository_path("docs/tutorial.md")).unwrap();
    let steps = steps_of(&page);
    assert!(steps.len() > 10);
    let home = Home::new();
    let mut shell = home.open_shell(steps[0].commands);
    assert_contains(&shell.ok("true"), "console: https://127.0.0.3:");
    for step in &steps[1..] {
        let (has_succeeded, output) = shell.run(step.commands);
        let shows_failure = step.output.contains("error") || step.output.contains("degraded");
        assert_eq!(has_succeeded, !shows_failure, "{}", step.commands);
        for part in step.output.split(['\n', '…']) {
            assert_contains(&with_single_spaces(&output), &with_single_spaces(part));
        }
    }
    drop(shell);
    assert_eq!(home.processes(), Vec::<PathBuf>::new());
    assert_eq!(home.0.path().read_dir().unwrap().count(), 2, "only the program and the playground");
}

#[test]
fn it_refuses_real_machines_ends_with_its_owner_and_starts_again() {
    let home = Home::new();
    let mut shell = home.open_shell("hafen playground");
    let push =
        |text: &str| format!("cat >more.yaml <<'END'\n{text}\nEND\ngit add . && git commit -qm more && git push");
    for (kind, spec, reason) in [
        ("Resource", "agent: 'systemd:no-such-unit'", "has no systemd"),
        ("FencingDevice", "agent: watchdog", "could switch off a real machine"),
    ] {
        assert_contains(&shell.run(&push(&document(kind, "real", spec))).1, reason);
    }
    assert_contains(&shell.run("hafen playground").1, "is running already");
    assert_contains(&shell.run("hafen playground --dir ..").1, "neither empty nor a playground");

    // The remote names n1. One process of the service leaves its session, its parent and its environment.
    shell.ok("hafen playground off n1; until hafen events | grep FenceSucceeded; do sleep 0.2; done");
    let spec = "agent: 'ocf:playground:process', params: { command: 'setsid -f env -i sleep 600; setsid -f sleep 601; sleep 600' }";
    shell.ok(&push(&document("Resource", "stray", spec)));
    shell.ok("hafen wait --for synced; hafen restart stray; test $(pgrep -cfx 'sleep 601') = 1");
    assert!(!shell.run(&push("refused: true")).0);
    shell.0.kill().unwrap();
    drop(shell);
    let deadline = Instant::now() + Duration::from_secs(30);
    while !home.processes().is_empty() {
        assert!(Instant::now() < deadline, "{:?}", home.processes());
        std::thread::sleep(Duration::from_millis(20));
    }

    assert_contains(&home.open_shell("bash").run("cd hafen-playground; git push").1, "is not running");
    assert_contains(
        &home
            .open_shell("hafen playground")
            .ok("hafen wait --for healthy --revision $(git rev-parse cluster/main); hafen status"),
        "stray",
    );
}
