//! A headless Chromium on the client of a lab, driven over WebDriver.

use crate::cluster::SOON;
use crate::lab::Lab;
use crate::paths::installed_tool;
use base64::Engine as _;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::time::{Duration, Instant};

const PORT: u16 = 9515;
pub const ENTER: &str = "\u{e007}";
pub const LEFT: &str = "\u{e012}";

pub struct Browser<'a> {
    lab: &'a Lab,
    driver: std::process::Child,
    session: String,
}

impl<'a> Browser<'a> {
    pub fn new(lab: &'a Lab) -> Self {
        let home = lab.dir().display();
        let driver = lab.client_spawn(&format!("env HOME={home} TMPDIR={home} chromedriver --port={PORT}"));
        let mut browser = Self { lab, driver, session: String::new() };
        lab.wait_until(SOON, "chromedriver listens (`make deps` installs it)", || lab.client_connect(PORT).is_ok());
        let args = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-proxy-server",
            "--window-size=1440,1000",
        ];
        let wanted = json!({ "acceptInsecureCerts": true, "goog:chromeOptions": { "args": args } });
        let made = browser.call("", json!({ "capabilities": { "alwaysMatch": wanted } }));
        browser.session = format!("/{}", made["sessionId"].as_str().expect("a session has an id"));
        browser
    }

    fn ask(&self, path: &str, body: Value) -> Result<Value, String> {
        let (mut stream, body) = (self.lab.client_connect(PORT).expect("the driver runs"), body.to_string());
        let request = format!(
            "POST /session{}{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
            self.session,
            body.len()
        );
        stream.write_all(request.as_bytes()).expect("the driver reads");
        let mut reader = BufReader::new(stream);
        let head: Vec<String> =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let mut answer: Value =
            serde_json::Deserializer::from_reader(reader).into_iter().next().expect("an answer").expect("JSON");
        if head[0].contains(" 200") { Ok(answer["value"].take()) } else { Err(answer["value"]["message"].to_string()) }
    }

    #[track_caller]
    fn call(&self, path: &str, body: Value) -> Value {
        self.ask(path, body).expect(path)
    }

    fn devtools(&self, command: &str, params: Value) -> Value {
        self.call("/goog/cdp/execute", json!({ "cmd": command, "params": params }))
    }

    #[track_caller]
    pub fn run(&self, script: &str) -> Value {
        self.call("/execute/sync", json!({ "script": script, "args": [] }))
    }

    /// A page may be loading or changing, so each step is tried until it works.
    #[track_caller]
    fn patiently<T>(&self, step: impl Fn() -> Result<T, String>) -> T {
        let end = Instant::now() + SOON;
        loop {
            match step() {
                Ok(done) => return done,
                Err(why) if Instant::now() > end => {
                    panic!("{why}\nthe page: {}", self.run("return document.body.innerText"))
                }
                Err(_) => std::thread::sleep(Duration::from_millis(100)),
            }
        }
    }

    fn find(&self, css: &str) -> Result<Value, String> {
        self.ask("/element", json!({ "using": "css selector", "value": css }))
    }

    #[track_caller]
    fn on(&self, css: &str, action: &str, body: Value) {
        self.patiently(|| {
            let found = self.find(css)?;
            let id = found.as_object().and_then(|only| only.values().next()?.as_str()).expect("an element has an id");
            self.ask(&format!("/element/{id}/{action}"), body.clone())
        });
    }

    /// `to` may be relative to the present page. A draft is dropped without a question.
    pub fn open(&self, to: &str) {
        self.run("addEventListener('beforeunload', event => event.stopImmediatePropagation(), true)");
        self.call("/url", json!({ "url": self.run(&format!("return new URL({to:?}, location).href")) }));
    }

    #[track_caller]
    pub fn click(&self, css: &str) {
        self.on(&format!("{css}:not(:disabled)"), "click", json!({}));
    }

    #[track_caller]
    pub fn press(&self, css: &str, keys: &str) {
        self.on(css, "value", json!({ "text": keys }));
    }

    /// Types over a word of a field.
    #[track_caller]
    pub fn replace(&self, css: &str, word: &str, with: &str) {
        self.click(css);
        self.run(&format!(
            "const it = document.activeElement, at = it.value.indexOf({word:?}); it.setSelectionRange(at, at + {})",
            word.len()
        ));
        self.devtools("Input.insertText", json!({ "text": with }));
    }

    pub fn drag(&self, from: &str, to: &str) {
        let over = |css, x| json!({ "type": "pointerMove", "origin": self.patiently(|| self.find(css)), "x": x, "y": 0, "duration": 100 });
        let button = |what| json!({ "type": what, "button": 0 });
        let actions = [
            over(from, 0),
            button("pointerDown"),
            over(from, 9),
            over(to, 9),
            over(to, 4),
            over(to, 0),
            button("pointerUp"),
        ];
        self.call("/actions", json!({ "actions": [{ "type": "pointer", "id": "mouse", "actions": actions }] }));
    }

    /// Waits until the first such element has this text. Returns its whole text.
    #[track_caller]
    pub fn shows(&self, css: &str, part: &str) -> String {
        self.patiently(|| {
            let text = self.ask(
                "/execute/sync",
                json!({ "script": format!("return document.querySelector({css:?}).textContent"), "args": [] }),
            )?;
            text.as_str()
                .filter(|text| text.contains(part))
                .map(str::to_owned)
                .ok_or(format!("{css} is {text}, without {part:?}"))
        })
    }

    pub fn set_script(&self, on: bool) {
        self.devtools("Emulation.setScriptExecutionDisabled", json!({ "value": !on }));
    }

    /// Checks the page with axe, and that it fits its window. With `CONSOLE_SHOTS=DIR` it does so in all sizes and both
    /// schemes, and saves pictures.
    #[track_caller]
    pub fn inspect(&self, name: &str) {
        let axe = std::fs::read_to_string(installed_tool("axe.min.js")).expect("it is text");
        self.run(&axe);
        let shots = std::env::var("CONSOLE_SHOTS").ok();
        let looks = [(390, "light"), (1024, "light"), (1024, "dark"), (1440, "dark"), (390, "dark"), (1440, "light")];
        for (width, scheme) in &looks[if shots.is_some() { 0 } else { 4 }..] {
            self.devtools(
                "Emulation.setDeviceMetricsOverride",
                json!({ "width": width, "height": 860, "deviceScaleFactor": 1, "mobile": false }),
            );
            self.devtools(
                "Emulation.setEmulatedMedia",
                json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }),
            );
            if let Some(folder) = &shots {
                let shot = self.devtools("Page.captureScreenshot", json!({}));
                let bytes = base64::engine::general_purpose::STANDARD.decode(shot["data"].as_str().expect("a picture"));
                std::fs::write(format!("{folder}/{name}-{width}-{scheme}.png"), bytes.expect("base64"))
                    .expect("the folder is there");
            }
            let found = self.run(
                "return axe.run({ preload: false }).then(result => result.violations.map(one => one.id + ': ' + one.nodes[0].html)
                    .concat(document.documentElement.scrollWidth > innerWidth ? ['it is too wide'] : []))",
            );
            assert_eq!(found, json!([]), "{name} at {width} pixels, {scheme}");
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
