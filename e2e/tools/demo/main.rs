//! `make demo`: starts three nodes, pushes manifests, cuts the power of a node, and explains each step.
//!
//! The first process only watches. It starts the same program again to run the demo. However that ends, the first
//! process then waits until everything that the demo made is removed. As root, the nodes are machines of the lab;
//! otherwise they are those of `hafen playground`.

mod environment;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use environment::DemoEnvironment;
use hafen_harness::lab;
use serde_json::Value;

/// This variable names an empty directory, and tells the program to run the demo, not to watch.
const DIR_VARIABLE: &str = "HAFEN_DEMO_DIR";
/// How long to wait for the clean-up: three times the slowest one seen.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for each step, also on a busy machine with two cores.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    if let Some(dir) = std::env::var_os(DIR_VARIABLE) {
        // Make the kernel kill this process when the supervising process ends. The nodes then remove themselves.
        if let Err(error) = nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL) {
            eprintln!("warning: {error}");
        }
        let rootless = std::env::args().any(|word| word == "--rootless");
        let environment = environment::open(rootless, dir.as_ref());
        run_demo(environment.as_ref());
        say("\nThat was all. Removing the three nodes...");
        return ExitCode::SUCCESS;
    }
    match supervise_demo() {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the demo in another process, and waits until everything that it made is removed.
fn supervise_demo() -> std::io::Result<ExitCode> {
    let dir = tempfile::tempdir()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        use tokio::signal::unix::{SignalKind, signal};
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = signal(SignalKind::hangup())?;
        let mut demo_process = tokio::process::Command::new(std::env::current_exe()?);
        let mut demo_process = demo_process.env(DIR_VARIABLE, dir.path()).args(std::env::args_os().skip(1)).spawn()?;
        let id = demo_process.id().unwrap_or_default();
        let exit_status = tokio::select! {
            status = demo_process.wait() => Some(status?),
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
            _ = hangup.recv() => None,
        };
        if exit_status.is_none() {
            eprintln!("\ninterrupted: removing the three nodes...");
            demo_process.kill().await?;
        }
        if let Some(playground) = hafen_playground::Playground::find(dir.path()) {
            playground.wait_until_stopped()?;
        }
        let started_at = Instant::now();
        while let Some(leftover_dir) = leftovers(id) {
            if started_at.elapsed() > CLEANUP_TIMEOUT {
                eprintln!("error: {} is still there", leftover_dir.display());
                return Ok(ExitCode::FAILURE);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        match exit_status {
            None => Ok(ExitCode::from(130)),
            Some(status) if status.success() => {
                let program = hafen_harness::paths::hafen_binary().unwrap_or("hafen".into());
                say("Nothing is left of them. For a cluster that stays, follow docs/tutorial.md in the playground:\n");
                say(&format!("  {} playground", program.display()));
                Ok(ExitCode::SUCCESS)
            }
            Some(_) => Ok(ExitCode::FAILURE),
        }
    })
}

/// A folder of the demo that still exists. The janitor removes it last, so when it is gone, the rest is gone too.
fn leftovers(demo_pid: u32) -> Option<PathBuf> {
    let mut entries = std::fs::read_dir(lab::labs_root()).ok()?.flatten();
    let prefix = format!("hafen-lab.{demo_pid}.");
    entries.find(|entry| entry.file_name().to_string_lossy().starts_with(&prefix)).map(|entry| entry.path())
}

/// The pages of both environments read "served by NODE".
fn node_of(page: &str) -> &str {
    page.split_whitespace().last().unwrap_or_default()
}

fn run_demo(environment: &dyn DemoEnvironment) {
    say(&environment.introduction());
    create_cluster(environment);
    push(environment);
    let victim = show_service(environment);
    power_cut(environment, &victim);
    show_recovery(environment, &victim);
}

fn create_cluster(environment: &dyn DemoEnvironment) {
    title("1. A cluster");
    say("The first node makes the cluster. The others join it with a token each.\n");
    let listen = environment.listen_option();
    let first_node = environment.nodes()[0].clone();
    show(
        environment,
        &first_node,
        &format!("hafen init --name {first_node} --addresses {}{listen}", environment.addresses(&first_node)),
    );
    start(environment, &first_node);
    wait("the first node leads", || status(environment, &first_node).is_some_and(|s| !s["leader"].is_null()));
    for node in &environment.nodes()[1..] {
        prompt(&first_node, "hafen token");
        let token = environment.sh(&first_node, "hafen token").ok();
        println!("{}", shortened(&token));
        let addresses = environment.addresses(node);
        prompt(node, &format!("hafen join {} --name {node} --addresses {addresses}{listen}", shortened(&token)));
        print_output(
            &environment.sh(node, &format!("hafen join {token} --name {node} --addresses {addresses}{listen}")),
        );
        start(environment, node);
    }
    wait("all nodes are online", || online_count(environment, &first_node) == environment.nodes().len());
}

fn start(environment: &dyn DemoEnvironment, node: &str) {
    prompt(node, "systemctl enable --now hafen");
    environment.start_daemon(node);
}

fn push(environment: &dyn DemoEnvironment) {
    title("2. A push");
    say("The manifests say what shall run. This is the whole service:\n");
    let first_node = &environment.nodes()[0];
    for (name, text) in environment.manifests() {
        environment
            .sh(first_node, &format!("mkdir -p manifests && cat >manifests/{name} <<'MANIFEST'\n{text}MANIFEST"))
            .ok();
    }
    environment
        .sh(
            first_node,
            "git config --global user.name admin && git config --global user.email admin@example.net && \
             git config --global init.defaultBranch main && git config --global advice.detachedHead false",
        )
        .ok();
    show(environment, first_node, "grep -v '^#' manifests/web.yaml");
    let repository = environment.repository(first_node);
    show(environment, first_node, "cd manifests && git init -q && git add . && git commit -q -m 'A web server'");
    show(environment, first_node, &format!("cd manifests && git push {repository} main 2>&1"));
    say("\nThe push was checked, planned and agreed on by the nodes before git said so. Now it is being done:\n");
    let started_at = Instant::now();
    wait("the service answers", || environment.request_page().is_ok());
    wait("nothing is left to do", || is_settled(environment, first_node));
    say(&format!("(all done {} ms later)", started_at.elapsed().as_millis()));
}

/// Shows the service, and returns the node that runs it.
fn show_service(environment: &dyn DemoEnvironment) -> String {
    title("3. The service");
    let page = environment.request_page().unwrap_or_else(|error| panic!("the service does not answer: {error}"));
    curl(environment);
    say("(the web server answers with the name of its node)\n");
    show(environment, &environment.nodes()[0], "hafen status");
    say(
        "\nDegraded says only this: no fencing device was ever tested, as `hafen fence test NODE` does. It is about to be used.",
    );
    node_of(&page).to_owned()
}

fn curl(environment: &dyn DemoEnvironment) {
    let command = format!("curl -s {}", environment.url());
    prompt("client", &command);
    let output = environment.client(&command);
    // If curl is missing, print the answer of the built-in client instead.
    let response = if output.success() {
        output.stdout
    } else {
        environment.request_page().unwrap_or_else(|error| error.to_string()) + "\n"
    };
    print!("{response}");
}

fn power_cut(environment: &dyn DemoEnvironment, victim: &str) {
    title("4. A power cut");
    let was_leader = status(environment, victim).is_some_and(|s| s["leader"] == victim);
    let leader_note = if was_leader { ", which also leads the cluster" } else { "" };
    say(&format!(
        "{}\nnode, {victim}{leader_note}. Meanwhile a client asks for the page every 5 ms.\n",
        environment.about_power_cut()
    ));
    let survivor = environment.nodes().iter().find(|node| *node != victim).expect("there are three").clone();
    let index_before = newest_event(environment, &survivor);
    let probe = environment.probe();
    std::thread::sleep(Duration::from_millis(300));
    say(&format!("*** the power of {victim} goes off ***"));
    let (cut_at, cut_ms) = (Instant::now(), wall_ms());
    environment.off(victim);
    wait("another node answers", || probe.responder_after(cut_at).is_some_and(|responder| !responder.contains(victim)));
    let successor = probe.responder_after(cut_at).unwrap_or_default();
    wait("the take-over is recorded", || !events(environment, &survivor, index_before, "Started").is_empty());
    std::thread::sleep(Duration::from_millis(200));
    let report = probe.finish();
    let time_until_answer = report.answered_after(cut_at, |responder| !responder.contains(victim)).unwrap_or_default();
    let mut lines = vec![
        (0, format!("{victim} loses power")),
        (time_until_answer.as_millis() as u64, format!("{} answers", node_of(&successor))),
    ];
    for kind in ["Suspected", "FenceStarted", "FenceSucceeded", "Started"] {
        for event in events(environment, &survivor, index_before, kind) {
            let time_ms = event["atMs"].as_u64().unwrap_or_default().saturating_sub(cut_ms);
            let text = event["text"].as_str().unwrap_or_default().to_owned();
            lines.push((time_ms, text));
        }
    }
    lines.sort();
    println!();
    for (time_ms, text) in lines.iter().filter(|(time_ms, _)| *time_ms <= time_until_answer.as_millis() as u64) {
        println!("  {time_ms:>6} ms  {text}");
    }
    say(&format!(
        "\nThe client was without an answer for {} ms, most of it until {victim} had been silent for so long that it counts as lost.\n\
         Then hafen made sure that it is off: only then may another node run the service. What tells so, and why:\n",
        report.longest_gap().as_millis()
    ));
    show(environment, &survivor, "hafen events -n 12");

    println!();
    show(environment, &survivor, "hafen why web");
}

fn show_recovery(environment: &dyn DemoEnvironment, victim: &str) {
    title("5. Back again");
    say(&format!(
        "Fencing ended with switching {victim} on again. It boots, joins and is ready to take over.\nIts fencing has proved itself and counts as tested now.\n"
    ));
    let survivor = environment.nodes().iter().find(|node| *node != victim).expect("there are three").clone();
    wait("the node is back", || online_count(environment, &survivor) == environment.nodes().len());
    wait("nothing is left to do", || is_settled(environment, &survivor));
    show(environment, &survivor, "hafen status");
}

fn status(environment: &dyn DemoEnvironment, node: &str) -> Option<Value> {
    serde_json::from_str(&environment.sh(node, "hafen status -o json").stdout).ok()
}

fn online_count(environment: &dyn DemoEnvironment, node: &str) -> usize {
    let nodes = status(environment, node).and_then(|status| status["nodes"].as_array().cloned()).unwrap_or_default();
    nodes.iter().filter(|node| node["membership"] == "Online").count()
}

/// Whether everything runs as it should and every node votes.
fn is_settled(environment: &dyn DemoEnvironment, node: &str) -> bool {
    let Some(status) = status(environment, node) else { return false };
    let resources = status["resources"].as_array().cloned().unwrap_or_default();
    let voters = status["voters"].as_array().map_or(0, Vec::len);
    resources.iter().all(|resource| resource["verdict"]["verdict"] == "Keep") && voters == environment.nodes().len()
}

fn newest_event(environment: &dyn DemoEnvironment, node: &str) -> u64 {
    event_list(environment, node, "-n 1").last().and_then(|event| event["index"].as_u64()).unwrap_or_default()
}

fn events(environment: &dyn DemoEnvironment, node: &str, after: u64, kind: &str) -> Vec<Value> {
    let mut events = event_list(environment, node, &format!("--after {after}"));
    events.retain(|event| event["kind"] == kind);
    events
}

fn event_list(environment: &dyn DemoEnvironment, node: &str, options: &str) -> Vec<Value> {
    let text = environment.sh(node, &format!("hafen events -o json {options}")).stdout;
    let document: Value = serde_json::from_str(&text).unwrap_or_default();
    document["events"].as_array().cloned().unwrap_or_default()
}

fn wait(description: &str, mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(started_at.elapsed() < STEP_TIMEOUT, "not within {STEP_TIMEOUT:?}: {description}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

/// Runs a command and prints it with its output, as an admin would see it.
fn show(environment: &dyn DemoEnvironment, node: &str, command: &str) {
    prompt(node, command.strip_suffix(" 2>&1").unwrap_or(command));
    print_output(&environment.sh(node, command));
}

fn print_output(output: &lab::Output) {
    print!("{}{}", output.stdout, output.stderr);
}

fn prompt(host: &str, command: &str) {
    let (bold, plain) = styles();
    println!("{bold}{host}# {command}{plain}");
}

fn title(text: &str) {
    let (bold, plain) = styles();
    println!("\n{bold}=== {text}{plain}\n");
}

fn say(text: &str) {
    println!("{text}");
}

fn styles() -> (&'static str, &'static str) {
    use std::io::IsTerminal;
    let uses_styles = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    if uses_styles { ("\x1b[1m", "\x1b[0m") } else { ("", "") }
}

fn shortened(token: &str) -> String {
    let start: String = token.chars().take(16).collect();
    format!("{start}…")
}
