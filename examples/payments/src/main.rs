//! Runs the role that the arguments name, in the cluster that the environment names.

#[tokio::main]
async fn main() -> Result<(), unanimo::BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let arguments = Vec::from_iter(std::env::args().skip(1));
    payments::run(&unanimo::Cluster::from_env()?, &arguments).await
}
