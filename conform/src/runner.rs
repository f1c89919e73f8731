//! Runs cases in turn, prints a line for each, and cleans up whatever happens.

use std::path::Path;
use std::pin::Pin;
use std::time::Instant;

use tokio::signal::unix::{SignalKind, signal};

use crate::{Result, describe, process};

/// What cases run against.
pub(crate) trait Subject {
    /// Starts each process that does not run, and waits until it is ready.
    async fn start_missing(&mut self) -> Result;
    /// Keeps what a failed case has left from failing the next one.
    async fn discard_work(&mut self) -> Result;
    async fn shut_down(self) -> Result;
}

type Run<'a> = Pin<Box<dyn Future<Output = Result> + 'a>>;

pub(crate) struct Case<S> {
    pub(crate) name: &'static str,
    pub(crate) rule: &'static str,
    /// Whether the case looks at what the others have left. It is then part of every run, and needs no process.
    pub(crate) is_audit: bool,
    pub(crate) run: fn(&mut S) -> Run<'_>,
}

macro_rules! case {
    ($name:literal, $check:ident $(:: $rest:ident)* $(($($argument:expr),*))?, $rule:literal) => {
        Case {
            name: $name,
            rule: $rule,
            is_audit: false,
            run: |subject| Box::pin($check$(::$rest)*(subject $($(, $argument)*)?)),
        }
    };
}
pub(crate) use case;

/// Creates the subject in a temporary folder, and returns the number of failed cases.
pub(crate) async fn run<S: Subject>(
    cases: &[&Case<S>],
    create: impl AsyncFnOnce(&Path) -> Result<S>,
) -> Result<usize> {
    let folder = tempfile::Builder::new().prefix("unanimo-conform-").tempdir()?;
    let mut subject = create(folder.path()).await?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let failures = tokio::select! {
        failures = run_cases(&mut subject, cases) => failures,
        _ = interrupt.recv() => Err("interrupted".into()),
        _ = terminate.recv() => Err("terminated".into()),
        _ = hangup.recv() => Err("the terminal has closed".into()),
    };
    if let Err(error) = subject.shut_down().await {
        eprintln!("error: cleaning up failed: {}", describe(&*error));
    }
    if !matches!(failures, Ok(0)) {
        let folder = folder.keep();
        // Journals are preallocated, so they are large.
        let _ = std::fs::remove_dir_all(folder.join(process::DATA));
        eprintln!("The logs of all processes are in {}", folder.display());
    }
    failures
}

async fn run_cases<S: Subject>(subject: &mut S, cases: &[&Case<S>]) -> Result<usize> {
    let (start, mut failures) = (Instant::now(), 0);
    for case in cases {
        if !case.is_audit {
            subject.start_missing().await?;
        }
        let start = Instant::now();
        match (case.run)(subject).await {
            Ok(()) => println!("ok    {:<18} {:.1} s", case.name, start.elapsed().as_secs_f64()),
            Err(error) => {
                println!(
                    "FAIL  {:<18} {} Found: {}",
                    case.name,
                    case.rule,
                    describe(&*error).replace('\n', " ")
                );
                failures += 1;
                subject.discard_work().await?;
            }
        }
    }
    println!(
        "{} passed, {failures} failed, in {} s",
        cases.len() - failures,
        start.elapsed().as_secs()
    );
    Ok(failures)
}
