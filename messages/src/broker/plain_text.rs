//! The rule for connections without TLS: they stay on this machine, unless the option `allow_plain_text` says
//! otherwise.

use std::net::IpAddr;

use super::Failure;

/// Whether a host is this machine. Other machines cannot read the traffic of its loopback interface.
pub fn is_local(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost")
        || host
            .parse()
            .is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

/// The refusal of plain text to another machine, with both remedies. `with_tls` says how to encrypt, such as
/// "a rediss:// URL".
///
/// It does not name the host, which may be part of a password if the URL is malformed.
pub fn plain_text_refusal(broker: &str, with_tls: &str) -> String {
    format!(
        "plain text beyond loopback is refused. Use {with_tls} for {broker}, or set allow_plain_text (for commands: --allow-plain-text). In \
         plain text others on the network can read the messages and the password, and forge messages"
    )
}

/// Checks the host of a connection without TLS, before anything is sent.
///
/// # Errors
///
/// The host is another machine, and plain text is not allowed.
pub fn check_plain_text(host: &str, is_allowed: bool, broker: &str, with_tls: &str) -> Result<(), Failure> {
    match is_allowed || is_local(host) {
        true => Ok(()),
        false => Err(Failure::Refused(plain_text_refusal(broker, with_tls))),
    }
}
