//! Certificates for servers and clients of this machine.

use std::path::Path;
use std::process::Command;

use super::server::run;
use crate::ServerError;

const SCRIPT: &str = r#"
set -e
root() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 36500 -subj "/CN=$1" -keyout $1.key -out $1.crt; }
issue() {
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj "/CN=$1" -keyout $1.key -out $1.csr
    printf "subjectAltName=DNS:localhost\nextendedKeyUsage=serverAuth,clientAuth\n" >extensions
    openssl x509 -req -in $1.csr -CA root.crt -CAkey root.key -set_serial $2 -days 36500 -extfile extensions -out $1.crt
}
root root; root other; issue server 1; issue client 2
mkdir trusted mutual strange
cp root.crt trusted/ca.crt; cp other.crt strange/ca.crt
cp root.crt mutual/ca.crt; cp client.crt mutual/tls.crt; cp client.key mutual/tls.key
"#;

/// Makes the files `root.crt`, `server.crt` and `server.key` for a server at `localhost`, and folders for its clients: `trusted` has the
/// root CA, `mutual` also has a client certificate, and `strange` has only an unrelated CA.
pub fn make_certificates(folder: &Path) -> Result<(), ServerError> {
    let mut script = Command::new("/bin/sh");
    run("openssl", script.args(["-c", SCRIPT]).current_dir(folder))
}
