//! Reads each customer's orders, reservations, charges and mails from the databases, and compares them with
//! the answers that the customer received.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use unanimo::messages::{BoxError, Connection as _, Database, MariaDbConnector, PostgresConnector, Row};

use crate::demo::customers::{Answer, Answers};
use crate::demo::deployment::Deployment;

/// Counts transactions that wait for their decision.
const PREPARED: &str = "select count(*) from pg_prepared_xacts";

/// Counts payments that the provider has not charged yet.
const UNCHARGED: &str = "select count(*) from payments where charged is null";

/// Counts orders whose mail was not sent yet.
const WITHOUT_MAIL: &str = "select count(*) from orders where mailed is null";

/// Counts goods that are neither free nor sold.
const RESERVED: &str = "select cast((select sum(total - free) from stock) \
     - (select coalesce(sum(quantity), 0) from deliveries) as signed)";

/// The number of each effect for one customer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Orders in the order service.
    pub orders: i64,
    /// Reservations that the stock service has confirmed.
    pub reservations: i64,
    /// Charges at the payment provider.
    pub charges: i64,
    /// Mails at the mail service.
    pub mails: i64,
}

/// The effects by customer.
pub type Books = BTreeMap<String, Effects>;

impl Effects {
    /// The same number of each effect.
    pub fn each(times: i64) -> Self {
        Self {
            orders: times,
            reservations: times,
            charges: times,
            mails: times,
        }
    }
}

impl fmt::Display for Effects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            orders,
            reservations,
            charges,
            mails,
        } = self;
        write!(
            f,
            "orders: {orders}, reservations: {reservations}, charges: {charges}, mails: {mails}"
        )
    }
}

/// Waits until all messages and transactions are finished, which may be after the customers got their
/// answers, then reads the databases.
pub(super) async fn read_books(deployment: &mut Deployment) -> Result<Books, BoxError> {
    let postgres = async |name| PostgresConnector::new(&format!("{}{name}", deployment.postgres), None).await;
    let (orders, payments) = (postgres("orders").await?, postgres("payments").await?);
    let (charges, mails) = (postgres("charges").await?, postgres("mails").await?);
    let stock = MariaDbConnector::new(&deployment.mariadb, None, None)?;
    let count_unfinished = async || -> Result<[i64; 4], BoxError> {
        // The sequence of the queries matters: an order that commits between two of them is counted by the
        // later one.
        Ok([
            query_integer(&orders, PREPARED).await?,
            query_integer(&payments, UNCHARGED).await?,
            query_integer(&orders, WITHOUT_MAIL).await?,
            query_integer(&stock, RESERVED).await?,
        ])
    };
    let has_ended = async || match count_unfinished().await {
        Ok([0, 0, 0, 0]) => Ok(()),
        Ok([transactions, payments, mails, goods]) => Err(format!(
            "{transactions} transactions, {payments} payments, {mails} mails and {goods} goods are still pending"
        )),
        Err(error) => Err(error.to_string()),
    };
    // The patience also outlasts the half minute after which a message that has failed five times is retried.
    deployment.cluster.wait_until(has_ended).await?;

    let mut books = Books::new();
    let mut enter = |counts: Vec<(String, i64)>, effect: fn(&mut Effects) -> &mut i64| {
        for (customer, count) in counts {
            *effect(books.entry(customer).or_default()) = count;
        }
    };
    let count_orders = "select customer, count(*) from orders group by customer";
    enter(count(&orders, count_orders).await?, |effects| &mut effects.orders);
    let count_deliveries = "select customer, count(*) from deliveries group by customer";
    enter(count(&stock, count_deliveries).await?, |effects| {
        &mut effects.reservations
    });
    let count_charges = "select customer, count(*) from charges group by customer";
    enter(count(&charges, count_charges).await?, |effects| {
        &mut effects.charges
    });
    let count_mails = "select customer, count(*) from mails group by customer";
    enter(count(&mails, count_mails).await?, |effects| &mut effects.mails);
    Ok(books)
}

async fn query_integer(database: &impl Database, query: &'static str) -> Result<i64, BoxError> {
    let rows = database.connect().await?.query(query, &[]).await?;
    Ok(rows.first().ok_or("the query returned no rows")?.integer(0))
}

async fn count(database: &impl Database, query: &'static str) -> Result<Vec<(String, i64)>, BoxError> {
    let rows = database.connect().await?.query(query, &[]).await?;
    let row = |row: &Row| (row.text(0).unwrap_or_default(), row.integer(1));
    Ok(rows.iter().map(row).collect())
}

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
