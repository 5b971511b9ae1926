//! A headless Chromium on the client of a lab, driven over WebDriver.

use crate::cluster::WAIT_TIMEOUT;
use crate::lab::Lab;
use crate::paths::installed_tool;
use base64::Engine as _;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::time::{Duration, Instant};

const WEBDRIVER_PORT: u16 = 9515;
pub const ENTER: &str = "\u{e007}";
pub const LEFT: &str = "\u{e012}";

pub struct Browser<'a> {
    lab: &'a Lab,
    driver: std::process::Child,
    session: String,
}

impl<'a> Browser<'a> {
    pub fn new(lab: &'a Lab) -> Self {
        Self::with_arguments(lab, &[])
    }

    /// Starts Chromium with further command-line arguments.
    pub fn with_arguments(lab: &'a Lab, extra_args: &[&str]) -> Self {
        let home = lab.dir().display();
        let driver = lab.client_spawn(&format!("env HOME={home} TMPDIR={home} chromedriver --port={WEBDRIVER_PORT}"));
        let mut browser = Self { lab, driver, session: String::new() };
        lab.wait_until(WAIT_TIMEOUT, "chromedriver listens (`make deps` installs it)", || {
            lab.client_connect_local(WEBDRIVER_PORT).is_ok()
        });
        let args = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-proxy-server",
            "--window-size=1440,1000",
        ];
        let args = [&args[..], extra_args].concat();
        let capabilities = json!({ "acceptInsecureCerts": true, "goog:chromeOptions": { "args": args } });
        let new_session = browser.call("", json!({ "capabilities": { "alwaysMatch": capabilities } }));
        browser.session = format!("/{}", new_session["sessionId"].as_str().expect("a session has an id"));
        browser
    }

    fn try_call(&self, path: &str, body: Value) -> Result<Value, String> {
        let mut stream = self.lab.client_connect_local(WEBDRIVER_PORT).expect("the driver runs");
        let body = body.to_string();
        let request = format!(
            "POST /session{}{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
            self.session,
            body.len()
        );
        stream.write_all(request.as_bytes()).expect("the driver reads");
        let mut reader = BufReader::new(stream);
        let header_lines: Vec<String> =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let mut answer: Value =
            serde_json::Deserializer::from_reader(reader).into_iter().next().expect("an answer").expect("JSON");
        if header_lines[0].contains(" 200") {
            Ok(answer["value"].take())
        } else {
            Err(answer["value"]["message"].to_string())
        }
    }

    #[track_caller]
    fn call(&self, path: &str, body: Value) -> Value {
        self.try_call(path, body).expect(path)
    }

    fn devtools(&self, command: &str, params: Value) -> Value {
        self.call("/goog/cdp/execute", json!({ "cmd": command, "params": params }))
    }

    fn try_run(&self, script: &str) -> Result<Value, String> {
        self.try_call("/execute/sync", json!({ "script": script, "args": [] }))
    }

    #[track_caller]
    pub fn run(&self, script: &str) -> Value {
        self.try_run(script).expect("the script runs")
    }

    /// Repeats `step` until it succeeds, because the page may still be loading or changing. Panics after the time
    /// limit.
    #[track_caller]
    fn retry_until_success<T>(&self, step: impl Fn() -> Result<T, String>) -> T {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            match step() {
                Ok(value) => return value,
                Err(error) if Instant::now() > deadline => {
                    panic!("{error}\nthe page: {}", self.run("return document.body.innerText"))
                }
                Err(_) => std::thread::sleep(Duration::from_millis(100)),
            }
        }
    }

    fn find(&self, selector: &str) -> Result<Value, String> {
        self.try_call("/element", json!({ "using": "css selector", "value": selector }))
    }

    fn act_on_element(&self, selector: &str, action: &str, body: Value) -> Result<Value, String> {
        let element = self.find(selector)?;
        let id = element.as_object().and_then(|only| only.values().next()?.as_str()).expect("an element has an id");
        self.try_call(&format!("/element/{id}/{action}"), body)
    }

    /// The driver finds the position of an element first, and then clicks there. If a live update moves the element in
    /// between, it reports success for a click on something else. Such a click is cancelled here, and is an error.
    fn try_click(&self, selector: &str) -> Result<(), String> {
        self.try_run(&format!(
            "window.hasClickMissed = false
             window.checkClick = event => {{
               if (!event.isTrusted || event.target.closest({selector:?})) return
               window.hasClickMissed = true
               event.preventDefault()
               event.stopImmediatePropagation()
             }}
             addEventListener('click', window.checkClick, {{ capture: true, once: true }})"
        ))?;
        let click_result = self.act_on_element(selector, "click", json!({}));
        // This fails if the click has led to another page, which is still loading.
        let has_missed =
            self.try_run("removeEventListener('click', window.checkClick, true); return window.hasClickMissed");
        click_result?;
        if has_missed == Ok(Value::Bool(true)) {
            return Err(format!("{selector} has moved during the click"));
        }
        Ok(())
    }

    /// Opens a URL, which may be relative to the current page. Unsaved changes in a form are dropped without a prompt.
    pub fn open(&self, url: &str) {
        self.run("addEventListener('beforeunload', event => event.stopImmediatePropagation(), true)");
        self.call("/url", json!({ "url": self.run(&format!("return new URL({url:?}, location).href")) }));
    }

    /// Opens the current page in this many further windows, which are all visible. Runs `check_window` in each, then
    /// `check_all` in the first one, and closes them.
    pub fn with_more_windows(&self, count: usize, check_window: impl Fn(), check_all: impl FnOnce()) {
        let url = self.run("return location.href");
        let first_window = self.devtools("Target.getTargetInfo", json!({}))["targetInfo"]["targetId"].take();
        let mut windows = Vec::new();
        for _ in 0..count {
            let window = self.call("/window/new", json!({ "type": "window" }))["handle"].take();
            self.call("/window", json!({ "handle": window }));
            self.call("/url", json!({ "url": url }));
            assert_eq!(self.run("return document.hidden"), false);
            check_window();
            windows.push(window);
        }
        self.call("/window", json!({ "handle": first_window }));
        check_all();
        for window in windows {
            self.devtools("Target.closeTarget", json!({ "targetId": window }));
        }
    }

    /// Clicks an element in the first frame of the page.
    #[track_caller]
    pub fn click_in_frame(&self, selector: &str) {
        self.call("/frame", json!({ "id": 0 }));
        self.click(selector);
        self.call("/frame/parent", json!({}));
    }

    #[track_caller]
    pub fn click(&self, selector: &str) {
        self.retry_until_success(|| self.try_click(&format!("{selector}:not(:disabled)")));
    }

    #[track_caller]
    pub fn press(&self, selector: &str, keys: &str) {
        self.retry_until_success(|| self.act_on_element(selector, "value", json!({ "text": keys })));
    }

    /// Selects a word in a text field, and types `replacement` over it.
    #[track_caller]
    pub fn replace(&self, selector: &str, word: &str, replacement: &str) {
        self.click(selector);
        self.run(&format!(
            "const it = document.activeElement, at = it.value.indexOf({word:?}); it.setSelectionRange(at, at + {})",
            word.len()
        ));
        self.devtools("Input.insertText", json!({ "text": replacement }));
    }

    pub fn drag(&self, from: &str, to: &str) {
        let pointer_move = |selector, x| json!({ "type": "pointerMove", "origin": self.retry_until_success(|| self.find(selector)), "x": x, "y": 0, "duration": 100 });
        let button_action = |action_type| json!({ "type": action_type, "button": 0 });
        let actions = [
            pointer_move(from, 0),
            button_action("pointerDown"),
            pointer_move(from, 9),
            pointer_move(to, 9),
            pointer_move(to, 4),
            pointer_move(to, 0),
            button_action("pointerUp"),
        ];
        self.call("/actions", json!({ "actions": [{ "type": "pointer", "id": "mouse", "actions": actions }] }));
    }

    /// Waits until the first element that matches `selector` contains the text `part`. Returns its whole text.
    #[track_caller]
    pub fn wait_for_text(&self, selector: &str, part: &str) -> String {
        self.retry_until_success(|| {
            let text = self.try_run(&format!("return document.querySelector({selector:?}).textContent"))?;
            text.as_str()
                .filter(|text| text.contains(part))
                .map(str::to_owned)
                .ok_or(format!("{selector} is {text}, without {part:?}"))
        })
    }

    pub fn enable_javascript(&self, is_enabled: bool) {
        self.devtools("Emulation.setScriptExecutionDisabled", json!({ "value": !is_enabled }));
    }

    pub fn set_window_width(&self, width: u32) {
        self.devtools(
            "Emulation.setDeviceMetricsOverride",
            json!({ "width": width, "height": 860, "deviceScaleFactor": 1, "mobile": false }),
        );
    }

    /// Checks the page with the accessibility checker axe, and checks that it fits its window. With `CONSOLE_SHOTS=DIR`
    /// it does so for all window sizes and both colour schemes, and saves screenshots.
    #[track_caller]
    pub fn check_accessibility(&self, name: &str) {
        let axe = std::fs::read_to_string(installed_tool("axe.min.js")).expect("it is text");
        self.run(&axe);
        let screenshot_dir = std::env::var("CONSOLE_SHOTS").ok();
        let widths_and_schemes =
            [(390, "light"), (1024, "light"), (1024, "dark"), (1440, "dark"), (390, "dark"), (1440, "light")];
        for (width, scheme) in &widths_and_schemes[if screenshot_dir.is_some() { 0 } else { 4 }..] {
            self.set_window_width(*width);
            self.devtools(
                "Emulation.setEmulatedMedia",
                json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }),
            );
            if let Some(folder) = &screenshot_dir {
                let screenshot = self.devtools("Page.captureScreenshot", json!({}));
                let bytes =
                    base64::engine::general_purpose::STANDARD.decode(screenshot["data"].as_str().expect("a picture"));
                std::fs::write(format!("{folder}/{name}-{width}-{scheme}.png"), bytes.expect("base64"))
                    .expect("the folder is there");
            }
            let violations = self.run(
                "return axe.run({ preload: false }).then(result => result.violations.map(one => one.id + ': ' + one.nodes[0].html)
                    .concat(document.documentElement.scrollWidth > innerWidth ? ['it is too wide'] : []))",
            );
            assert_eq!(violations, json!([]), "{name} at {width} pixels, {scheme}");
        }
        let log = self.call("/se/log", json!({ "type": "browser" })).to_string();
        assert!(!log.contains("Uncaught") && !log.contains("Content Security Policy"), "{name}: {log}");
    }
}

impl Drop for Browser<'_> {
    fn drop(&mut self) {
        self.driver.kill().and_then(|()| self.driver.wait()).expect("the driver is our child");
    }
}
