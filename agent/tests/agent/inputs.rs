//! Wrong arguments and variables: the error names the remedy, and shows no part of a password.

use std::process::Command;

use unanimo_harness::PortBlock;

/// Runs an agent that cannot start, and returns all that it prints. `HOST` stands for a port without a
/// server.
fn refusal(arguments: &[&str], variables: &[(&str, &str)]) -> String {
    let ports = PortBlock::claim().unwrap();
    let address = ports.address(0);
    let (host, port) = address.split_once(':').unwrap();
    let fill = |text: &str| text.replace("HOST", &address);
    let output = Command::new(env!("CARGO_BIN_EXE_unanimo-agent"))
        .args(["--participant", "stock"])
        .args(arguments.iter().map(|argument| fill(argument)))
        .env_clear()
        .envs([("PGHOST", host), ("PGPORT", port)])
        .env("UNANIMO_COORDINATORS", &address)
        .envs(variables.iter().map(|(name, value)| (name, fill(value))))
        .output()
        .unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Checks pairs of an output and the text that it needs.
#[track_caller]
fn assert_remedies<'a>(outputs: impl IntoIterator<Item = (String, &'a str)>) {
    let is_wrong = |(text, remedy): &(String, &str)| text.contains("hidden") || !text.contains(remedy);
    let wrong: Vec<_> = outputs.into_iter().filter(is_wrong).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_database_url_is_understood_or_refused_with_its_remedy() {
    let [postgres, mysql] =
        ["postgres", "mysql"].map(|scheme| format!("{scheme}://USER:PASSWORD@HOST:PORT/"));
    let cases = [
        ("mysql+pymysql://ann:hidden@HOST/shop", "connect to MariaDB"),
        ("mysql2://ann:hidden@HOST/shop\n", "connect to MariaDB"),
        (
            "postgresql+psycopg://ann:hidden@HOST/shop",
            "connect to PostgreSQL",
        ),
        ("user=ann password=a;b=hidden", "connect to PostgreSQL"),
        ("ann:hidden@tcp(HOST)/shop?parseTime=true", &mysql),
        ("ann:hidden@unix(/nowhere)/shop", &mysql),
        ("ann:hidden@/shop?parseTime=true", &mysql),
        ("mysql://ann:hidden@tcp(HOST)/shop", &mysql),
        ("jdbc:mysql://HOST/shop?user=ann&password=hidden", &mysql),
        ("jdbc:postgresql://HOST/shop?password=hidden", &postgres),
        ("Host=localhost;Username=ann;Password=hidden", &postgres),
        ("host=localhost;user=ann;password=hidden", &postgres),
        ("server=localhost;uid=ann;pwd=hidden", &mysql),
        ("pgsql:host=localhost;password=hidden", &postgres),
        ("mongodb://ann:hidden@HOST/shop", &postgres),
        ("hidden==", "number 1"),
        ("\"postgres://ann:hidden@HOST/shop\"", "remove the quotes"),
        ("'user=ann password=hidden'", "remove the quotes"),
        ("postgres://ann:hidden@HOST/shop?schema=public", "search_path"),
        (
            "postgres://ann:hidden@HOST/shop?sslmode=disable&connection_limit=5",
            "number 2",
        ),
        (
            "mysql://ann:hidden@HOST/shop?ssl-ca=&connection_limit=5",
            "number 2",
        ),
        // A password whose special characters are not escaped.
        ("postgres://ann:a@hidden@HOST/shop", "%40"),
        ("postgres://ann:a@hidden/b@HOST/shop", "%40"),
        ("postgres://ann:a/b?hidden=c@HOST/shop", "number 1"),
        ("postgres://HOST/shop?password=a&hidden=b", "number 2"),
        ("password=a hidden=b", "number 2"),
        ("mysql://ann:a@hidden/b@HOST/shop", "%2F"),
        ("mysql://ann:a@hidden#b@HOST/shop", "%23"),
        ("mysql://ann:a@hidden/b?c=d@HOST/shop", "%3F"),
        // A password that a wrong separator makes a part of another value.
        ("postgres://HOST/shop?sslmode=require;password=hidden", &postgres),
        ("postgres://HOST/shop&password=hidden", &postgres),
        ("user= password=hidden", &postgres),
        ("host=postgres://ann:hidden@HOST/shop", &postgres),
        ("dbname=postgres://ann:hidden@HOST/shop", &postgres),
        ("mysql://HOST/shop?require_ssl=true;password=hidden", &mysql),
        ("mysql://HOST/shop?require_ssl=hidden", "require_ssl"),
        ("mysql://localhost;password=hidden/shop", &mysql),
    ];
    assert_remedies(cases.map(|(url, remedy)| (refusal(&[], &[("UNANIMO_DATABASE", url)]), remedy)));
}

#[test]
fn a_secret_in_the_wrong_place_is_not_shown() {
    let url = "postgres://ann:hidden@HOST/shop";
    let arguments: [(&[&str], &str); 9] = [
        (&["--help"], "UNANIMO_DATABASE"),
        (&[url], "unexpected argument"),
        (&["--database", "password=a", "hidden"], "unexpected argument"),
        (&[&format!("--database {url}")], "'--database…'"),
        (&["--pasword=hidden"], "'--pasword'"),
        (&["--listen", url], "--listen"),
        (&["--password-file", "hidden"], "cannot read the password"),
        (&["--password-file", "/hidden"], "cannot read the password"),
        (
            &["--database", "mysql://HOST/a", "--password-file", "a/hidden"],
            "cannot read the password",
        ),
    ];
    let variables = [
        ("UNANIMO_CLUSTER", url),
        ("UNANIMO_COORDINATORS", "http://ann:hidden@HOST"),
        ("UNANIMO_ALLOW_PLAIN_TEXT", url),
        ("UNANIMO_CERTIFICATES", "-----BEGIN PRIVATE KEY-----\nhidden"),
    ];
    let database = ("UNANIMO_DATABASE", url);
    let arguments = arguments.map(|(arguments, remedy)| (refusal(arguments, &[database]), remedy));
    let variables = variables.map(|variable| (refusal(&[], &[database, variable]), variable.0));
    assert_remedies(arguments.into_iter().chain(variables));
}

#[test]
fn a_variable_in_quotes_is_refused() {
    let names = [
        "UNANIMO_CLUSTER",
        "UNANIMO_COORDINATORS",
        "UNANIMO_CERTIFICATES",
        "UNANIMO_ALLOW_PLAIN_TEXT",
        "PGUSER",
        "PGPASSFILE",
        "PGSERVICE",
        "TOKIO_WORKER_THREADS",
    ];
    let remedies = names.map(|name| format!("{name}: remove the quotes"));
    let run = |name| refusal(&["--database", "postgres://HOST/shop"], &[(name, "\"1\"")]);
    assert_remedies(
        names
            .map(run)
            .into_iter()
            .zip(remedies.iter().map(String::as_str)),
    );
    // A password may have quotes.
    assert_remedies([(run("PGPASSWORD"), "connect to PostgreSQL")]);
}
