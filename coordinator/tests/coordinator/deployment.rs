//! Starts a cluster from the Compose file, the Kubernetes manifests and the Debian package in `deploy`.
//! `deploy/tests` builds the containers from Linux namespaces.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use unanimo_harness::python_with;

/// Python packages that validate the files against their schemas.
const PACKAGES: [&str; 2] = ["check-jsonschema==0.40.0", "kubernetes-validate==1.37.0"];

static PYTHON: LazyLock<PathBuf> =
    LazyLock::new(|| python_with(&PACKAGES, Path::new(env!("CARGO_TARGET_TMPDIR"))).unwrap());

fn a_cluster_forms_from(files: &str) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/tests/deployment.py");
    // The processes, mounts and networks of the containers end with the namespaces.
    let output = Command::new("unshare")
        .args([
            "--mount",
            "--net",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
        ])
        .arg(&*PYTHON)
        .arg("-B")
        .arg(script)
        .args([files, env!("CARGO_BIN_EXE_unanimo")])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "deployment.py failed (it needs root): {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn a_cluster_forms_from_the_compose_file() {
    a_cluster_forms_from("compose");
}

#[test]
fn a_cluster_forms_from_the_kubernetes_manifests_and_replaces_a_lost_node() {
    a_cluster_forms_from("kubernetes");
}

#[test]
fn a_cluster_forms_from_the_debian_package_under_systemd() {
    a_cluster_forms_from("debian");
}
