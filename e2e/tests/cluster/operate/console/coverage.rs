//! Lists everything that the console can submit, and makes sure that a browser test submits it.
//!
//! A new operation of the API must be added to [`ACTIONS`], and so must a new form on any page that the tests visit. A
//! test fails unless it has submitted everything that the list assigns to it.

use hafen_harness::console::browser::Browser;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoveredBy {
    OperatorTest,
    CommitTest,
    /// The browser test in `guests::life`, which needs libvirt.
    GuestTest,
    /// No page links to this operation.
    NoButton,
}

use CoveredBy::{CommitTest, GuestTest, NoButton, OperatorTest};

/// An action is named by its `operation`, or else by the first field of its query. Any other form is named by the first
/// segment of the path that it is sent to.
const ACTIONS: &[(&str, CoveredBy)] = &[
    ("drain", OperatorTest),
    ("undrain", OperatorTest),
    ("move", OperatorTest),
    ("unmove", OperatorTest),
    ("stop", OperatorTest),
    ("start", OperatorTest),
    ("restart", OperatorTest),
    ("maintenance", OperatorTest),
    ("endMaintenance", OperatorTest),
    ("suspend", OperatorTest),
    ("resume", OperatorTest),
    ("confirmOff", OperatorTest),
    ("fence", OperatorTest),
    ("test-fencing", OperatorTest),
    ("/login", OperatorTest),
    ("/logout", OperatorTest),
    ("/sessions", OperatorTest),
    ("/go", OperatorTest),
    ("acknowledge", CommitTest),
    ("cleanup", CommitTest),
    ("confirm", CommitTest),
    ("rollback", CommitTest),
    ("retry", CommitTest),
    ("/edit", CommitTest),
    ("/revert", CommitTest),
    ("/new-machine", GuestTest),
    ("rebootGuest", GuestTest),
    ("powerOffGuest", GuestTest),
    ("backUpGuest", GuestTest),
    ("checkHosts", NoButton),
    ("runJob", NoButton),
    ("ban", NoButton),
    ("promote", NoButton),
    ("rejoin", NoButton),
    ("rollingRestart", NoButton),
    ("formatDisk", NoButton),
    ("destroyDisk", NoButton),
    ("acceptDisk", NoButton),
    ("adoptDisk", NoButton),
    ("switchDisk", NoButton),
];

/// Returns the names of the actions that the page links to, and of its forms that change something.
const LIST_ACTIONS_SCRIPT: &str = "
    const actions = [...document.querySelectorAll('a[href^=\"/act?\"]')]
        .map(link => new URL(link.href).searchParams)
        .map(query => query.get('operation') ?? [...query.keys()][0])
    const forms = [...document.querySelectorAll('form[method=post]:not(#act)')]
        .map(form => '/' + new URL(form.action).pathname.split('/')[1])
    return actions.concat(forms)";

/// What one test has submitted so far.
pub struct Coverage {
    test: CoveredBy,
    submitted: RefCell<BTreeSet<String>>,
}

impl Coverage {
    pub fn new(test: CoveredBy) -> Self {
        Self { test, submitted: RefCell::default() }
    }

    pub fn record(&self, action: &str) {
        self.submitted.borrow_mut().insert(action.to_owned());
    }

    /// Fails if the page offers something that no test submits.
    #[track_caller]
    pub fn check_page(&self, browser: &Browser<'_>) {
        for action in actions_on_page(browser) {
            let is_covered = covering_test(&action).is_some_and(|test| test != NoButton);
            assert!(is_covered, "the page offers `{action}`: submit it in a test, and list it in `ACTIONS`");
        }
    }

    /// Fails unless the test has submitted everything that is assigned to it.
    #[track_caller]
    pub fn assert_complete(&self) {
        for (action, test) in ACTIONS {
            assert!(*test != self.test || self.submitted.borrow().contains(*action), "`{action}` was never submitted");
        }
    }
}

pub fn actions_on_page(browser: &Browser<'_>) -> Vec<String> {
    serde_json::from_value(browser.run(LIST_ACTIONS_SCRIPT)).expect("the script returns names")
}

fn covering_test(action: &str) -> Option<CoveredBy> {
    ACTIONS.iter().find(|(name, _)| *name == action).map(|(_, test)| *test)
}

#[test]
fn every_operation_of_the_api_is_listed() {
    let schema: Value =
        serde_json::from_str(include_str!("../../../../../schemas/output-overview.json")).expect("JSON");
    for variant in schema["$defs"]["Operation"]["oneOf"].as_array().expect("the schema lists the operations") {
        let operation = variant["properties"]["operation"]["const"].as_str().expect("an operation has a name");
        assert!(covering_test(operation).is_some(), "submit `{operation}` in a test, and list it in `ACTIONS`");
    }
}
