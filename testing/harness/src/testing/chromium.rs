//! A real browser, driven through a pipe with the DevTools protocol: JSON messages, each NUL-terminated.

#![allow(clippy::unwrap_used, reason = "only tests call this, and a panic fails them")]

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{PATIENCE, wait_until_blocking};

/// The browser reads commands from file descriptor 3, and writes to 4.
const START: &str = r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#;
/// The browser must load nothing but the page.
const FLAGS: [&str; 8] = [
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
];

/// A browser that shows one page. Killed on drop.
pub struct Chromium {
    process: Child,
    /// None once the pipe is closed, which ends the browser.
    commands: Option<ChildStdin>,
    messages: Receiver<Value>,
    sent: u64,
    /// The session of the page. Null for commands to the browser itself.
    session: Value,
    _profile: TempDir,
}

impl Drop for Chromium {
    fn drop(&mut self) {
        // Closing the pipe ends the browser and its child processes.
        drop(self.commands.take());
        if !thread::panicking() {
            wait_until_blocking("the end of the browser", || {
                self.process.try_wait().unwrap().is_some()
            });
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Chromium {
    /// A wide screen.
    pub const DESKTOP: (&str, u32, u32) = ("desktop", 1280, 900);
    /// The name, width and height of each kind of screen.
    pub const SCREENS: [(&str, u32, u32); 3] =
        [("portrait", 390, 844), ("landscape", 844, 390), Self::DESKTOP];

    /// Starts the program `chromium`, or the one that the variable `CHROMIUM` names.
    pub fn open(url: &str) -> Self {
        Self::start(url, TempDir::new().unwrap())
    }

    /// Like [`open`](Self::open), for a URL with TLS. The browser trusts `ca.crt` in this folder, and presents
    /// `tls.crt`.
    pub fn open_with_certificate(url: &str, certificate: &Path) -> Self {
        let profile = TempDir::new().unwrap();
        // The profile is also the browser's home, where it looks for its store of certificates.
        let import = "mkdir -p \"$0/.pki/nssdb\" \"$0/Default\" && store=\"sql:$0/.pki/nssdb\" \
            && certutil -d \"$store\" -N --empty-password \
            && certutil -d \"$store\" -A -n authority -t C,, -i ca.crt \
            && openssl pkcs12 -export -in tls.crt -inkey tls.key -passout pass: -out \"$0/own.p12\" \
            && pk12util -d \"$store\" -i \"$0/own.p12\" -W ''";
        let mut command = Command::new("sh");
        command
            .args(["-c", import])
            .arg(profile.path())
            .current_dir(certificate);
        let imported = command.output().unwrap();
        assert!(
            imported.status.success(),
            "{imported:?}; Debian's package is libnss3-tools"
        );
        // Otherwise the browser waits for its user to choose the certificate.
        let choice = json!({ "https://127.0.0.1:*,*": { "setting": { "filters": [{}] } } });
        let settings = json!({ "content_settings": { "exceptions": { "auto_select_certificate": choice } } });
        let preferences = json!({ "profile": settings }).to_string();
        fs::write(profile.path().join("Default/Preferences"), preferences).unwrap();
        Self::start(url, profile)
    }

    fn start(url: &str, profile: TempDir) -> Self {
        let program = std::env::var("CHROMIUM").unwrap_or_else(|_| "chromium".to_owned());
        let mut command = Command::new("sh");
        command.args(["-c", START, &program]).args(FLAGS);
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        if profile.path().join(".pki").exists() {
            command.env("HOME", profile.path());
        }
        // Chromium's sandbox does not run as root.
        if fs::metadata("/proc/self").unwrap().uid() == 0 {
            command.arg("--no-sandbox");
        }
        command
            .arg("about:blank")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, messages) = mpsc::channel();
        thread::spawn(move || {
            for message in output.split(0).map_while(Result::ok) {
                let message = serde_json::from_slice(&message).unwrap();
                if sender.send(message).is_err() {
                    return;
                }
            }
        });
        let mut this = Self {
            commands: process.stdin.take(),
            process,
            messages,
            sent: 0,
            session: Value::Null,
            _profile: profile,
        };
        let target = this.call("Target.createTarget", json!({ "url": "about:blank" }));
        let target = json!({ "targetId": target["targetId"], "flatten": true });
        this.session = this.call("Target.attachToTarget", target)["sessionId"].clone();
        this.call("Page.navigate", json!({ "url": url }));
        this
    }

    fn call(&mut self, method: &str, parameters: Value) -> Value {
        let answer = self.ask(method, parameters);
        assert!(answer["error"].is_null(), "{method}: {answer}");
        answer["result"].clone()
    }

    /// The answer to a command, which may be an error.
    fn ask(&mut self, method: &str, parameters: Value) -> Value {
        self.sent += 1;
        let mut command = json!({ "id": self.sent, "method": method, "params": parameters });
        if !self.session.is_null() {
            command["sessionId"] = self.session.clone();
        }
        // The error is ignored: if the browser has ended, the wait for its answer fails.
        let _ = write!(self.commands.as_mut().unwrap(), "{command}\0");
        loop {
            // The timeout is long, because the first reply includes the browser's cold start.
            let message = self.messages.recv_timeout(PATIENCE);
            let message = message.unwrap_or_else(|error| {
                panic!("{method}: chromium does not answer ({error}); Debian's package is chromium")
            });
            // Other messages are events.
            if message["id"] == self.sent {
                return message;
            }
        }
    }

    /// Evaluates an expression in the page. Returns null on an error, which occurs if the browser navigates
    /// away during the call.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        let parameters = json!({ "expression": expression, "returnByValue": true });
        self.ask("Runtime.evaluate", parameters)["result"]["result"]["value"].clone()
    }

    /// The visible text of the page.
    pub fn text(&mut self) -> String {
        let text = self.evaluate("document.body.innerText");
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Shows the page on one of the [`SCREENS`](Self::SCREENS).
    pub fn set_screen(&mut self, (name, width, height): (&str, u32, u32)) {
        let is_phone = name != "desktop";
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone });
        self.call("Emulation.setDeviceMetricsOverride", size);
    }

    /// Writes a screenshot of the whole page on each kind of screen into a folder.
    pub fn take_screenshots(&mut self, folder: &Path, name: &str) {
        for screen in Self::SCREENS {
            self.set_screen(screen);
            for scheme in ["light", "dark"] {
                let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
                self.call("Emulation.setEmulatedMedia", json!({ "features": features }));
                let height = self.evaluate("document.documentElement.scrollHeight");
                let clip = json!({ "x": 0, "y": 0, "width": screen.1, "height": height, "scale": 1 });
                let whole = json!({ "format": "png", "captureBeyondViewport": true, "clip": clip });
                let shot = self.call("Page.captureScreenshot", whole);
                let image = STANDARD.decode(shot["data"].as_str().unwrap()).unwrap();
                fs::write(folder.join(format!("{name}-{}-{scheme}.png", screen.0)), image).unwrap();
            }
        }
    }
}
