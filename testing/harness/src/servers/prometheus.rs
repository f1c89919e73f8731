//! A private Prometheus server, from the program of the system's package.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::server::{Product, Server, find_program, system};
use crate::ServerError;

/// Timeout of each read from the server.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// A server that scrapes its targets, and evaluates its rules, once a second. It listens on the loopback
/// interface. Its settings are flags of its program, such as `("storage.tsdb.retention.time", "1d")`.
pub type PrometheusServer = Server<Prometheus>;

/// The product Prometheus. Holds the path of the server's executable.
#[derive(Debug)]
pub struct Prometheus(PathBuf);

impl Product for Prometheus {
    const PROGRAM: &'static str = "prometheus";

    fn launch(server: &mut PrometheusServer) -> Result<(), ServerError> {
        let mut command = Command::new(&server.product.0);
        command.current_dir(server.folder());
        command.arg(format!("--web.listen-address={}", server.address()));
        for (name, value) in server.settings() {
            command.arg(format!("--{name}={value}"));
        }
        // The server listens before it has loaded its configuration.
        server.spawn(command, |server| server.get("/-/ready").is_some())
    }
}

impl PrometheusServer {
    /// Creates a server in this folder, which must not exist, and starts it. Targets have the form
    /// `host:port`; `rules` is the text of a rule file.
    pub fn start(folder: &Path, targets: &[String], rules: &str) -> Result<Self, ServerError> {
        let program = find_program(Prometheus::PROGRAM, "prometheus", Path::is_file)?;
        let mut server = Self::in_new_folder(folder, Prometheus(program))?;
        let configuration = format!(
            "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: [rules.yml]\n\
             scrape_configs: [{{job_name: unanimo, static_configs: [{{targets: {targets:?}}}]}}]\n"
        );
        for (file, text) in [("prometheus.yml", configuration.as_str()), ("rules.yml", rules)] {
            let written = fs::write(server.folder().join(file), text);
            system("write the server's configuration", written)?;
        }
        server.set(&[
            ("config.file", "prometheus.yml"),
            ("storage.tsdb.path", "data"),
            ("log.level", "warn"),
        ]);
        server.restart()?;
        Ok(server)
    }

    /// The body of an HTTP GET for a path, such as `/api/v1/alerts`. None if the request fails or times out,
    /// or the status is not 200.
    pub fn get(&self, path: &str) -> Option<String> {
        let mut stream = TcpStream::connect(self.address()).ok()?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT)).ok()?;
        // HTTP/1.0, so that the reply is not chunked.
        let request = format!("GET {path} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).ok()?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply).ok()?;
        let (head, body) = reply.split_once("\r\n\r\n")?;
        let status = head.split(' ').nth(1)?;
        (status == "200").then(|| body.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_faulty_rule_is_reported_and_drop_removes_the_folder() {
        let folder = std::env::temp_dir().join(format!("unanimo-prometheus-{}", std::process::id()));
        let rules = |expression: &str| {
            format!("groups: [{{name: test, rules: [{{alert: Test, expr: \"{expression}\"}}]}}]")
        };
        let error = PrometheusServer::start(&folder, &[], &rules("vector(")).unwrap_err();
        assert!(error.to_string().contains("rules.yml"), "{error}");
        assert!(!folder.exists());
        let server = PrometheusServer::start(&folder, &[], &rules("vector(1)")).unwrap();
        let address = server.address();
        assert!(server.get("/api/v1/rules").unwrap().contains("vector(1)"));
        assert_eq!(server.get("/api/v1/query?query=vector("), None);
        let _claim = server.ports().clone_listener().unwrap();
        drop(server);
        assert!(TcpStream::connect(&address).is_err() && !folder.exists());
    }
}
