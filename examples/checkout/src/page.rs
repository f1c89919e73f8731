//! The HTML pages of the shop. Each is self-contained, and customers' input is escaped.

/// The Content-Security-Policy: a page loads no external files and runs only inline scripts.
pub const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                          connect-src 'self'; base-uri 'none'; form-action 'none'";

const STYLE: &str = include_str!("page.css");

/// A script that updates the page while the order makes progress.
const LIVE_SCRIPT: &str = include_str!("live.html");

/// Reloads the page every second in browsers without JavaScript.
const REFRESH: &str = "<noscript><meta http-equiv=\"refresh\" content=\"1\"></noscript>";

/// Whether the page has to be updated.
enum Content {
    Live,
    Final,
}

/// An order, with the time of each step that is done.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The customer's name.
    pub customer: String,
    /// The ordered item.
    pub item: String,
    /// The number of items.
    pub quantity: i32,
    /// The order's price, in cents.
    pub cents: i64,
    /// When the order was recorded.
    pub placed: String,
    /// When the payment provider charged the customer.
    pub paid: Option<String>,
    /// When the mail service accepted the mail.
    pub mailed: Option<String>,
}

/// The form for an order, with the items and their prices in cents.
pub fn front(prices: &[(&str, i64)]) -> String {
    let option =
        |(item, cents): &(&str, i64)| format!("<option value=\"{item}\">{item}, {}</option>", money(*cents));
    let options: String = prices.iter().map(option).collect();
    let form = include_str!("front.html").replace("{options}", &options);
    page("Order", Content::Final, &form)
}

/// The progress of an order.
pub fn order(id: &str, progress: &Progress) -> String {
    let steps = [
        (
            "Ordered",
            Some(&progress.placed),
            "The order, the payment and the goods were committed by one transaction.",
        ),
        (
            "Paid",
            progress.paid.as_ref(),
            "The payment provider was called after the decision, with the transaction's id as its key.",
        ),
        (
            "Mail sent",
            progress.mailed.as_ref(),
            "The mail service was called when the payment had been received, with the same key.",
        ),
    ];
    let step = |(name, time, what): (&str, Option<&String>, &str)| match time {
        Some(time) => format!("<li class=\"done\"><h2>{name} <time>{time} UTC</time></h2><p>{what}</p></li>"),
        // The step may have happened, and its message may still be on its way.
        None => format!("<li><h2>{name}: not confirmed yet</h2></li>"),
    };
    let steps: String = steps.map(step).concat();
    let (customer, item) = (escape(&progress.customer), escape(&progress.item));
    let (quantity, price) = (progress.quantity, money(progress.cents));
    let id = escape(id);
    let body = format!(
        "<h1>{quantity} × {item}</h1><p>{price} for {customer}</p>\
         <ol role=\"list\" aria-live=\"polite\">{steps}</ol>\
         <p class=\"note\">Transaction <code>{id}</code></p><p><a href=\"/\">Another order</a></p>"
    );
    let content = match progress.mailed {
        Some(_) => Content::Final,
        None => Content::Live,
    };
    page("Your order", content, &body)
}

/// Shown for an order that is not in the database.
pub fn no_order(id: &str) -> String {
    let id = escape(id);
    let body = format!(
        "<h1>No such order</h1><p>If you have just placed it, it appears in a moment.</p>\
         <p class=\"note\">Transaction <code>{id}</code></p><p><a href=\"/\">To the shop</a></p>"
    );
    page("No such order", Content::Live, &body)
}

/// Shown while the order cannot be read.
pub fn busy() -> String {
    let body =
        "<h1>One moment</h1><p>The shop is busy. Your order appears here as soon as it can be shown.</p>";
    page("Your order", Content::Live, body)
}

fn page(title: &str, content: Content, body: &str) -> String {
    let (refresh, attribute, script) = match content {
        Content::Live => (REFRESH, " data-live", LIVE_SCRIPT),
        Content::Final => ("", "", ""),
    };
    format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\"><title>{title}</title>\
         <meta name=\"viewport\" content=\"width=device-width\">{refresh}<style>{STYLE}</style></head>\
         <body><main{attribute}>{body}</main>{script}</body></html>"
    )
}

fn money(cents: i64) -> String {
    format!("{}.{:02}", cents / 100, cents % 100)
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace('\'', "&#39;")
}
