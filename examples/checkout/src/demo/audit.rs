//! Compares the answers that customers received with the effects of their orders.

use serde::Serialize;

use crate::demo::books::{Books, Effects};
use crate::demo::customers::{Answer, Answers};

/// The result of an audit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Findings {
    /// Customers who were charged more than once.
    pub charged_twice: usize,
    /// Customers who got more than one mail.
    pub mailed_twice: usize,
    /// All violations, one line for each customer.
    pub violations: Vec<String>,
}

/// Expects one order, one reservation, one charge and one mail for each customer whose order was placed,
/// nothing for the others, and the same answer to both of a customer's clicks on "Order".
pub fn audit(answers: &Answers, books: &Books) -> Findings {
    let mut findings = Findings::default();
    for (customer, [one, other]) in answers {
        let effects = books.get(customer).copied().unwrap_or_default();
        findings.charged_twice += usize::from(effects.charges > 1);
        findings.mailed_twice += usize::from(effects.mails > 1);
        let is_right = match one {
            Answer::Placed(_) => effects == Effects::each(1),
            Answer::Refused(_) => effects == Effects::default(),
            Answer::Missing(_) => false,
        };
        if !is_right || one != other {
            let violation = format!("{customer} got {one} and {other}, and has {effects}");
            findings.violations.push(violation);
        }
    }
    let is_placed = |[one, _]: &[Answer; 2]| matches!(one, Answer::Placed(_));
    if !answers.values().any(is_placed) {
        let nothing = "no order was placed, so this run proves nothing";
        findings.violations.push(nothing.to_owned());
    }
    findings
}
