//! The console, in a real browser against a real cluster.
//!
//! `coverage` lists every action and form of the console, and checks that a test submits it. Buttons are found by the
//! addresses that they lead to, not by their labels.

mod commits;
mod coverage;
mod failures;
mod overrides;
mod pages;
mod sessions;

use coverage::{Coverage, CoveredBy};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::console::browser::{Browser, ENTER};
use hafen_harness::manifests::{Manifests, quickstart};
use serde_json::Value;

const AUTHOR_OPTION: &str = "--author 'Ada Lovelace <ada@example.org>'";
const QUEUE_STATE_FILE: &str = "/run/queue.state";
/// The reason of every action. It must appear as text, not as markup.
const REASON: &str = "<i>why</i>";
const UNDO_LINK: &str = ".said a";
/// More than the six connections that a browser opens over HTTP/1.1.
const OPEN_WINDOW_COUNT: usize = 10;

fn shop_manifests() -> Manifests {
    let mut manifests = quickstart();
    manifests.insert("shop.yaml".into(), include_str!("../shop.yaml").into());
    manifests
}

/// A browser on a cluster, which keeps track of the forms that it has submitted.
struct Console<'a> {
    cluster: &'a Cluster,
    browser: Browser<'a>,
    coverage: Coverage,
}

impl<'a> Console<'a> {
    fn new(cluster: &'a Cluster, browser: Browser<'a>, test: CoveredBy) -> Self {
        Self { cluster, browser, coverage: Coverage::new(test) }
    }

    /// Clicks the link to an action within `container`, and submits the form of the action.
    #[track_caller]
    fn act(&self, container: &str, action: &str) {
        self.browser.click(&link_to_action(container, action));
        self.submit_action(action);
    }

    /// Waits for the form of an action, gives a reason, submits it, and waits for the message that it is done.
    #[track_caller]
    fn submit_action(&self, action: &str) {
        self.browser.wait_for_text(&format!("#act :is([name=operation][value={action}], [name={action}])"), "");
        self.coverage.check_page(&self.browser);
        self.browser.press("#act [name=reason]", &format!("{REASON}{ENTER}"));
        self.browser.wait_for_text(".said[role=status]", "");
        self.coverage.record(action);
    }

    /// Clicks a button that submits a form other than that of an action.
    #[track_caller]
    fn submit_form(&self, form: &str, button: &str) {
        self.coverage.check_page(&self.browser);
        self.browser.click(button);
        self.coverage.record(form);
    }

    /// Checks that the page is accessible, and has neither raw backticks nor a form that no test submits.
    #[track_caller]
    fn check_page(&self, name: &str) {
        self.browser.check_accessibility(name);
        self.coverage.check_page(&self.browser);
        let text = self.browser.run(
            "const page = document.documentElement.cloneNode(true)
             for (const usersText of page.querySelectorAll('pre, textarea, .lines, .diff')) usersText.remove()
             return page.textContent",
        );
        assert!(!text.as_str().expect("text").contains('`'), "{name}: {text}");
    }

    fn current_path(&self) -> Value {
        self.browser.run("return location.pathname")
    }

    fn status(&self) -> Value {
        self.cluster.status("n1").expect("it answers")
    }

    /// Waits until the status on n1 fulfils a condition.
    #[track_caller]
    fn wait_for_status(&self, description: &str, condition: impl Fn(&Value) -> bool) {
        self.cluster.lab.wait_until(WAIT_TIMEOUT, description, || {
            self.cluster.status("n1").is_some_and(|status| condition(&status))
        });
    }

    #[track_caller]
    fn wait_until_runs_on(&self, name: &str, node: &str) {
        let description = format!("{name} runs on {node}");
        self.cluster
            .lab
            .wait_until(WAIT_TIMEOUT, &description, || self.cluster.node_running("n1", name).as_deref() == Some(node));
        self.cluster.settle();
    }

    /// Runs `check` while the current page is open and live in many windows.
    fn with_many_windows(&self, check: impl FnOnce()) {
        let wait_until_live = || _ = self.browser.wait_for_text("#age", "live");
        self.browser.with_more_windows(OPEN_WINDOW_COUNT - 1, wait_until_live, check);
    }
}

/// The selector of a link to the form of an action.
fn link_to_action(container: &str, action: &str) -> String {
    let url = format!("/act?operation={action}");
    format!("{container} a:is([href='{url}'], [href^='{url}&'], [href^='/act?{action}='])")
}

#[test]
fn an_operator_sees_acts_and_looks_back() {
    let cluster = Cluster::new(3);
    hafen_harness::cluster::deploy(&cluster, "n1", &shop_manifests());
    let console = Console::new(&cluster, Browser::new(&cluster.lab), CoveredBy::OperatorTest);
    let used_link = sessions::signs_in(&console);
    failures::tests_the_fencing(&console);
    sessions::strangers_and_viewers_change_nothing(&console, &used_link);
    sessions::errors_are_pages(&console);
    overrides::moves_by_keys_and_by_drag(&console);
    overrides::drains_and_returns_without_the_script(&console);
    overrides::acts_from_the_page_of_a_service(&console);
    overrides::holds_still_in_a_maintenance(&console);
    overrides::ends_overrides_of_the_command_line(&console);
    failures::simulates_losses(&console);
    failures::confirms_that_a_lost_node_is_off(&console);
    failures::fences_a_node_and_looks_back(&console);
    failures::offers_no_action_without_a_quorum(&console);
    sessions::signs_out(&console);
    console.coverage.assert_complete();
}

#[test]
fn a_change_in_the_console_is_a_commit() {
    let cluster = Cluster::new(3);
    // The other test covers HTTP/2, which browsers normally use.
    let browser = Browser::with_arguments(&cluster.lab, &["--disable-http2"]);
    let console = Console::new(&cluster, browser, CoveredBy::CommitTest);
    commits::acknowledges_the_alarm_of_a_first_commit(&console);
    commits::applies_only_the_plan_that_was_shown(&console);
    commits::rolls_back_and_applies_again(&console);
    commits::fixes_the_commit_that_was_rolled_back(&console);
    commits::reverts_in_git(&console);
    commits::confirms_a_commit_and_folds_the_map(&console);
    commits::goes_to_the_forge_and_is_never_signed(&console);
    console.coverage.assert_complete();
}
