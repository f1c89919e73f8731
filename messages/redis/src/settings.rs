//! Refuses a server whose settings can lose a message that it has confirmed.

use redis::{Cmd, Value};
use unanimo_messages::broker::{Failure, refuse_settings};

use crate::entry::{array, text};
use crate::session::{Connection, NO_SENTINEL};

/// What a setting has to be.
struct Rule {
    name: &'static str,
    is_safe: fn(&str) -> bool,
    /// The value that the remedy names.
    safe: &'static str,
    loss: &'static str,
    /// The field of `INFO` that shows the setting, too. Hosted servers often have no `CONFIG`.
    field: Option<&'static str>,
}

const RULES: [Rule; 3] = [
    Rule {
        name: "appendonly",
        is_safe: |value| matches!(value, "yes" | "1"),
        safe: "yes",
        loss: "a crash loses all messages since the last snapshot",
        field: Some("aof_enabled"),
    },
    // With `everysec` the server postpones even the write while an fsync is running, so the death of its
    // process is enough.
    Rule {
        name: "appendfsync",
        is_safe: |value| value == "always",
        safe: "always",
        loss: "a crash loses the latest messages",
        field: None,
    },
    Rule {
        name: "maxmemory-policy",
        is_safe: |value| !value.starts_with("allkeys"),
        safe: "noeviction",
        loss: "a full server evicts whole streams",
        field: Some("maxmemory_policy"),
    },
];

/// Names all unsafe settings at once, so that the operator corrects them in one step.
pub(crate) async fn check(connection: &Connection) -> Result<(), Failure> {
    let mut values = Vec::new();
    for rule in &RULES {
        values.push(setting(connection, rule.name).await?);
    }
    // Read last, so that it shows the rewrite that a corrected `appendonly` has begun.
    let info = info(connection).await?;
    // A Sentinel has none of these settings, so their remedies would mislead.
    if field(&info, "redis_mode") == Some("sentinel") {
        let server = &connection.server;
        return Err(Failure::Unavailable(format!(
            "redis_mode is sentinel at {server}. {NO_SENTINEL}"
        )));
    }
    let mut problems = Vec::new();
    for (rule, value) in RULES.iter().zip(values) {
        let Rule { name, safe, loss, .. } = rule;
        let server = &connection.server;
        let value = value.or_else(|| field(&info, rule.field?).map(str::to_owned));
        let problem = match value {
            Some(value) if (rule.is_safe)(&value) => continue,
            Some(value) => format!(
                "it is {value} in Redis at {server}, so {loss}. Run `CONFIG SET {name} {safe}`, and put `{name} {safe}` into the \
                 server's configuration file"
            ),
            None => format!(
                "Redis at {server} does not show it, and unless it is {safe}, {loss}. Permit CONFIG GET, with `ACL SETUSER USER \
                 +config|get`"
            ),
        };
        problems.push((*name, problem));
    }
    refuse_settings(problems)?;
    check_first_rewrite(connection, &info)
}

/// After `CONFIG SET appendonly yes` the setting shows at once, but a restart finds the log only once its
/// first rewrite has ended.
fn check_first_rewrite(connection: &Connection, info: &str) -> Result<(), Failure> {
    let is_rewriting = ["aof_rewrite_in_progress", "aof_rewrite_scheduled"]
        .map(|name| field(info, name))
        .contains(&Some("1"));
    match is_rewriting && field(info, "aof_base_size") == Some("0") {
        true => Err(Failure::Unavailable(format!(
            "Redis at {} is still writing its first append-only file; messages wait until it has finished",
            connection.server
        ))),
        false => Ok(()),
    }
}

/// A setting of the server. None if the server hides it.
pub(crate) async fn setting(connection: &Connection, name: &str) -> Result<Option<String>, Failure> {
    let reply = ask(connection, redis::cmd("CONFIG").arg("GET").arg(name)).await?;
    Ok(array(reply).into_iter().nth(1).and_then(text))
}

/// The reply to `INFO`. Empty if the server hides it.
async fn info(connection: &Connection) -> Result<String, Failure> {
    Ok(text(ask(connection, &redis::cmd("INFO")).await?).unwrap_or_default())
}

fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Runs a command. Returns nil if the server does not know it, or the user may not run it.
async fn ask(connection: &Connection, command: &Cmd) -> Result<Value, Failure> {
    match connection.run(command).await {
        Ok(reply) => Ok(reply),
        Err(error) if matches!(error.code(), Some("ERR" | "NOPERM")) => Ok(Value::Nil),
        Err(error) => Err(Failure::Unavailable(format!(
            "cannot read the settings of Redis: {error}"
        ))),
    }
}
