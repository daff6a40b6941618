//! A headless Chromium, controlled through its DevTools protocol over two pipes.

use std::env;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tempfile::TempDir;

use support::wait;
use support::wait::TIMEOUT;

/// Flags that turn off the window and the background activity of a desktop browser.
const CHROMIUM_FLAGS: [&str; 8] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--remote-debugging-pipe",
];

/// One page in its own browser process: `COSIGNER_TEST_CHROMIUM`, or the Chromium on the PATH.
pub struct Browser {
    process: Child,
    commands: ChildStdin,
    messages: Receiver<Value>,
    session: Value,
    last_id: u64,
    /// The page's requests, log messages and exceptions.
    events: Vec<Value>,
    _profile: TempDir,
}

impl Browser {
    pub fn start() -> Self {
        let profile = tempfile::Builder::new().prefix("cosigner-test.").tempdir().unwrap();

        // The browser reads commands from file descriptor 3, and writes to file descriptor 4.
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null"#]);
        command.arg(env::var_os("COSIGNER_TEST_CHROMIUM").unwrap_or_else(|| "chromium".into()));
        command.args(CHROMIUM_FLAGS).arg(format!("--user-data-dir={}", profile.path().display()));
        // Chromium does not start as root without this flag.
        if rustix::process::geteuid().is_root() {
            command.arg("--no-sandbox");
        }

        let log = File::create(profile.path().join("log")).unwrap();
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut process = command.arg("about:blank").spawn().unwrap();
        let commands = process.stdin.take().unwrap();

        let (sender, messages) = channel();
        let answers = BufReader::new(process.stdout.take().unwrap()).split(0);
        thread::spawn(move || {
            for answer in answers.map_while(Result::ok) {
                let _ = sender.send(serde_json::from_slice(&answer).unwrap());
            }
        });

        let mut browser = Self {
            process,
            commands,
            messages,
            session: Value::Null,
            last_id: 0,
            events: Vec::new(),
            _profile: profile,
        };

        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let target = json!({ "targetId": target["targetId"], "flatten": true });
        browser.session = browser.call("Target.attachToTarget", target)["sessionId"].take();
        for domain in ["Runtime", "Log", "Network", "Page"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser
    }

    /// Sends a DevTools command and returns its result. Events that arrive in the meantime are
    /// kept.
    fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut command = json!({ "id": self.last_id, "method": method, "params": params });
        if self.session.is_string() {
            command["sessionId"] = self.session.clone();
        }
        write!(self.commands, "{command}\0").unwrap();

        loop {
            let mut message = self.messages.recv_timeout(TIMEOUT).expect(method);
            if message["id"] == self.last_id {
                assert!(message["error"].is_null(), "{method}: {message}");
                return message["result"].take();
            }
            self.events.push(message);
        }
    }

    /// Emulates a screen of the given width, with a dark or light colour scheme.
    pub fn emulate_screen(&mut self, width: u32, is_dark: bool) {
        let size =
            json!({ "width": width, "height": 800, "deviceScaleFactor": 2, "mobile": width < 500 });
        self.call("Emulation.setDeviceMetricsOverride", size);
        let scheme = if is_dark { "dark" } else { "light" };
        let scheme = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", scheme);
    }

    pub fn open(&mut self, address: &str) {
        self.call("Page.navigate", json!({ "url": address }));
    }

    /// Evaluates a JavaScript expression, and returns its value.
    pub fn eval(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true });
        let mut answer = self.call("Runtime.evaluate", params);
        assert!(answer["exceptionDetails"].is_null(), "{expression}: {answer}");
        answer["result"]["value"].take()
    }

    /// Waits until the page's text contains all of `parts`.
    pub fn wait_shown(&mut self, parts: &[&str]) {
        let mut text = String::new();
        let started_at = Instant::now();
        while !parts.iter().all(|part| text.contains(part)) {
            assert!(started_at.elapsed() < TIMEOUT, "waited in vain for {parts:?} in\n{text}");
            thread::sleep(Duration::from_millis(50));
            text = self.eval("document.body?.innerText").as_str().unwrap_or_default().to_owned();
        }
    }

    /// Presses Tab, Enter or the left arrow key.
    pub fn press(&mut self, key: &str) {
        let code = match key {
            "Tab" => 9,
            "Enter" => 13,
            "ArrowLeft" => 37,
            _ => panic!("{key}"),
        };
        let text = if key == "Enter" { "\r" } else { "" };

        for kind in ["keyDown", "keyUp"] {
            let event = json!({ "type": kind, "key": key, "code": key, "windowsVirtualKeyCode": code, "text": text });
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Saves a screenshot of the whole page in `COSIGNER_TEST_PICTURES`, if that is set.
    pub fn screenshot(&mut self, name: &str) {
        let Some(directory) = env::var_os("COSIGNER_TEST_PICTURES") else { return };
        let image = self.call("Page.captureScreenshot", json!({ "captureBeyondViewport": true }));
        let image = STANDARD.decode(image["data"].as_str().unwrap()).unwrap();
        fs::write(PathBuf::from(directory).join(format!("page-{name}.png")), image).unwrap();
    }

    /// The URLs of all requests so far, and the page's exceptions and log messages.
    pub fn requests_and_complaints(&mut self) -> (Vec<String>, Vec<String>) {
        // One round trip collects the pending events.
        self.eval("0");

        let mut requests = Vec::new();
        let mut complaints = Vec::new();
        for event in &self.events {
            let params = &event["params"];
            match event["method"].as_str() {
                Some("Network.requestWillBeSent") => {
                    requests.push(params["request"]["url"].as_str().unwrap().to_owned());
                }
                Some("Runtime.exceptionThrown" | "Runtime.consoleAPICalled" | "Log.entryAdded") => {
                    complaints.push(params.to_string());
                }
                _ => {}
            }
        }

        (requests, complaints)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // A clean shutdown also stops the child processes, which write to the profile until they
        // exit.
        let _ = write!(self.commands, "{}\0", json!({ "id": 0, "method": "Browser.close" }));
        if !thread::panicking() {
            wait::some(
                TIMEOUT,
                || "the end of Chromium".into(),
                || self.process.try_wait().unwrap(),
            );
        }

        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
