//! A service on PostgreSQL, whose journal is in its database.

use unanimo::postgres::{Postgres, Sql};
use unanimo::{BoxError, Cluster, Outcome, Participant, ServerHandle, TestCluster, Vote};
use unanimo_harness::PostgresServer;

async fn double(sql: &mut Sql, number: i64) -> Result<Vote, BoxError> {
    let row = sql.query_one("select 2 * $1::bigint", &[&number]).await?;
    Ok(Vote::yes(row.get::<_, i64>(0)))
}

async fn start(cluster: &Cluster, url: &str) -> Result<ServerHandle, BoxError> {
    let options = cluster.participant("maths", "127.0.0.1:0")?;
    let maths = Postgres::connect(url, &options).await?.on("double", double);
    Ok(Participant::spawn(options, maths).await?)
}

#[tokio::test]
async fn a_second_process_is_reached_as_soon_as_it_is_ready() -> Result<(), BoxError> {
    let folder = tempfile::tempdir()?;
    let settings = [("max_prepared_transactions", "512"), ("max_connections", "200")];
    let server = PostgresServer::start(&folder.path().join("postgres"), &settings)?;
    let cluster = TestCluster::start().await?;
    let first = start(&cluster, &server.url("postgres")).await?;
    let second = start(&cluster, &server.url("postgres")).await?;
    // The first process's registration is confirmed already, and says nothing about the second's address.
    let operator = unanimo_coordinator::ClusterOperator::of(cluster.coordinators().to_vec());
    let status = operator.status().await?.json();
    assert!(status.contains(second.address()), "{status}");
    first.shutdown().await?;

    match cluster
        .client()?
        .transaction("first")
        .call("maths", "double", 21)
        .run()
        .await?
    {
        Outcome::Committed(done) => assert_eq!(done.result::<i64>("maths")?, 42),
        other => panic!("{other:?}"),
    }
    Ok(second.shutdown().await?)
}
