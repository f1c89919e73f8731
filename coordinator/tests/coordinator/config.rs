//! `unanimo config`, settings from the environment, and limits that change while a node runs.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;

use tempfile::TempDir;
use unanimo_harness::{Authority, eventually};
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::{ErrorReason, reason_of, v1};

use crate::binary::unanimo;
use crate::cluster::{free_port, until_known};
use crate::process::{ENFORCE_PERMISSIONS, Node, get};

#[test]
fn config_check_finds_startup_errors_without_side_effects() {
    let folder = TempDir::new().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let made = unanimo(&[
        "cert",
        "init",
        "--cluster",
        "demo",
        "--nodes",
        "1",
        "--folder",
        &path("certificates"),
    ]);
    assert!(made.status.success(), "{made:?}");
    fs::write(path("occupied"), "").unwrap();
    let file = path("node.toml");
    let check = |certificates: &str, data: &str, metrics: &str| {
        let text = format!(
            "cluster = \"demo\"\nnode = 1\nlisten = \"127.0.0.1:7101\"\nmetrics_address = \"127.0.0.1:{metrics}\"\n\
             certificates = \"{}\"\ndata = \"{}\"\n[[peers]]\nnode = 1\naddress = \"127.0.0.1:7101\"\n",
            path(certificates),
            path(data)
        );
        fs::write(&file, text).unwrap();
        let checked = unanimo(&["config", "check", &file]);
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (checked.status.code(), text(checked.stdout), text(checked.stderr))
    };
    let (code, _, problems) = check("missing", "occupied/data", "7101");
    assert_eq!(code, Some(1), "{problems}");
    for problem in [
        "line 4, key metrics_address: port 7101 is already used by `listen`",
        "line 5, key certificates: cannot read",
        "line 6, key data: ",
    ] {
        assert!(problems.contains(problem), "{problem}: {problems}");
    }
    let (code, _, problems) = check("certificates/operator", "data", "9101");
    assert_eq!(code, Some(1), "{problems}");
    assert!(
        problems.contains("the node is spiffe://demo/node/1"),
        "{problems}"
    );
    let authority = Authority::new("authority");
    let of_client = authority.folder_of_client("spiffe://demo/node/1");
    let (code, _, problems) = check(of_client.to_str().unwrap(), "data", "9101");
    assert_eq!(code, Some(1), "{problems}");
    assert!(problems.contains("lacks server authentication"), "{problems}");
    let (code, report, problems) = check("certificates/node-1", "data", "9101");
    assert_eq!(code, Some(0), "{problems}");
    assert!(report.contains("valid for node 1 of cluster demo"), "{report}");
    assert!(!folder.path().join("data").exists());
}

#[test]
fn config_check_finds_a_port_clash_behind_a_host_name() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("node.toml").display().to_string();
    let text = format!(
        "cluster = \"demo\"\nnode = 1\nlisten = \"localhost:7101\"\nmetrics_address = \"127.0.0.1:7101\"\n\
         data = \"{}\"\n[[peers]]\nnode = 1\naddress = \"localhost:7101\"\n",
        folder.path().join("data").display()
    );
    fs::write(&file, text).unwrap();
    let problems = String::from_utf8(unanimo(&["config", "check", &file]).stderr).unwrap();
    assert!(
        problems.contains("port 7101 is already used by `listen`"),
        "{problems}"
    );
}

#[test]
fn config_show_has_the_defaults_and_the_environment_without_a_file() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_unanimo"));
    let shown = command.args(["config", "show"]).env("UNANIMO_NODE", "7").output();
    let shown = String::from_utf8(shown.unwrap().stdout).unwrap();
    let row = |key: &str| {
        let row = shown.lines().find(|line| line.starts_with(&format!("{key} ")));
        row.unwrap().split_whitespace().collect::<Vec<_>>()
    };
    assert_eq!(row("node"), ["node", "7", "UNANIMO_NODE"]);
    assert_eq!(row("listen"), ["listen", "none", "default"]);
    assert_eq!(
        row("raft.heartbeat_ms"),
        ["raft.heartbeat_ms", "100", "ms", "default"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_reloads_valid_limits_and_rejects_invalid_ones() {
    let metrics = format!("127.0.0.1:{}", free_port());
    let node = Node::start_with(&format!("export UNANIMO_METRICS_ADDRESS={metrics}"), "", "");
    node.until_it_leads().await;
    // Only the environment sets the metrics address; the file does not.
    assert_eq!(get(&metrics, "/livez").unwrap().0, "HTTP/1.1 200 OK");
    let file = node.folder.path().join("node.toml");
    let original = fs::read_to_string(&file).unwrap();
    let until_logged = async |text: &str| node.process.until_logged(text).await;
    fs::write(&file, format!("{original}[limits]\nbegins_per_second = 0\n")).unwrap();
    until_logged("configuration not reloaded; the earlier limits stay in force").await;
    // The file is saved as Latin-1, which is not valid UTF-8.
    fs::write(&file, b"# \xe9").unwrap();
    until_logged("cannot read the configuration file").await;
    let channel = format!("http://{}", node.address);
    let mut client = CoordinatorClient::connect(channel).await.unwrap();
    let mut begin = async || {
        let cluster = "demo".to_owned();
        client
            .begin(v1::BeginRequest {
                spare_ids: 0,
                cluster,
            })
            .await
    };
    until_known(async || begin().await).await.unwrap();
    let changed = "[limits]\nbegins_per_second = 1\n[retention]\nfuture_tolerance_ms = 5000\n";
    fs::write(&file, format!("{original}{changed}")).unwrap();
    until_logged("limits.begins_per_second = 1").await;
    until_logged("retention.future_tolerance_ms = 5000").await;
    let refused = eventually("a refusal", async || {
        until_known(async || begin().await).await.err()
    });
    let refused = refused.await;
    assert_eq!(reason_of(&refused), Some(ErrorReason::Overloaded), "{refused}");
}

#[test]
fn config_check_finds_a_dangling_link_and_an_unwritable_lock_file() {
    let folder = TempDir::new().unwrap();
    let path = |name: &str| folder.path().join(name);
    let text = format!(
        "cluster = \"demo\"\nnode = 1\nlisten = \"127.0.0.1:7101\"\ndata = \"{}\"\n[[peers]]\nnode = 1\naddress = \"127.0.0.1:7101\"\n",
        path("data").display()
    );
    fs::write(path("node.toml"), text).unwrap();
    let problems = || {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{ENFORCE_PERMISSIONS}\nexec \"$@\""), "sh"]);
        command.args([env!("CARGO_BIN_EXE_unanimo"), "config", "check"]);
        String::from_utf8(command.arg(path("node.toml")).output().unwrap().stderr).unwrap()
    };
    symlink(path("disk"), path("data")).unwrap();
    assert!(problems().contains("target is missing"), "{}", problems());
    fs::create_dir(path("disk")).unwrap();
    fs::write(path("disk/table.lock"), "").unwrap();
    fs::set_permissions(path("disk/table.lock"), fs::Permissions::from_mode(0o444)).unwrap();
    assert!(
        problems().contains("table.lock: Permission denied"),
        "{}",
        problems()
    );
}

#[test]
fn a_path_that_only_a_shell_understands_is_refused_before_anything_is_written() {
    let (folder, work) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let file = folder.path().join("node.toml").display().to_string();
    let address = format!("127.0.0.1:{}", free_port());
    let refuses = |arguments: &[&str], data: &str, place: &str| {
        let mut command = Command::new("timeout");
        command
            .args(["60", env!("CARGO_BIN_EXE_unanimo")])
            .args(arguments);
        let output = command
            .env("UNANIMO_DATA", data)
            .current_dir(work.path())
            .output()
            .unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success(), "{arguments:?}");
        assert!(error.contains(&format!("{place}: only a shell ")), "{error}");
        assert_eq!(fs::read_dir(work.path()).unwrap().count(), 0, "{arguments:?}");
    };
    for (keys, data, place) in [
        ("data = '~/unanimo'", "", "key data"),
        ("data = '$HOME/unanimo'", "", "key data"),
        ("", "data-${NODE}", "UNANIMO_DATA"),
        ("", "\"/unanimo\"", "UNANIMO_DATA"),
        ("", "'/unanimo'", "UNANIMO_DATA"),
        ("data = 'data/\"node\"'", "", "key data"),
        ("data = 'data'\ncertificates = '~/node-1'", "", "key certificates"),
    ] {
        let text = format!(
            "cluster = 'demo'\nnode = 1\nlisten = '{address}'\n{keys}\n[[peers]]\nnode = 1\naddress = '{address}'\n"
        );
        fs::write(&file, text).unwrap();
        refuses(&["config", "check", &file], data, place);
        refuses(&["serve", "--config", &file], data, place);
    }
    refuses(
        &["cert", "init", "--cluster", "demo", "--folder=~/certificates"],
        "",
        "<FOLDER>'",
    );
    refuses(&["backup", "~/backups", "--node", &address], "", "FILE>'");
    refuses(&["backup", "\"backups\"", "--node", &address], "", "FILE>'");
    refuses(
        &["dev", "--listen", &address, "--data", "'data'"],
        "",
        "data folder",
    );
}

#[test]
fn an_error_shows_no_secret_and_names_a_variable_in_quotes() {
    let folder = TempDir::new().unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let url = format!("http://ann:hidden@{address}");
    let mut text = ["cluster", "node", "listen", "tls"]
        .map(|key| format!("{key} = '{url}'\n"))
        .concat();
    text.push_str("certificates = '-----BEGIN PRIVATE KEY----- hidden'");
    fs::write(folder.path().join("node.toml"), text).unwrap();
    let dev = format!("dev --listen {address}");
    let mut wrong = Vec::new();
    for (arguments, variable, remedy) in [
        ("config check node.toml", None, "expected a whole number"),
        ("config show", Some(("UNANIMO_NODE", &*url)), "UNANIMO_NODE"),
        ("config show", Some(("UNANIMO_PEERS", &url)), "UNANIMO_PEERS"),
        (
            "config show",
            Some(("UNANIMO_NODE", "'1'")),
            "UNANIMO_NODE: remove the quotes",
        ),
        (
            "config show",
            Some(("UNANIMO_CERTIFICATES", "\"/a\"")),
            "remove the quotes",
        ),
        (
            &dev,
            Some(("XDG_DATA_HOME", "\"/a\"")),
            "XDG_DATA_HOME: remove the quotes",
        ),
        (&format!("{dev} {url}"), None, "unexpected argument"),
        (
            &format!("{dev} --database hidden@localhost/shop?a=b"),
            None,
            "NAME=URL",
        ),
        (&format!("status {url}"), None, "host:port"),
        (&format!("why {url}"), None, "invalid value"),
        (&url, None, "unrecognized subcommand"),
    ] {
        let mut command = Command::new("timeout");
        command
            .args(["60", env!("CARGO_BIN_EXE_unanimo")])
            .args(arguments.split(' '));
        command
            .current_dir(&folder)
            .env("HOME", folder.path())
            .env_remove("XDG_DATA_HOME");
        let error = String::from_utf8(command.envs(variable).output().unwrap().stderr).unwrap();
        if error.contains("hidden") || !error.contains(remedy) {
            wrong.push((arguments.to_owned(), error));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
