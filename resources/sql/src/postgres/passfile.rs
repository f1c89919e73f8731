//! libpq's password file, `~/.pgpass`: lines of the form `host:port:database:user:password`, in which `*`
//! matches anything.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tokio_postgres::Config;
use tokio_postgres::config::Host;

use super::connection_string::SOCKET_FOLDERS;

/// Gives a configuration for one host the password that the file has for it, unless it has one. Reads the
/// file each time, so that a changed password needs no restart.
pub(super) async fn add_password(file: &Path, config: &mut Config) {
    if config.get_password().is_some() {
        return;
    }
    let (Ok(metadata), Ok(content)) = (tokio::fs::metadata(file).await, tokio::fs::read(file).await) else {
        return;
    };
    if metadata.permissions().mode() & 0o077 != 0 {
        let file = file.display();
        tracing::warn!(%file, "password file ignored, because other users have access to it: run `chmod 600` on it");
    } else if let Some(password) = find(&String::from_utf8_lossy(&content), config) {
        config.password(password);
    }
}

/// The password in the first line that matches.
fn find(content: &str, config: &Config) -> Option<String> {
    let host = match config.get_hosts().first()? {
        Host::Tcp(name) => name.as_str(),
        Host::Unix(folder) if SOCKET_FOLDERS.map(Path::new).contains(&folder.as_path()) => "localhost",
        Host::Unix(folder) => folder.to_str()?,
    };
    let (port, user) = (config.get_ports().first()?.to_string(), config.get_user()?);
    let wanted = [host, &port, config.get_dbname().unwrap_or(user), user];
    let lines = content.lines().filter(|line| !line.starts_with('#'));
    lines.map(split_fields).find_map(|fields| {
        let matches = fields
            .iter()
            .zip(wanted)
            .all(|(field, wanted)| field == "*" || field == wanted);
        fields.into_iter().nth(4).filter(|_| matches)
    })
}

/// Splits a line at its colons. A backslash escapes the next character.
fn split_fields(line: &str) -> Vec<String> {
    let (mut fields, mut field, mut characters) = (Vec::new(), String::new(), line.chars());
    while let Some(character) = characters.next() {
        match character {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.push(characters.next().unwrap_or('\\')),
            other => field.push(other),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_line_has_the_password() {
        let content = "#db:5432:shop:a:comment\ndb:5432:shop:a\ndb:5432:shop:a:one\r\ndb:*:a:a:t\\:w\\\\o\nlocalhost:*:*:*:three\n\\:\\:1:*:*:*:four";
        for (settings, password) in [
            ("host=db port=5432 dbname=shop user=a", Some("one")),
            ("host=db port=1 user=a", Some("t:w\\o")),
            ("host=/tmp port=1 user=b", Some("three")),
            ("host=::1 port=1 user=b", Some("four")),
            ("host=db port=5433 dbname=shop user=a", None),
            ("host=db2 port=5432 dbname=shop user=a", None),
        ] {
            assert_eq!(
                find(content, &settings.parse().unwrap()).as_deref(),
                password,
                "{settings}"
            );
        }
    }
}
