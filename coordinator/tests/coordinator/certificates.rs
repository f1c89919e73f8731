//! `unanimo cert`: OpenSSL accepts its certificates, and the command overwrites files only with `--replace`.
//! Also checks that the table in `docs/operations/security.md` matches the access policy.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

use crate::binary::unanimo;
use tempfile::TempDir;
use unanimo_core::ClusterId;
use unanimo_core::access::{Access, Call, RoleKind};
use unanimo_transport::Credentials;
use unanimo_transport::certificate::{Certificate, RoleTable};

const DAY: Duration = Duration::from_secs(86_400);

struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("certificates")
    }

    fn file(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.file(name)).unwrap()
    }

    fn run(&self, arguments: &str) -> Output {
        cert(arguments, &self.path())
    }

    fn make(&self, arguments: &str) -> String {
        let output = self.run(arguments);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments}: {errors}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// The error of a command that has to fail.
    fn run_err(&self, arguments: &str) -> String {
        let output = self.run(arguments);
        assert!(!output.status.success(), "{arguments}");
        assert_eq!(output.stdout, b"", "{arguments}");
        String::from_utf8(output.stderr).unwrap()
    }

    fn openssl(&self, arguments: &str) -> Output {
        let mut command = Command::new("openssl");
        command.args(arguments.split(' ')).current_dir(self.path());
        command.output().unwrap()
    }

    /// Runs an OpenSSL command that has to succeed.
    fn make_with_openssl(&self, arguments: &str) {
        let output = self.openssl(arguments);
        assert!(output.status.success(), "{output:?}");
    }

    /// Whether OpenSSL accepts a certificate for this purpose.
    fn is_accepted(&self, name: &str, purpose: &str) -> bool {
        let verify = format!("verify -x509_strict -purpose {purpose} -CAfile {name}/ca.crt {name}/tls.crt");
        self.openssl(&verify).status.success()
    }

    fn certificate(&self, name: &str) -> Certificate {
        Certificate::from_pem(self.read(&format!("{name}/tls.crt")).as_bytes()).unwrap()
    }
}

fn cert(arguments: &str, folder: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_unanimo"));
    command.arg("cert").args(arguments.split(' '));
    command.arg("--folder").arg(folder).output().unwrap()
}

fn mode(file: &Path) -> u32 {
    fs::metadata(file).unwrap().permissions().mode() & 0o777
}

#[test]
fn new_names_are_synced() {
    let folder = Folder::new();
    let trace = folder.0.path().join("trace");
    let output = Command::new("strace")
        .args(["-f", "-qq", "-y", "-e", "trace=/^(mkdir|rename),fsync", "-o"])
        .arg(&trace)
        .arg(env!("CARGO_BIN_EXE_unanimo"))
        .args(["cert", "init", "--cluster", "demo", "--nodes", "1"])
        .current_dir(folder.0.path())
        .output()
        .expect("this test needs strace: apt-get install strace");
    assert!(output.status.success(), "{output:?}");
    let trace = fs::read_to_string(trace).unwrap();
    let root = folder.0.path().canonicalize().unwrap();
    for name in [
        "certificates",
        "certificates/.authority/ca.key",
        "certificates/authority",
        "certificates/node-1",
        "certificates/node-1/tls.crt",
    ] {
        let (_, later) = trace.rsplit_once(&format!("\"{name}\"")).expect(name);
        let parent = format!("<{}>", root.join(name).parent().unwrap().display());
        let next_sync = later.lines().find(|line| line.contains("fsync("));
        assert!(
            next_sync.is_some_and(|line| line.contains(&parent)),
            "{name}: {trace}"
        );
    }
}

#[test]
fn openssl_accepts_the_certificates_and_each_is_read_back_as_its_role() {
    let folder = Folder::new();
    let report = folder.make("init --cluster demo");
    assert!(report.contains("the authority of the cluster demo"), "{report}");
    folder.make("participant bank-north --days 30");
    folder.make("client billing --may-use bank-south,bank-north");
    folder.make("operator alice");
    folder.make("node 4");
    let roles = RoleTable::new(ClusterId::new("demo").unwrap());
    for (name, role, serves) in [
        ("node-1", "node/1", true),
        ("node-3", "node/3", true),
        ("node-4", "node/4", true),
        ("bank-north", "participant/bank-north", true),
        ("billing", "client/billing/may-use/bank-north/bank-south", false),
        ("operator", "operator/operator", false),
        ("alice", "operator/alice", false),
    ] {
        let certificate = folder.certificate(name);
        let principal = roles.principal(&certificate).unwrap();
        assert_eq!(principal.to_string(), format!("spiffe://demo/{role}"));
        assert!(folder.is_accepted(name, "sslclient"), "{name}");
        assert_eq!(folder.is_accepted(name, "sslserver"), serves, "{name}");
        let key = folder.openssl(&format!("pkey -in {name}/tls.key -pubout -outform DER"));
        assert_eq!(key.stdout, certificate.public_key(), "{name}");
        assert_eq!(mode(&folder.file(&format!("{name}/tls.key"))), 0o600);
        let serial = folder.openssl(&format!("x509 -in {name}/tls.crt -noout -serial"));
        assert_eq!(
            serial.stdout,
            format!("serial={}\n", certificate.serial()).as_bytes()
        );
        let (now, days) = (SystemTime::now(), if name == "bank-north" { 30 } else { 365 });
        assert!(
            certificate.valid_from() < now - DAY / 25,
            "{name}: not backdated for clock skew"
        );
        let expected = now + DAY * days;
        assert!(
            certificate.expires() <= expected && certificate.expires() > expected - DAY,
            "{name}"
        );
    }
    let host = folder.openssl("x509 -in node-3/tls.crt -noout -checkhost node.demo.unanimo");
    assert!(
        String::from_utf8_lossy(&host.stdout).contains("does match"),
        "{host:?}"
    );
    assert_eq!(mode(&folder.path()), mode(&folder.file("node-1")));
    assert_eq!(mode(&folder.file("authority")), 0o700);
    assert_eq!(mode(&folder.file("authority/ca.key")), 0o600);
    // A renewal keeps the participants that the client may use, unless `--may-use` replaces them.
    for (arguments, may_use) in [
        ("", "bank-north/bank-south"),
        (" --may-use bank-west", "bank-west"),
    ] {
        folder.make(&format!("client billing --replace{arguments}"));
        let uri = format!("spiffe://demo/client/billing/may-use/{may_use}");
        assert_eq!(folder.certificate("billing").uris(), [uri]);
    }
    // Without the earlier certificate, the command cannot know which participants the client may use.
    fs::remove_file(folder.file("billing/tls.crt")).unwrap();
    let refused = folder.run_err("client billing --replace");
    assert!(refused.contains("name them with --may-use"), "{refused}");
    folder.make("client billing --replace --may-use bank-west");
    // The certificates are not valid under another authority of the same name.
    let other = Folder::new();
    other.make("init --cluster demo --nodes 1");
    fs::copy(other.file("authority/ca.crt"), folder.file("node-1/ca.crt")).unwrap();
    assert!(!folder.is_accepted("node-1", "sslclient"));
}

#[test]
fn the_configuration_of_a_node_names_the_cluster_and_its_nodes() {
    let folder = Folder::new();
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/config/node1.toml");
    folder.make(&format!("init --config {sample}"));
    for name in ["node-1", "node-2", "node-3", "operator"] {
        assert_eq!(folder.certificate(name).uris().len(), 1);
    }
    assert!(!folder.file("node-4").exists());
    assert!(folder.certificate("node-2").uris()[0].starts_with("spiffe://demo/"));
    // Nodes may share one configuration file, and get their own settings from the environment.
    let shared = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/compose/node.toml");
    let folder = Folder::new();
    folder.make(&format!("init --config {shared}"));
    assert!(folder.file("node-3/tls.crt").exists());
    let status = unanimo(&["--certificates", "no/such/folder", "--roles", shared, "status"]);
    let refused = String::from_utf8(status.stderr).unwrap();
    assert!(refused.contains("no/such/folder"), "{refused}");
}

#[test]
fn files_are_overwritten_only_with_replace() {
    let folder = Folder::new();
    let missing = folder.run_err("node 1");
    assert!(
        missing.contains("has no authority") && missing.contains("unanimo cert init"),
        "{missing}"
    );
    folder.make("init --cluster demo --nodes 1");
    folder.make("participant shop");
    let before = ["authority/ca.key", "node-1/tls.crt", "shop/tls.key"].map(|file| folder.read(file));
    for (arguments, reason) in [
        ("init --cluster demo --nodes 1", "`unanimo cert node ID`"),
        ("init --cluster other", "until all processes trust it"),
        ("node 1", "renew its certificate with --replace"),
        ("client shop", "belongs to spiffe://demo/participant/shop"),
        (
            "client shop --replace",
            "belongs to spiffe://demo/participant/shop",
        ),
        ("participant authority --replace", "belongs to the authority"),
    ] {
        let refused = folder.run_err(arguments);
        assert!(refused.contains(reason), "{arguments}: {refused}");
    }
    let after = ["authority/ca.key", "node-1/tls.crt", "shop/tls.key"].map(|file| folder.read(file));
    assert_eq!(before, after);

    // During a CA rotation, processes trust both authorities.
    let other = Folder::new();
    other.make("init --cluster demo --nodes 1");
    let both = other.read("authority/ca.crt") + &folder.read("authority/ca.crt");
    // Editors may change the line endings.
    for trusted in [both.trim_end(), &both.replace('\n', "\r\n"), &both] {
        fs::write(folder.file("shop/ca.crt"), trusted).unwrap();
        folder.make("participant shop --replace");
        assert_eq!(folder.read("shop/ca.crt"), trusted);
    }
    assert_ne!(folder.read("shop/tls.key"), before[2]);
    assert!(folder.is_accepted("shop", "sslserver"));
    // Once the rotation is complete, processes would refuse a certificate from the old authority, so the
    // command does not issue one.
    fs::copy(other.file("authority/ca.crt"), folder.file("shop/ca.crt")).unwrap();
    let files = || ["shop/ca.crt", "shop/tls.crt", "shop/tls.key"].map(|file| folder.read(file));
    let before = files();
    let refused = folder.run_err("participant shop --replace");
    assert!(
        refused.contains("shop/ca.crt trusts another authority"),
        "{refused}"
    );
    assert_eq!(files(), before);

    // `init` refuses to create a new authority beside existing certificates, because they would not be valid
    // under it.
    fs::remove_dir_all(folder.file("authority")).unwrap();
    let refused = folder.run_err("init --cluster demo");
    assert!(refused.contains("authority is missing"), "{refused}");
    assert!(!folder.file("authority").exists());
}

#[test]
fn an_interrupted_init_can_be_rerun() {
    let folder = Folder::new();
    folder.make("init --cluster demo --nodes 2");
    let kept = || ["authority/ca.key", "node-1/tls.crt"].map(|file| folder.read(file));
    let before = kept();
    fs::remove_dir_all(folder.file("operator")).unwrap();
    // Simulates an interruption before the last file, the certificate, was written.
    fs::remove_file(folder.file("node-2/tls.crt")).unwrap();
    folder.make("init --cluster demo --nodes 2");
    for name in ["node-2", "operator"] {
        assert!(folder.is_accepted(name, "sslclient"), "{name}");
    }
    assert_eq!(kept(), before);
}

#[test]
fn a_renewal_keeps_the_owner_and_mode_of_the_key() {
    let folder = Folder::new();
    folder.make("init --cluster demo --nodes 1");
    let key = folder.file("node-1/tls.key");
    // The error is ignored, because only root can change the owner of a file.
    let _ = chown(&key, Some(1), Some(1));
    fs::set_permissions(&key, fs::Permissions::from_mode(0o640)).unwrap();
    let access = || {
        let metadata = fs::metadata(&key).unwrap();
        (metadata.uid(), metadata.gid(), mode(&key))
    };
    let (before, old) = (access(), folder.read("node-1/tls.key"));
    let renewal = folder.make("node 1 --replace");
    assert_ne!(folder.read("node-1/tls.key"), old);
    assert_eq!(access(), before);
    assert!(renewal.contains("node-1/. FOLDER`"), "{renewal}");
}

#[test]
fn the_report_says_that_a_client_may_use_all_participants() {
    const ALL: &str = "which may use all participants";
    let folder = Folder::new();
    folder.make("init --cluster demo --nodes 1");
    let limited = folder.make("client billing --may-use shop");
    assert!(!limited.contains(ALL), "{limited}");
    let unlimited = folder.make("client audit");
    assert!(unlimited.contains(ALL), "{unlimited}");
}

#[test]
fn a_renewal_names_the_replaced_certificate_so_that_it_can_be_revoked() {
    const REPLACES: &str = "it replaces the one with serial number";
    let folder = Folder::new();
    folder.make("init --cluster demo --nodes 1");
    let first = folder.make("participant shop");
    assert!(!first.contains(REPLACES), "{first}");
    let replaced = folder.certificate("shop");
    let renewal = folder.make("participant shop --replace");
    assert!(
        renewal.contains(&format!("; {REPLACES} {}\n", replaced.serial())),
        "{renewal}"
    );
    // The folder holds the replaced and the new certificate, so `revoke` asks for a serial number before it
    // calls a node.
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    let (shop, address) = (folder.file("shop"), node.local_addr().unwrap().to_string());
    let revoke = unanimo(&["cert", "revoke", shop.to_str().unwrap(), "--node", &address]);
    let refused = String::from_utf8(revoke.stderr).unwrap();
    for (certificate, meaning) in [(&replaced, "replaced"), (&folder.certificate("shop"), "new")] {
        let line = format!("{} is the {meaning} certificate", certificate.serial());
        assert!(refused.contains(&line), "{refused}");
    }
}

#[test]
fn revoke_lists_the_certificates_of_all_renewals() {
    let folder = Folder::new();
    folder.make("init --cluster demo --nodes 1");
    // An interrupted renewal leaves the current certificate among the replaced ones.
    fs::copy(folder.file("node-1/tls.crt"), folder.file("node-1/replaced.crt")).unwrap();
    let mut issued = vec![folder.certificate("node-1")];
    for _ in 0..3 {
        folder.make("node 1 --replace");
        issued.push(folder.certificate("node-1"));
    }
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    let (own, address) = (folder.file("node-1"), node.local_addr().unwrap().to_string());
    let revoke = unanimo(&["cert", "revoke", own.to_str().unwrap(), "--node", &address]);
    let refused = String::from_utf8(revoke.stderr).unwrap();
    for certificate in issued {
        assert_eq!(refused.matches(certificate.serial()).count(), 1, "{refused}");
    }
}

#[test]
fn a_renewal_does_not_archive_a_key_bundled_with_the_certificate() {
    let folder = Folder::new();
    folder.make("init --cluster demo --nodes 1");
    let read = |name| fs::read_to_string(folder.file(name)).unwrap();
    let certificate = read("node-1/tls.crt");
    fs::write(
        folder.file("node-1/tls.crt"),
        read("node-1/tls.key") + &certificate,
    )
    .unwrap();
    folder.make("node 1 --replace");
    assert_eq!(read("node-1/replaced.crt"), certificate);
}

#[test]
fn an_ignored_roles_file_causes_a_warning() {
    let folder = Folder::new();
    for (arguments, warns) in [("init --cluster demo", false), ("node 4 --roles node.toml", true)] {
        let output = folder.run(arguments);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments}: {errors}");
        assert_eq!(
            errors.contains("--roles is ignored"),
            warns,
            "{arguments}: {errors}"
        );
    }
}

#[test]
fn errors_name_the_cause_and_the_remedy() {
    let folder = Folder::new();
    for (arguments, reason) in [
        ("init", "--cluster"),
        ("init --cluster De.mo", "cluster name \"De.mo\" is not allowed"),
        ("init --cluster demo --config x", "cannot be used with"),
        ("init --config no/such/file", "no/such/file"),
        ("node 0", "0 is not in"),
        ("participant Bank", "participant name \"Bank\" is not allowed"),
        (
            "client billing --may-use a,,b",
            "participant name \"\" is not allowed",
        ),
        ("node 1 --days 0", "0 is not in"),
        (
            "init --cluster demo --certificates x",
            "name the folder of the authority with --folder",
        ),
    ] {
        let refused = folder.run_err(arguments);
        assert!(refused.contains(reason), "{arguments}: {refused}");
    }
    assert!(!folder.path().exists());
    let file = folder.0.path().join("file");
    fs::write(&file, "").unwrap();
    let blocked = cert("init --cluster demo", &file.join("below"));
    let blocked = String::from_utf8(blocked.stderr).unwrap();
    assert!(
        blocked.contains("file/below") && blocked.contains("Not a directory"),
        "{blocked}"
    );

    folder.make("init --cluster demo --nodes 1");
    // The folder name `cafe` is also a valid hexadecimal serial number.
    fs::create_dir(folder.file("cafe")).unwrap();
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    for (arguments, reason) in [
        (&["cafe"][..], "did you mean certificates/cafe?"),
        (&["certificates/node-1", "--undo"][..], "renew it with"),
    ] {
        let mut revoke = Command::new(env!("CARGO_BIN_EXE_unanimo"));
        revoke.args(["cert", "revoke"]).args(arguments);
        revoke.arg("--node").arg(node.local_addr().unwrap().to_string());
        let refused = revoke.current_dir(folder.0.path()).output().unwrap();
        let refused = String::from_utf8(refused.stderr).unwrap();
        assert!(refused.contains(reason), "{refused}");
    }

    let many: Vec<String> = (0..40).map(|number| format!("{number:064}")).collect();
    let refused = folder.run_err(&format!("client billing --may-use {}", many.join(",")));
    assert!(refused.contains("name fewer participants"), "{refused}");
    // The authority's certificate and key have to match.
    let other = Folder::new();
    other.make("init --cluster demo --nodes 1");
    fs::copy(other.file("authority/ca.key"), folder.file("authority/ca.key")).unwrap();
    let refused = folder.run_err("node 2");
    assert!(
        refused.contains("ca.key is not usable: it is not the key of"),
        "{refused}"
    );
    // A blank line makes the PEM library parse the key's lines as headers, and the library's error quotes the
    // first of them.
    let key = folder.read("authority/ca.key");
    let damaged = key.replace("-----END", "\n-----END");
    fs::write(folder.file("authority/ca.key"), damaged).unwrap();
    let refused = folder.run_err("node 2");
    assert!(refused.contains("it has no private key in PEM"), "{refused}");
    for line in key.lines().filter(|line| !line.starts_with("-----")) {
        assert!(!refused.contains(line), "{refused}");
    }
    fs::copy(other.file("node-1/tls.crt"), folder.file("authority/ca.crt")).unwrap();
    let refused = folder.run_err("node 2");
    assert!(
        refused.contains("it was not created by `unanimo cert init`"),
        "{refused}"
    );
    assert!(!folder.file("node-2").exists());
}

#[test]
fn the_page_about_security_shows_the_policy() {
    let page = include_str!("../../../docs/operations/security.md");
    let mut shown = Vec::new();
    for row in page.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let (calls, cells) = cells.split_first().unwrap();
        assert_eq!(cells.len(), RoleKind::ALL.len(), "{row}");
        for name in calls.split('`').skip(1).step_by(2) {
            let call = Call::ALL.iter().find(|call| call.to_string() == name);
            let call = *call.unwrap_or_else(|| panic!("there is no call {name}"));
            shown.push(call);
            for (kind, cell) in RoleKind::ALL.into_iter().zip(cells) {
                let access = match *cell {
                    "" => Access::Never,
                    "yes" => Access::Always,
                    _ => Access::Own,
                };
                assert_eq!(call.access(kind), access, "{call} by a {kind}");
            }
        }
    }
    shown.sort();
    assert_eq!(shown, Call::ALL);
    assert!(page.contains("| Call | node | participant | client | operator |"));
}

#[test]
fn unsupported_keys_and_certificates_are_explained() {
    let folder = Folder::new();
    folder.make("init --cluster demo --nodes 1");
    let problem = || match Credentials::open(folder.file("node-1")) {
        Ok(credentials) => credentials.refusal().unwrap(),
        Err(error) => error.to_string(),
    };
    folder.make_with_openssl("req -new -key node-1/tls.key -subj /CN=node -out request");
    for (is_authority, digest, expected) in [
        ("FALSE", "sha512", "unsupported signature"),
        ("TRUE", "sha256", "CA:FALSE"),
    ] {
        let extensions =
            format!("subjectAltName=URI:spiffe://demo/node/1\nbasicConstraints=CA:{is_authority}\n");
        fs::write(folder.file("extensions"), extensions).unwrap();
        let signer = "-CA authority/ca.crt -CAkey authority/ca.key -set_serial 1";
        folder.make_with_openssl(&format!(
            "x509 -req -in request {signer} -{digest} -extfile extensions -out node-1/tls.crt"
        ));
        assert!(problem().contains(expected), "{}", problem());
    }
    for (key, expected) in [
        ("P-256", "does not match tls.key"),
        (
            "P-521",
            "tls.key is not usable: it is malformed or of an unsupported type",
        ),
        ("P-256 -aes256 -pass pass:secret", "it is encrypted"),
    ] {
        folder.make_with_openssl(&format!(
            "genpkey -out node-1/tls.key -algorithm EC -pkeyopt ec_paramgen_curve:{key}"
        ));
        assert!(problem().contains(expected), "{}", problem());
    }
}

#[test]
fn a_node_certificate_names_its_hosts_and_loopback() {
    let names = |folder: &Folder, name: &str, host: &str| {
        let option = match host.parse::<std::net::IpAddr>() {
            Ok(_) => "-verify_ip",
            Err(_) => "-verify_hostname",
        };
        let verify = format!("verify {option} {host} -CAfile {name}/ca.crt {name}/tls.crt");
        folder.openssl(&verify).status.success()
    };
    let folder = Folder::new();
    let config = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/compose/node.toml");
    let report = folder.make(&format!(
        "init --config {config} --host n{{node}}.example.,10.0.0.{{node}}"
    ));
    assert!(
        report.contains("node/2 at node-2, n2.example, 10.0.0.2, "),
        "{report}"
    );
    // The second round checks that a renewal keeps the hosts.
    for _ in 0..2 {
        for host in [
            "node-2",
            "n2.example",
            "10.0.0.2",
            "localhost",
            "127.0.0.1",
            "::1",
        ] {
            assert!(names(&folder, "node-2", host), "{host}");
            assert!(!names(&folder, "operator", host), "{host}");
        }
        assert!(!names(&folder, "node-2", "node-1"));
        folder.make("node 2 --replace");
    }
    folder.make("node 2 --replace --host [2001:db8::2]");
    assert!(names(&folder, "node-2", "2001:db8::2") && names(&folder, "node-2", "localhost"));
    assert!(!names(&folder, "node-2", "node-2"));
    // A participant could otherwise pose as a node to a client that checks only the host.
    folder.make("participant shop");
    assert!(!names(&folder, "shop", "localhost"));
    for host in [
        "node-4:7101",
        "https://node-4",
        "http://node-4",
        "0.0.0.0",
        "a,,b",
    ] {
        let refused = folder.run_err(&format!("node 4 --host {host}"));
        assert!(refused.contains("without a port"), "{refused}");
    }
}

#[test]
fn config_check_explains_chains_that_peers_refuse() {
    let folder = Folder::new();
    folder.make("init --cluster demo --nodes 1");
    let key = "-nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256";
    folder.make_with_openssl(&format!(
        "req -x509 {key} -keyout root.key -out node-1/ca.crt -subj /CN=root"
    ));
    folder.make_with_openssl(&format!(
        "req -new {key} -keyout team.key -out team.request -subj /CN=team"
    ));
    folder.make_with_openssl("req -new -key node-1/tls.key -out node.request -subj /CN=node");
    let issue = |name: &str, (issuer, key): (&str, &str), extensions: &str| {
        fs::write(folder.file("extensions"), extensions).unwrap();
        folder.make_with_openssl(&format!(
            "x509 -req -in {name}.request -CA {issuer} -CAkey {key} -set_serial 1 -extfile extensions -out {name}.crt"
        ));
        folder.read(&format!("{name}.crt"))
    };
    let config = folder.file("node.toml");
    let text = format!(
        "cluster = 'demo'\nnode = 1\nlisten = '127.0.0.1:7101'\ndata = '{}'\ncertificates = '{}'\n\
         [[peers]]\nnode = 1\naddress = '127.0.0.1:7101'\n",
        folder.file("data").display(),
        folder.file("node-1").display()
    );
    fs::write(&config, text).unwrap();
    for (team, has_intermediate, expected) in [
        ("CA:TRUE", true, None),
        (
            "CA:TRUE\nnameConstraints=critical,permitted;DNS:example",
            true,
            None,
        ),
        (
            "CA:TRUE",
            false,
            Some("append the intermediate certificates to tls.crt"),
        ),
        (
            "CA:TRUE\nnameConstraints=critical,permitted;URI:demo",
            true,
            Some("name constraints"),
        ),
        ("CA:FALSE", true, Some("its issuer is no authority")),
        (
            "CA:TRUE\n1.2.3.4=critical,ASN1:NULL",
            true,
            Some("a critical extension"),
        ),
    ] {
        let team = issue(
            "team",
            ("node-1/ca.crt", "root.key"),
            &format!("basicConstraints={team}"),
        );
        let own = issue(
            "node",
            ("team.crt", "team.key"),
            "subjectAltName=URI:spiffe://demo/node/1",
        );
        let intermediate = if has_intermediate { team.as_str() } else { "" };
        fs::write(folder.file("node-1/tls.crt"), own + intermediate).unwrap();
        let checked = unanimo(&["config", "check", config.to_str().unwrap()]);
        let errors = String::from_utf8(checked.stderr).unwrap();
        assert_eq!(
            checked.status.success(),
            expected.is_none(),
            "{expected:?}: {errors}"
        );
        assert!(errors.contains(expected.unwrap_or_default()), "{errors}");
        assert!(
            !errors.contains("Error(") && !errors.contains("UnknownIssuer"),
            "{errors}"
        );
    }
}
