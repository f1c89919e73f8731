//! A/B comparison of two builds of this program, measured alternately.
//!
//! The other build may be an earlier version, so both run as child processes. Each gets `--json` and the
//! flags that select a single point, such as `--only`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::bank::settings::{AdapterSettings, Storage};
use crate::cluster::world::new_folder;
use crate::ratio::{Ratio, write_ratios};
use crate::single_point::SinglePoint;

/// Minimum number of pairs. With fewer pairs, machine noise dominates the median.
pub const MIN_PAIRS: u16 = 15;

/// The two builds, the workload and the number of pairs.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// The `bench` executable of the other build.
    pub other: PathBuf,
    /// This program.
    pub this: PathBuf,
    /// The folder for the data of all processes, on a disk that honours fsync.
    pub folder: PathBuf,
    /// Where the banks keep their accounts.
    pub storage: Storage,
    /// The settings of each bank's database adapter.
    pub adapter: AdapterSettings,
    /// The point that both builds measure.
    pub one: SinglePoint,
    /// Number of pairs.
    pub pairs: u16,
}

/// The result of one build in one pair.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct BuildFigures {
    /// Payments a second.
    pub per_second: f64,
    /// The median latency in microseconds.
    pub p50_us: f64,
    /// 99th percentile of latency, in microseconds.
    pub p99_us: f64,
}

/// Results of both builds, measured back to back.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Pair {
    /// The other build.
    pub other: BuildFigures,
    /// This build.
    pub this: BuildFigures,
}

/// The result of a comparison.
#[derive(Clone, Debug, Serialize)]
pub struct ComparisonResult {
    /// Throughput: higher is better.
    pub throughput: Ratio,
    /// Median latency: lower is better.
    pub latency_p50: Ratio,
    /// 99th percentile of latency: lower is better.
    pub latency_p99: Ratio,
    /// Every pair.
    pub pairs: Vec<Pair>,
}

/// The fields of a build's JSON output that are compared.
#[derive(Deserialize)]
struct BuildOutput {
    figures: ReportedFigures,
}

#[derive(Deserialize)]
struct ReportedFigures {
    per_second: f64,
    latency_us: ReportedLatency,
}

#[derive(Deserialize)]
struct ReportedLatency {
    p50: f64,
    p99: f64,
}

impl Comparison {
    /// Measures all pairs. `progress` receives progress messages.
    pub async fn run(&self, progress: impl Fn(&str)) -> Result<ComparisonResult, String> {
        let mut pairs = Vec::new();
        for number in 1..=self.pairs {
            progress(&format!("pair {number} of {}", self.pairs));
            // The order alternates, so that a machine that slows down favours neither build.
            let pair = if number % 2 == 1 {
                let other = self.turn(&self.other).await?;
                Pair {
                    other,
                    this: self.turn(&self.this).await?,
                }
            } else {
                let this = self.turn(&self.this).await?;
                Pair {
                    other: self.turn(&self.other).await?,
                    this,
                }
            };
            pairs.push(pair);
        }
        Ok(ComparisonResult::of(pairs))
    }

    async fn turn(&self, program: &Path) -> Result<BuildFigures, String> {
        let name = program.display();
        // This process owns the folder, because a build that is killed cannot remove its own data.
        let folder = new_folder(&self.folder)?;
        let SinglePoint {
            mode,
            in_flight,
            size,
            hot,
            duration,
        } = self.one;
        let mut command = Command::new(program);
        if self.storage != Storage::default() {
            // Omitted for the default, because an older build does not know the flag.
            command.args(["--bank", self.storage.name()]);
        }
        let output = command
            .args(self.adapter.arguments())
            .args(hot.then_some("--hot"))
            .args(["--json", "--only", mode.name()])
            .args(["--in-flight", &in_flight.to_string()])
            .args(["--members", &size.members.to_string()])
            .args(["--nodes", &size.nodes.to_string()])
            .args(["--seconds", &duration.as_secs().to_string()])
            .arg("--data")
            .arg(folder.path())
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|error| format!("cannot run {name}: {error}"))?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(format!(
                "{name} printed no figures ({}): {}",
                output.status,
                stderr.trim()
            ));
        }
        let report: BuildOutput = serde_json::from_slice(&output.stdout)
            .map_err(|error| format!("{name} printed output that is not a `bench` report: {error}"))?;
        Ok(BuildFigures {
            per_second: report.figures.per_second,
            p50_us: report.figures.latency_us.p50,
            p99_us: report.figures.latency_us.p99,
        })
    }
}

impl ComparisonResult {
    fn of(pairs: Vec<Pair>) -> Self {
        let ratio = |of: fn(&BuildFigures) -> f64| {
            Ratio::of(pairs.iter().map(|pair| of(&pair.this) / of(&pair.other)))
        };
        Self {
            throughput: ratio(|turn| turn.per_second),
            latency_p50: ratio(|turn| turn.p50_us),
            latency_p99: ratio(|turn| turn.p99_us),
            pairs,
        }
    }
}

impl fmt::Display for ComparisonResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "this build over the other, {} pairs", self.pairs.len())?;
        write_ratios(
            f,
            [
                ("throughput", self.throughput),
                ("p50 latency", self.latency_p50),
                ("p99 latency", self.latency_p99),
            ],
        )
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use super::*;
    use crate::{PaymentMode, Size};

    /// A fake build: accepts the flags of a single point, records each call, and prints these figures.
    fn build(folder: &Path, name: &str, figures: &str) -> PathBuf {
        let program = folder.join(name);
        let script = format!(
            "#!/bin/sh\n\
             case \"$*\" in\n\
             '--json --only unanimo --in-flight 16 --members 2 --nodes 3 --seconds 1 --data '*) ;;\n\
             *) echo \"error: unexpected argument in '$*'\" >&2; exit 2 ;;\n\
             esac\n\
             echo {name} >> {calls}\n\
             echo '{figures}'\n",
            calls = folder.join("calls").display(),
        );
        // A shell writes the file. If this process had it open for writing while another test forks, running
        // it would fail (`ETXTBSY`).
        let write = r#"printf %s "$1" >"$0" && chmod 755 "$0""#;
        let written = std::process::Command::new("sh")
            .args(["-c", write])
            .arg(&program)
            .arg(&script)
            .status();
        assert!(written.unwrap().success());
        program
    }

    fn comparison(folder: &Path, other: PathBuf, this: PathBuf) -> Comparison {
        Comparison {
            other,
            this,
            folder: folder.to_owned(),
            storage: Storage::Journal,
            adapter: AdapterSettings::default(),
            one: SinglePoint {
                mode: PaymentMode::Unanimo,
                in_flight: 16,
                size: Size::USUAL,
                hot: false,
                duration: Duration::from_secs(1),
            },
            pairs: 3,
        }
    }

    fn figures(per_second: f64, p50: f64, p99: f64) -> String {
        serde_json::json!({
            "figures": {"per_second": per_second, "latency_us": {"p50": p50, "p99": p99, "max": 9.0}, "made": 7},
            "leader": "coordinator-1",
        })
        .to_string()
    }

    #[tokio::test]
    async fn builds_alternate_and_ratios_are_this_build_over_the_other() {
        let folder = tempfile::tempdir().unwrap();
        let other = build(folder.path(), "other", &figures(1000.0, 800.0, 4000.0));
        let this = build(folder.path(), "this", &figures(1100.0, 600.0, 5000.0));
        let compared = comparison(folder.path(), other, this).run(|_| ()).await.unwrap();
        let calls = fs::read_to_string(folder.path().join("calls")).unwrap();
        assert_eq!(calls, "other\nthis\nthis\nother\nother\nthis\n");
        assert_eq!(compared.throughput.median, 1.1);
        assert_eq!(compared.latency_p50.median, 0.75);
        assert_eq!(compared.latency_p99.median, 1.25);
        assert_eq!(compared.pairs.len(), 3);
        let left = fs::read_dir(folder.path()).unwrap().count();
        assert_eq!(left, 3, "only the two programs and the call log remain");
    }

    #[tokio::test]
    async fn a_build_that_does_not_know_the_hot_flag_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        let older = build(folder.path(), "older", &figures(1.0, 1.0, 1.0));
        let mut comparison = comparison(folder.path(), older.clone(), older);
        comparison.one.hot = true;
        let error = comparison.run(|_| ()).await.unwrap_err();
        assert!(error.contains("unexpected argument in '--hot --json"), "{error}");
    }

    #[tokio::test]
    async fn an_unusable_data_folder_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let missing = folder.path().join("missing");
        let refused = comparison(&missing, "/bin/false".into(), "/bin/false".into())
            .run(|_| ())
            .await;
        let error = refused.unwrap_err();
        let expected = format!("cannot create a folder in {}", missing.display());
        assert!(error.starts_with(&expected), "{error}");
    }

    #[tokio::test]
    async fn a_build_without_figures_is_reported_with_its_output() {
        let folder = tempfile::tempdir().unwrap();
        let this = build(folder.path(), "this", &figures(1.0, 1.0, 1.0));
        let missing = folder.path().join("missing");
        for (other, expected) in [
            (missing, "missing: No such file or directory"),
            (
                "/bin/false".into(),
                "/bin/false printed no figures (exit status: 1)",
            ),
            (
                build(folder.path(), "text", "hello"),
                "text printed output that is not",
            ),
        ] {
            let refused = comparison(folder.path(), other, this.clone()).run(|_| ()).await;
            let error = refused.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
