//! The results of the loads, as lines of text or of JSON.

use std::collections::BTreeMap;
use std::fmt;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::{BankKind, PaymentMode, Ratio, Storage};

/// One figure of one load.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    load: &'static str,
    bank: &'static str,
    /// `None` for banks on files, of which there is one kind.
    kind: Option<&'static str>,
    #[serde(flatten)]
    figure: Figure,
}

/// A named value, with the measurements behind it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Figure {
    name: String,
    #[serde(flatten)]
    value: Ratio,
    details: BTreeMap<&'static str, f64>,
}

impl Row {
    pub(super) fn new(load: &'static str, storage: Storage, kind: BankKind, figure: Figure) -> Self {
        Self {
            load,
            bank: storage.name(),
            kind: (storage != Storage::Journal).then(|| kind.name()),
            figure,
        }
    }
}

impl Figure {
    pub(super) fn new(name: impl Into<String>, value: Ratio) -> Self {
        Self {
            name: name.into(),
            value,
            details: BTreeMap::new(),
        }
    }

    /// A value that was measured in a single turn.
    pub(super) fn once(name: impl Into<String>, value: f64) -> Self {
        Self::new(name, Ratio::of(std::iter::once(value)))
    }

    pub(super) fn with(mut self, detail: &'static str, value: f64) -> Self {
        self.details.insert(detail, value);
        self
    }
}

/// The name of a mode in a row.
pub(super) fn label(mode: PaymentMode) -> &'static str {
    match mode {
        PaymentMode::Baseline => "plain",
        PaymentMode::Unanimo => "one-shot",
        PaymentMode::Interactive => "interactive",
        PaymentMode::Ordered => "interactive in order",
    }
}

/// A quantile of latencies, in milliseconds. NaN if there are none, which JSON shows as `null`.
pub(super) fn quantile_ms(latencies: &Histogram<u64>, quantile: f64) -> f64 {
    match latencies.is_empty() {
        true => f64::NAN,
        false => latencies.value_at_quantile(quantile) as f64 / 1000.0,
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Figure { name, value, details } = &self.figure;
        write!(f, "{:>8.3}  {} on {}", value.median, self.load, self.bank)?;
        if let Some(kind) = self.kind {
            write!(f, " ({kind})")?;
        }
        write!(f, ", {name}")?;
        let spread = (value.min < value.max).then(|| format!("turns {:.3} - {:.3}", value.min, value.max));
        let details = details
            .iter()
            .map(|(detail, value)| format!("{detail} {}", (value * 100.0).round() / 100.0));
        let notes: Vec<_> = spread.into_iter().chain(details).collect();
        if !notes.is_empty() {
            write!(f, "\n{:10}  {}", "", notes.join(", "))?;
        }
        Ok(())
    }
}
