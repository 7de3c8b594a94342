//! A headless Chromium with scripts switched off, driven by its DevTools protocol over a pipe.

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;
use std::{fs, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::eventually;

/// A browser's first start can take minutes on a busy machine.
const SLOW: Duration = Duration::from_secs(300);

const FLAGS: &[&str] = &[
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--hide-scrollbars",
    "--no-first-run",
    "--remote-debugging-pipe",
    // The browser reaches the page on this machine, and nothing else.
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-extensions",
    "--disable-features=MediaRouter",
    "--disable-quic",
    "--disable-sync",
];

/// The size of a window in CSS pixels, and the colours that its user prefers.
#[derive(Debug, Clone, Copy)]
pub struct Screen {
    pub name: &'static str,
    pub width: u32,
    pub height: u32,
    pub scheme: &'static str,
}

/// One tab. The browser ends when this is dropped.
pub struct Browser {
    child: Child,
    commands: ChildStdin,
    answers: Receiver<Value>,
    last_id: u64,
    /// `None` until there is a tab.
    session: Option<Value>,
    folder: TempDir,
}

impl Browser {
    pub fn start() -> Self {
        let folder = tempfile::tempdir().expect("a directory");
        // Chromium reads commands from descriptor 3 and writes answers to 4, each ended by a zero byte.
        let script = r#"program=$(command -v chromium || command -v chromium-browser || command -v google-chrome)
            exec "${program:-chromium}" "$@" 3<&0 4>&1 </dev/null >&2"#;
        let mut child = Command::new("sh")
            .args(["-c", script, "sh"])
            .args(FLAGS)
            .arg(format!("--user-data-dir={}", folder.path().join("profile").display()))
            .arg("about:blank")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(fs::File::create(folder.path().join("log")).expect("a log file"))
            .spawn()
            .expect("run sh");
        let messages = BufReader::new(child.stdout.take().expect("a pipe")).split(0);
        let (sender, answers) = sync_channel(16);
        thread::spawn(move || {
            let messages = messages.map_while(|message| serde_json::from_slice::<Value>(&message.ok()?).ok());
            let mut answers = messages.filter(|message| message["id"].is_u64());
            answers.try_for_each(|answer| sender.send(answer))
        });
        let mut browser = Self {
            commands: child.stdin.take().expect("a pipe"),
            child,
            answers,
            last_id: 0,
            session: None,
            folder,
        };
        let tab = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let tab = json!({"targetId": tab["targetId"], "flatten": true});
        browser.session = Some(browser.call("Target.attachToTarget", tab)["sessionId"].take());
        browser.call("Emulation.setScriptExecutionDisabled", json!({"value": true}));
        browser
    }

    /// Opens an address and waits until its page is loaded.
    pub fn open(&mut self, url: &str) {
        let opened = self.call("Page.navigate", json!({"url": url}));
        assert!(opened["errorText"].is_null(), "{url}: {opened}");
        self.wait_for(&format!("location.href == {}", json!(url)));
    }

    /// Waits until a JavaScript condition holds in a page that is loaded.
    pub fn wait_for(&mut self, condition: &str) {
        let loaded = json!({"expression": format!("document.readyState == 'complete' && ({condition})")});
        // The call fails while one page replaces another.
        eventually(SLOW, condition, || {
            self.exchange("Runtime.evaluate", loaded.clone())["result"]["result"]["value"] == true
        });
    }

    /// Sends this password with each later request, as after the browser's prompt for one.
    pub fn log_in(&mut self, password: &str) {
        let credentials = BASE64_STANDARD.encode(format!("anybody:{password}"));
        self.call("Network.enable", json!({}));
        let headers = json!({"headers": {"Authorization": format!("Basic {credentials}")}});
        self.call("Network.setExtraHTTPHeaders", headers);
    }

    pub fn show_on(&mut self, screen: Screen) {
        let size = json!({"width": screen.width, "height": screen.height, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", size);
        let scheme = json!({"features": [{"name": "prefers-color-scheme", "value": screen.scheme}]});
        self.call("Emulation.setEmulatedMedia", scheme);
        let Screen { width, scheme, .. } = screen;
        self.wait_for(&format!(
            "innerWidth == {width} && matchMedia('(prefers-color-scheme: {scheme})').matches"
        ));
    }

    /// The value of a JavaScript expression. The debugger evaluates it, though the page may run no script.
    pub fn value(&mut self, expression: &str) -> Value {
        let mut answer = self.call(
            "Runtime.evaluate",
            json!({"expression": expression, "returnByValue": true}),
        );
        assert!(answer["exceptionDetails"].is_null(), "{expression}: {answer}");
        answer["result"]["value"].take()
    }

    /// The visible text of each element that a CSS selector finds, with single spaces.
    pub fn texts(&mut self, selector: &str) -> Vec<String> {
        let all = format!("[...document.querySelectorAll({})]", json!(selector));
        let texts = self.value(&format!(r"{all}.map(e => e.innerText.replace(/\s+/g, ' ').trim())"));
        serde_json::from_value(texts).expect("texts")
    }

    /// Saves a picture of the window in the directory that `TAILPOST_TEST_SCREENSHOTS` names, if it is set.
    pub fn screenshot(&mut self, name: &str) {
        let Some(folder) = std::env::var_os("TAILPOST_TEST_SCREENSHOTS").map(PathBuf::from) else {
            return;
        };
        let picture = self.call("Page.captureScreenshot", json!({}));
        let picture = BASE64_STANDARD.decode(picture["data"].as_str().expect("a picture"));
        fs::create_dir_all(&folder).expect("a directory for screenshots");
        fs::write(folder.join(format!("{name}.png")), picture.expect("base64")).expect("write a screenshot");
    }

    fn call(&mut self, method: &str, parameters: Value) -> Value {
        let mut answer = self.exchange(method, parameters);
        assert!(answer["error"].is_null(), "{method}: {answer}");
        answer["result"].take()
    }

    fn exchange(&mut self, method: &str, parameters: Value) -> Value {
        self.send(method, parameters);
        self.answers.recv_timeout(SLOW).unwrap_or_else(|error| {
            let log = fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
            panic!("no answer to {method} from chromium, which `make setup` checks for: {error}\n{log}")
        })
    }

    fn send(&mut self, method: &str, parameters: Value) {
        self.last_id += 1;
        let mut command = json!({"id": self.last_id, "method": method, "params": parameters});
        if let Some(session) = &self.session {
            command["sessionId"] = session.clone();
        }
        // If the browser is gone, the wait for its answer fails and shows its log.
        let _ = self.commands.write_all(format!("{command}\0").as_bytes());
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // A browser that closes by itself ends its child processes first, so none of them writes to the directory
        // later.
        if !thread::panicking() {
            self.session = None;
            self.send("Browser.close", json!({}));
            while self.answers.recv_timeout(SLOW).is_ok() {}
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
