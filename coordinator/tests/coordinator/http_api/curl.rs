//! Requests with the program `curl`, which are recorded and held against the OpenAPI file.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::{Arc, Mutex};

use serde::Serialize;
use serde_json::Value;
use unanimo_harness::{eventually, python_with};

const PACKAGES: [&str; 1] = ["openapi-spec-validator==0.9.0"];

/// A request and its response.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Exchange {
    method: String,
    path: String,
    /// The body of the request, if it is JSON.
    sent: Option<Value>,
    pub(super) version: String,
    pub(super) status: u16,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: String,
}

impl Exchange {
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub(super) fn text(&self, field: &str) -> String {
        let json = self.json();
        json[field]
            .as_str()
            .unwrap_or_else(|| panic!("no {field}: {self:?}"))
            .to_owned()
    }

    /// Asserts that the body has these fields with these values, where null stands for an absent field.
    #[track_caller]
    pub(super) fn has(self, fields: Value) -> Self {
        for (name, value) in fields.as_object().unwrap() {
            assert_eq!(
                &self.json()[name],
                value,
                "{name} of {} {}: {}",
                self.method,
                self.path,
                self.body
            );
        }
        self
    }

    /// Asserts an error whose detail has these words.
    #[track_caller]
    pub(super) fn has_problem(self, status: u16, reason: &str, words: &str) -> Self {
        let found = (
            self.status,
            self.text("reason"),
            self.text("detail").contains(words),
        );
        assert_eq!(
            found,
            (status, reason.to_owned(), true),
            "{words:?} in {}",
            self.body
        );
        self
    }
}

/// A caller of one node. Clones share the record.
#[derive(Clone)]
pub(super) struct Curl {
    base: String,
    options: Vec<String>,
    record: Arc<Mutex<Vec<Exchange>>>,
}

impl Curl {
    pub(super) fn new(address: &str) -> Self {
        Self {
            base: format!("http://{address}"),
            options: Vec::new(),
            record: Arc::default(),
        }
    }

    pub(super) fn at(&self, base: String) -> Self {
        Self { base, ..self.clone() }
    }

    pub(super) fn with(&self, options: &[&str]) -> Self {
        let mut curl = self.clone();
        curl.options.extend(options.iter().map(ToString::to_string));
        curl
    }

    pub(super) fn header(&self, header: &str) -> Self {
        self.with(&["-H", header])
    }

    pub(super) fn key(&self, key: &str) -> Self {
        self.header(&format!("Idempotency-Key: {key}"))
    }

    pub(super) async fn get(&self, path: &str) -> Exchange {
        self.send("GET", path, b"").await
    }

    pub(super) async fn post(&self, path: &str, body: impl ToString) -> Exchange {
        self.send("POST", path, body.to_string().as_bytes()).await
    }

    /// Follows the one rule: repeats the request after 503, 429 or no answer.
    pub(super) async fn send(&self, method: &str, path: &str, body: &[u8]) -> Exchange {
        self.until(method, path, body, |reply| ![429, 503].contains(&reply.status))
            .await
    }

    pub(super) async fn until(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
        ends: impl Fn(&Exchange) -> bool,
    ) -> Exchange {
        eventually(&format!("the answer to {method} {path}"), async || {
            let reply = self.once(method, path, body).await;
            if !reply.as_ref().is_ok_and(&ends) {
                eprintln!("repeating after {:?}", reply.as_ref().map(|reply| &reply.body));
            }
            reply.ok().filter(&ends)
        })
        .await
    }

    /// One request. The error is curl's message.
    pub(super) async fn once(&self, method: &str, path: &str, body: &[u8]) -> Result<Exchange, String> {
        let mut curl = Command::new("curl");
        curl.args(["-q", "-sSi", "--noproxy", "*", "--max-time", "120", "-X", method]);
        curl.args(&self.options).arg(format!("{}{path}", self.base));
        if !body.is_empty() {
            curl.args(["--json", "@-"]);
        }
        let output = run(curl, body.to_vec()).await;
        let text = String::from_utf8(output.stdout).unwrap();
        let text = text.trim_start_matches("HTTP/1.1 100 Continue\r\n\r\n");
        let Some((head, received)) = text.split_once("\r\n\r\n").filter(|_| output.status.success()) else {
            return Err(String::from_utf8_lossy(&output.stderr).into());
        };
        let status_line: Vec<_> = head.splitn(3, ' ').collect();
        let headers = head.lines().skip(1).filter_map(|line| line.split_once(": "));
        let exchange = Exchange {
            method: method.to_owned(),
            path: path.to_owned(),
            sent: serde_json::from_slice(body).ok(),
            version: status_line[0].to_owned(),
            status: status_line[1].parse().unwrap(),
            headers: headers
                .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
                .collect(),
            body: received.to_owned(),
        };
        self.record.lock().unwrap().push(exchange.clone());
        Ok(exchange)
    }

    /// Validates all exchanges so far. `check_openapi.py` explains the options.
    pub(super) async fn check_openapi(&self, options: &[&str]) {
        let install = || python_with(&PACKAGES, Path::new(env!("CARGO_TARGET_TMPDIR")));
        let mut python = Command::new(tokio::task::spawn_blocking(install).await.unwrap().unwrap());
        python.current_dir(env!("CARGO_MANIFEST_DIR"));
        python.args([
            "tests/coordinator/http_api/check_openapi.py",
            "../proto/unanimo/v1/openapi.yaml",
        ]);
        python.args(options);
        let record = serde_json::to_vec(&*self.record.lock().unwrap()).unwrap();
        let output = run(python, record).await;
        let last = String::from_utf8_lossy(&output.stdout)
            .lines()
            .last()
            .map(str::to_owned);
        assert!(
            output.status.success(),
            "{last:?}\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

/// Runs a program with this input, without blocking the nodes of this process.
pub(super) async fn run(mut command: Command, input: Vec<u8>) -> Output {
    let run = move || {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command
            .spawn()
            .unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
        child.stdin.take().unwrap().write_all(&input).unwrap();
        child.wait_with_output().unwrap()
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}
