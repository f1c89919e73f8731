//! The ratio of two figures that were measured alternately, and its distribution.

use std::fmt;

use serde::Serialize;

use crate::figures::median;

/// Distribution of a ratio over all turns.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Ratio {
    /// The median over the turns.
    pub median: f64,
    /// The lower quartile.
    pub lower_quartile: f64,
    /// The upper quartile.
    pub upper_quartile: f64,
    /// The lowest ratio of any turn.
    pub min: f64,
    /// The highest ratio of any turn.
    pub max: f64,
}

impl Ratio {
    /// The distribution of these ratios, one for each turn.
    pub(crate) fn of(ratios: impl Iterator<Item = f64>) -> Self {
        let mut ratios: Vec<f64> = ratios.collect();
        ratios.sort_by(f64::total_cmp);
        // The quartiles are the medians of the two halves. With an odd count, the middle element belongs to
        // neither half, unless it is the only one.
        let half = if ratios.len() == 1 { 1 } else { ratios.len() / 2 };
        let (lower, upper) = (&ratios[..half], &ratios[ratios.len() - half..]);
        Self {
            median: median(ratios.iter().copied()),
            lower_quartile: median(lower.iter().copied()),
            upper_quartile: median(upper.iter().copied()),
            min: ratios.first().copied().unwrap_or(f64::NAN),
            max: ratios.last().copied().unwrap_or(f64::NAN),
        }
    }
}

pub(crate) fn write_ratios<'a>(
    f: &mut fmt::Formatter<'_>,
    ratios: impl IntoIterator<Item = (&'a str, Ratio)>,
) -> fmt::Result {
    write!(
        f,
        "{:<22} {:>7} {:>15} {:>15}",
        "", "median", "middle half", "all"
    )?;
    for (name, ratio) in ratios {
        let Ratio {
            median,
            lower_quartile,
            upper_quartile,
            min,
            max,
        } = ratio;
        let half = format!("{lower_quartile:.3} - {upper_quartile:.3}");
        let all = format!("{min:.3} - {max:.3}");
        write!(f, "\n{name:<22} {median:>7.3} {half:>15} {all:>15}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_turn_is_its_own_quartiles() {
        let ratio = Ratio::of(std::iter::once(1.5));
        assert_eq!((ratio.lower_quartile, ratio.upper_quartile), (1.5, 1.5));
    }

    #[test]
    fn quartiles_are_computed_over_the_turns() {
        let ratio = Ratio::of([1.5, 0.5, 1.0, 0.75, 1.25].into_iter());
        assert_eq!(
            ratio,
            Ratio {
                median: 1.0,
                lower_quartile: 0.625,
                upper_quartile: 1.375,
                min: 0.5,
                max: 1.5
            }
        );
    }
}
