//! The loads with a closed loop, which compare the throughput of several variants turn by turn.

use bank_transfer::BoxError;

use super::row::{Figure, label};
use crate::cluster::testbed::{Testbed, with_testbed};
use crate::figures::Slice;
use crate::{BankKind, ClusterSettings, Figures, Pace, PaymentMode, Ratio, Size, Turns};

/// Clients where payments seldom conflict.
pub(super) const IN_FLIGHT: usize = 64;
/// Clients of ten hot rows.
const HOT_IN_FLIGHT: usize = 32;

/// A payment mode with a number of clients, and its slice of each turn.
struct Variant {
    mode: PaymentMode,
    clients: usize,
    slices: Vec<Slice>,
}

/// Many clients on one row at each bank against one client, and ten rows against calls that cannot deadlock.
pub(super) async fn contention(
    settings: &ClusterSettings,
    modes: &[PaymentMode],
    turns: Turns,
) -> Result<Vec<Figure>, BoxError> {
    with_testbed(settings, Size::USUAL, async |testbed| {
        use PaymentMode::{Interactive, Ordered, Unanimo};
        let mut figures = Vec::new();
        testbed.may_starve = true;
        testbed.payer.accounts.count = 1;
        for &mode in modes {
            let [one, many @ ..] =
                alternate(testbed, [1, 2, 8, 32].map(|clients| (mode, clients)), turns).await?;
            figures.extend(many.map(|many| many.throughput_over(&one, "one row", "one client's")));
        }
        testbed.payer.accounts.count = 10;
        if modes.contains(&Interactive) {
            let variants = [Ordered, Unanimo, Interactive].map(|mode| (mode, HOT_IN_FLIGHT));
            let [ordered, others @ ..] = alternate(testbed, variants, turns).await?;
            figures.extend(
                others.map(|other| other.throughput_over(&ordered, "ten rows", "calls in a fixed order")),
            );
        } else {
            figures.push(ten_rows_over_plain(testbed, turns).await?);
        }
        Ok(figures)
    })
    .await
}

/// One-shot transactions against plain changes: the throughput of many clients, and the latency of one. An
/// escrow is made for hot rows, so it is also measured on ten.
pub(super) async fn one_shot(settings: &ClusterSettings, turns: Turns) -> Result<Vec<Figure>, BoxError> {
    with_testbed(settings, Size::USUAL, async |testbed| {
        let variants = |clients| [PaymentMode::Baseline, PaymentMode::Unanimo].map(|mode| (mode, clients));
        let [plain, one_shot] = alternate(testbed, variants(IN_FLIGHT), turns).await?;
        let throughput = one_shot.throughput_over(&plain, "10,000 rows", "plain changes");
        let [plain, one_shot] = alternate(testbed, variants(1), turns).await?;
        let name = "one-shot, one client: median latency over a plain change's";
        let latency = Figure::new(name, one_shot.ratio_to(&plain, Slice::median_us))
            .with("p50_ms", Figures::of(&one_shot.slices).latency_us.p50 / 1000.0);
        let mut figures = vec![throughput, latency];
        if settings.adapter.kind == Some(BankKind::Escrow) {
            figures.push(ten_rows_over_plain(testbed, turns).await?);
        }
        Ok(figures)
    })
    .await
}

async fn ten_rows_over_plain(testbed: &mut Testbed<'_>, turns: Turns) -> Result<Figure, BoxError> {
    testbed.payer.accounts.count = 10;
    let variants = [PaymentMode::Baseline, PaymentMode::Unanimo].map(|mode| (mode, HOT_IN_FLIGHT));
    let [plain, one_shot] = alternate(testbed, variants, turns).await?;
    Ok(one_shot.throughput_over(&plain, "ten rows", "plain changes"))
}

/// Interactive transactions against plain changes.
pub(super) async fn interactive(settings: &ClusterSettings, turns: Turns) -> Result<Figure, BoxError> {
    with_testbed(settings, Size::USUAL, async |testbed| {
        // Transactions can deadlock on the connections of two banks.
        testbed.may_starve = true;
        let variants = [PaymentMode::Baseline, PaymentMode::Interactive].map(|mode| (mode, 256));
        let [plain, interactive] = alternate(testbed, variants, turns).await?;
        Ok(interactive.throughput_over(&plain, "10,000 rows", "plain changes"))
    })
    .await
}

/// Measures each variant once in every turn.
async fn alternate<const N: usize>(
    testbed: &mut Testbed<'_>,
    variants: [(PaymentMode, usize); N],
    turns: Turns,
) -> Result<[Variant; N], BoxError> {
    testbed.warm_up = testbed.warm_up.min(turns.duration);
    // The first turn would otherwise pay for opening connections and preparing statements.
    for (mode, clients) in variants {
        testbed
            .slice(mode, Pace::InFlight(clients), testbed.warm_up)
            .await?;
    }
    let mut variants = variants.map(|(mode, clients)| Variant {
        mode,
        clients,
        slices: Vec::new(),
    });
    for turn in 0..turns.count {
        for index in 0..N {
            // The order alternates, so that a machine that slows down favours no variant.
            let variant = &mut variants[if turn % 2 == 0 { index } else { N - 1 - index }];
            let slice = testbed.slice(variant.mode, Pace::InFlight(variant.clients), turns.duration);
            variant.slices.push(slice.await?);
        }
    }
    Ok(variants)
}

impl Variant {
    fn ratio_to(&self, reference: &Self, of: impl Fn(&Slice) -> f64) -> Ratio {
        let turns = self.slices.iter().zip(&reference.slices);
        Ratio::of(turns.map(|(own, reference)| of(own) / of(reference)))
    }

    fn throughput_over(&self, reference: &Self, rows: &str, reference_name: &str) -> Figure {
        let (mode, clients) = (label(self.mode), self.clients);
        let name = format!("{mode}, {rows}, {clients} clients: throughput over {reference_name}");
        let figures = Figures::of(&self.slices);
        let cpu_us = |process| (figures.cpu_seconds_per_1000(process) * 1000.0).round();
        let databases = figures
            .processes
            .keys()
            .filter(|process| process.ends_with("-server"));
        let databases = databases.fold(0.0, |sum, process| sum + cpu_us(process));
        Figure::new(name, self.ratio_to(reference, |slice| slice.per_second))
            .with("per_second", figures.per_second)
            .with("reference_per_second", Figures::of(&reference.slices).per_second)
            .with("commits", figures.committed as f64)
            .with("aborts", figures.refused as f64)
            .with("p50_ms", figures.latency_us.p50 / 1000.0)
            .with("p99_ms", figures.latency_us.p99 / 1000.0)
            .with("cpu_us_coordinators", cpu_us("coordinator"))
            .with("cpu_us_banks", cpu_us("bank") - databases)
            .with("cpu_us_databases", databases)
    }
}
