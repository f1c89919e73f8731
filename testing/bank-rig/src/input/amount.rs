//! Reads an amount of money in the notations of people and spreadsheets.

use reference_bank::Cents;
use thiserror::Error;

/// The text is not an amount to transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AmountError {
    /// The number has a minus sign, even if it is zero.
    #[error("is negative; an amount is positive, and the direction is given by from and to")]
    Negative,
    /// Zero.
    #[error("is zero; the smallest amount is 0.01")]
    Zero,
    /// Above [`Cents::MAX`].
    #[error("is too large; the largest amount is {}", Cents::MAX)]
    TooLarge,
    /// Fractions of a cent.
    #[error("has more than two decimal places; there is nothing smaller than a cent")]
    TooPrecise,
    /// The separator before three digits may be a thousands separator or a decimal point.
    #[error(
        "has a separator that may mark thousands or decimals; write two decimal places, like 1234.00 or 1.23"
    )]
    Ambiguous,
    /// Exponent notation with fewer digits than the cents need, or with an exponent below -2.
    #[error("may be rounded; format the column as a number with two decimal places")]
    Rounded,
    /// The text is not a number in a known notation.
    #[error("is not an amount; write it like 12, 12.5 or 12.50, without a currency")]
    NotAnAmount,
}

/// Parses a positive amount in the notations that people and spreadsheets commonly use: `1234.5`, `1,234.50`,
/// `1.234,50`, `1 234,50`.
pub(super) fn parse_amount(text: &str) -> Result<Cents, AmountError> {
    let unsigned = text.strip_prefix(['-', '\u{2212}']);
    let (whole, fraction) = match (number(unsigned.unwrap_or(text)), unsigned) {
        (Err(AmountError::NotAnAmount), _) => return Err(AmountError::NotAnAmount),
        (_, Some(_)) => return Err(AmountError::Negative),
        (number, None) => number?,
    };
    let fraction = fraction.trim_end_matches('0');
    if fraction.len() > 2 {
        return Err(AmountError::TooPrecise);
    }
    // All characters are digits, so only an overflow can fail.
    let whole: u64 = whole.parse().map_err(|_| AmountError::TooLarge)?;
    let hundredths: u64 = format!("{fraction:0<2}")
        .parse()
        .map_err(|_| AmountError::TooLarge)?;
    let cents = whole
        .checked_mul(100)
        .and_then(|cents| cents.checked_add(hundredths));
    match cents.and_then(Cents::new).ok_or(AmountError::TooLarge)? {
        Cents::ZERO => Err(AmountError::Zero),
        amount => Ok(amount),
    }
}

/// Digits of the integer part and of the fraction.
type Digits = (String, String);

/// Parses a number without a sign, if it is unambiguous.
fn number(text: &str) -> Result<Digits, AmountError> {
    if let Some((mantissa, exponent)) = text.split_once(['e', 'E']) {
        return scientific(mantissa, exponent);
    }
    match (whole(text), decimal(text)) {
        (Some(_), Some(_)) => Err(AmountError::Ambiguous),
        (Some(whole), None) => Ok((whole, String::new())),
        (None, Some(digits)) => Ok(digits),
        (None, None) => Err(AmountError::NotAnAmount),
    }
}

/// Parses a number with a decimal point or comma. A thousands separator, if present, must be a different
/// character.
fn decimal(text: &str) -> Option<Digits> {
    let at = text.rfind(['.', ','])?;
    let (before, fraction) = (&text[..at], &text[at + 1..]);
    let is_grouped_by_it = before.contains(&text[at..=at]);
    (is_digits(fraction) && !is_grouped_by_it).then_some((whole(before)?, fraction.to_owned()))
}

/// Parses an integer with optional thousands separators. Indian grouping has groups of two digits before the
/// last three.
fn whole(text: &str) -> Option<String> {
    const MARKS: [char; 8] = ['.', ',', ' ', '\u{a0}', '\u{2009}', '\u{202f}', '\'', '\u{2019}'];
    let Some(mark) = text.chars().find(|character| MARKS.contains(character)) else {
        return is_digits(text).then(|| text.to_owned());
    };
    let groups: Vec<&str> = text.split(mark).collect();
    let [first, middle @ .., last] = groups.as_slice() else {
        return None;
    };
    let are_groups = !first.starts_with('0')
        && last.len() == 3
        && [2, 3]
            .iter()
            .any(|digits| first.len() <= *digits && middle.iter().all(|group| group.len() == *digits))
        && groups.iter().all(|group| is_digits(group));
    are_groups.then(|| groups.concat())
}

/// Parses exponent notation such as `1.2345E+02`, which spreadsheets show in narrow columns. Refuses a number
/// with fewer digits than the cents need, because it may be rounded.
fn scientific(mantissa: &str, exponent: &str) -> Result<Digits, AmountError> {
    let (first, others) = mantissa.split_once(['.', ',']).unwrap_or((mantissa, ""));
    if first.len() != 1 || !is_digits(first) || !(others.is_empty() || is_digits(others)) {
        return Err(AmountError::NotAnAmount);
    }
    let exponent: i32 = exponent.parse().map_err(|_| AmountError::NotAnAmount)?;
    match usize::try_from(exponent) {
        Ok(places) if places + 2 <= others.len() => {
            let (whole, fraction) = others.split_at(places);
            Ok((format!("{first}{whole}"), fraction.to_owned()))
        }
        Err(_) if exponent == -1 && !others.is_empty() => Ok(("0".to_owned(), format!("{first}{others}"))),
        Err(_) if exponent == -2 => Ok(("0".to_owned(), format!("0{first}{others}"))),
        _ => Err(AmountError::Rounded),
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_read_and_printed() {
        let cases = [
            ("12.50", 1250, "12.50"),
            ("12.5", 1250, "12.50"),
            ("12", 1200, "12.00"),
            ("0.01", 1, "0.01"),
            ("007.10", 710, "7.10"),
            ("80.0000", 8000, "80.00"),
            ("12,50", 1250, "12.50"),
            ("1,234.50", 123_450, "1234.50"),
            ("1.234,5", 123_450, "1234.50"),
            ("1 234,50", 123_450, "1234.50"),
            ("1\u{202f}234\u{202f}567", 123_456_700, "1234567.00"),
            ("1'234.50", 123_450, "1234.50"),
            ("1.234.567", 123_456_700, "1234567.00"),
            ("12,34,567.89", 123_456_789, "1234567.89"),
            ("1.2345E+02", 12_345, "123.45"),
            ("5,00E-02", 5, "0.05"),
            ("92233720368547758.07", i64::MAX as u64, "92233720368547758.07"),
            (
                "92,233,720,368,547,758.07",
                i64::MAX as u64,
                "92233720368547758.07",
            ),
        ];
        for (text, cents, printed) in cases {
            let amount = parse_amount(text).unwrap();
            assert_eq!((amount.get(), amount.to_string().as_str()), (cents, printed));
        }
    }

    #[test]
    fn malformed_amounts_are_refused_with_the_reason() {
        let cases = [
            (AmountError::Negative, vec!["-5", "-0.01", "-0", "-1.234"]),
            (AmountError::Zero, vec!["0", "0.0", "0.00", "0.000", "000"]),
            (
                AmountError::TooLarge,
                vec![
                    "92233720368547758.08",
                    "184467440737095516.16",
                    "184467440737095517",
                    "99999999999999999999999999999",
                ],
            ),
            (
                AmountError::TooPrecise,
                vec!["1234.567", "0.001", "1,234.567", "1.2345"],
            ),
            (
                AmountError::Ambiguous,
                vec!["1.234", "1,234", "123.456", "12.500"],
            ),
            (AmountError::Rounded, vec!["1e3", "1.23457E+11", "5E+00", "1E-9"]),
            (
                AmountError::NotAnAmount,
                vec![
                    "",
                    "-",
                    "+5",
                    ".",
                    ".5",
                    "5.",
                    "ten",
                    "12.5€",
                    "0x10",
                    "--5",
                    "NaN",
                    "inf",
                    "١٢",
                    "1.2.3",
                    "1,234,56",
                    "123,45,678",
                    "12 34",
                    "1.234,567.89",
                    "1e",
                    "1e3e3",
                ],
            ),
        ];
        for (expected, texts) in cases {
            for text in texts {
                assert_eq!(parse_amount(text), Err(expected), "{text:?}");
            }
        }
    }
}
