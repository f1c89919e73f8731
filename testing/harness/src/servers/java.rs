//! Java programs from Maven Central, for servers that the system's packages lack.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use super::python::install_once;
use super::server::{find_program, run, system};
use crate::ServerError;

const COPY_JARS: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies";

/// Options that save processor time in a short life: one garbage collector thread, and only the quick
/// compiler.
const OPTIONS: [&str; 5] = [
    "-Xmx512m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-XX:-UsePerfData",
    "-Djava.net.preferIPv4Stack=true",
];

/// An artifact of Maven: its group, name and version.
pub(crate) type Artifact = [&'static str; 3];

/// A folder with the jars of these artifacts and of their dependencies. The first call fetches them into
/// `~/.cache/unanimo`, and later calls reuse them.
pub(crate) fn jars_of(artifacts: &[Artifact]) -> Result<PathBuf, ServerError> {
    find_program("java", "default-jre-headless", Path::is_file)?;
    let maven = find_program("mvn", "maven", Path::is_file)?;
    let names: Vec<String> = artifacts
        .iter()
        .map(|[_, name, version]| format!("{name}-{version}"))
        .collect();
    let cache = env::home_dir()
        .unwrap_or_else(env::temp_dir)
        .join(".cache/unanimo");
    let installed = install_once(&cache, &names.join("-"), |folder| {
        fs::create_dir_all(folder)?;
        fs::write(folder.join("pom.xml"), project_with(artifacts))?;
        let mut command = Command::new(maven);
        command.args(["--batch-mode", "--quiet", "--update-snapshots", COPY_JARS]);
        command.args(["-DincludeScope=runtime", "-DoutputDirectory=jars"]);
        command.env("MAVEN_OPTS", {
            let inherited = env::var("MAVEN_OPTS").unwrap_or_default();
            format!("{} {inherited}", OPTIONS.join(" "))
        });
        run("mvn", command.current_dir(folder)).map_err(io::Error::other)
    });
    Ok(system(format!("fetch {}", names.join(", ")), installed)?.join("jars"))
}

/// The command that runs a main class of these jars. It logs at this level of slf4j-simple, which has to be
/// among them.
pub(crate) fn java(jars: &Path, log_level: &str, class: &str) -> Command {
    let mut command = Command::new("java");
    command.args(OPTIONS).arg("-cp").arg(jars.join("*"));
    command.arg(format!("-Dorg.slf4j.simpleLogger.defaultLogLevel={log_level}"));
    command.args(["-Dorg.slf4j.simpleLogger.showDateTime=true", class]);
    command
}

/// Writes a file of properties. The values are not escaped.
pub(crate) fn write_properties(path: &Path, properties: &[(String, String)]) -> Result<(), ServerError> {
    let mut text = String::new();
    for (name, value) in properties {
        let _ = writeln!(text, "{name}={value}");
    }
    system("write the server's configuration", fs::write(path, text))
}

fn project_with(artifacts: &[Artifact]) -> String {
    let mut text = "<project><modelVersion>4.0.0</modelVersion>\n\
                    <groupId>unanimo</groupId><artifactId>jars</artifactId><version>1</version><dependencies>\n"
        .to_owned();
    for [group, name, version] in artifacts {
        let _ = writeln!(
            text,
            "<dependency><groupId>{group}</groupId><artifactId>{name}</artifactId><version>{version}</version></dependency>"
        );
    }
    text + "</dependencies></project>\n"
}
