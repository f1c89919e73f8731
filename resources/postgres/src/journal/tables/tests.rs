//! The journal's statements on a real server.

use tokio_postgres::{Client, NoTls, SimpleQueryMessage};
use unanimo_core::{RequestHash, Timestamp};
use unanimo_harness::PostgresServer;
use unanimo_sql::Dialect;
use unanimo_sql::schema::JOURNAL;

use super::*;
use crate::journal::lookups;
use crate::reservation_table;

fn names() -> Names {
    Names {
        cluster: "shop".parse().unwrap(),
        participant: "orders".parse().unwrap(),
        incarnation: Incarnation::SHARED,
    }
}

fn transaction(number: u128) -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(1_700_000_000_000), number)
}

async fn start(folder: &tempfile::TempDir) -> (PostgresServer, Client) {
    let settings = [("max_prepared_transactions", "2"), ("autovacuum", "off")];
    let server = PostgresServer::start(&folder.path().join("server"), &settings).unwrap();
    let client = connect(&server).await;
    client.batch_execute(&crate::tables()).await.unwrap();
    (server, client)
}

async fn connect(server: &PostgresServer) -> Client {
    let (client, connection) = tokio_postgres::connect(&server.url("postgres"), NoTls)
        .await
        .unwrap();
    tokio::spawn(connection);
    client
}

async fn prepare(client: &Client, identifier: &str) {
    let prepare = format!("begin; prepare transaction '{identifier}'");
    client.batch_execute(&prepare).await.unwrap();
}

/// Fills a table with dead rows. A prepared transaction must exist, or the vacuum removes them.
async fn add_dead_rows(client: &Client, table: &str, values: &str) {
    let fill = format!(
        "insert into {table} select 'shop/orders', lpad(to_hex(number), 32, '0')::uuid, {values} \
         from generate_series(1, 20000) number; delete from {table}"
    );
    client.batch_execute(&fill).await.unwrap();
    client
        .batch_execute(&format!("vacuum analyze {table}"))
        .await
        .unwrap();
}

async fn first_column(client: &Client, statements: &str) -> Vec<String> {
    let messages = client.simple_query(statements).await.unwrap();
    let value = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    messages.iter().filter_map(value).collect()
}

async fn assert_reads_few_buffers(client: &Client, statements: &str) {
    let is_query = |statement: &&str| statement.starts_with("select") || statement.starts_with("delete");
    let query = statements.split("; ").find(is_query).unwrap();
    let explain = format!("set local jit = off; explain (analyze, buffers) {query}");
    let plan = first_column(client, &explain).await.join("\n");
    let total = plan.lines().find(|line| line.contains("Buffers:")).unwrap();
    let counts = total
        .split([' ', '='])
        .filter_map(|word| word.parse::<u32>().ok());
    assert!(counts.sum::<u32>() < 80, "{query}\n{plan}");
}

#[tokio::test]
async fn batch_statements_skip_dead_rows() {
    let folder = tempfile::tempdir().unwrap();
    let (_server, client) = start(&folder).await;
    prepare(&client, "old").await;
    for (table, values) in [
        ("unanimo_promises", "0, ''"),
        (marks::TABLE, "''"),
        (reservation_table::TABLE, "'', now()"),
    ] {
        add_dead_rows(&client, table, values).await;
    }
    let (names, batch) = (names(), [2, 3, 1].map(transaction));
    for statements in [
        select_recorded(&names, &batch),
        forget_committed(&names, PromiseKind::Prepared, &batch),
        forget_committed(&names, PromiseKind::Reserved, &batch),
        marks::delete(&names, &batch),
        reservation_table::delete_marks(&names, &batch),
    ] {
        assert_reads_few_buffers(&client, &statements).await;
    }
}

#[tokio::test]
async fn the_record_of_a_prepared_transaction_or_of_another_generation_is_not_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let (_server, client) = start(&folder).await;
    let names = names();
    let [prepared, retried, aborted] = [1, 2, 3].map(transaction);
    prepare(&client, &names.prepared(prepared, Incarnation::SHARED)).await;
    let current = start_journal(&client, &names).await;
    for (transaction, generation) in [(prepared, current), (retried, current - 1), (aborted, current)] {
        let insert = format!(
            "insert into unanimo_promises values ({}, '{transaction}', 7, '')",
            literal(&names.owner())
        );
        let witness = Witness {
            generation: Generation(generation),
            position: Position(7),
        };
        for statements in [insert, delete_record(&names, transaction, witness.into())] {
            client.batch_execute(&statements).await.unwrap();
        }
    }
    let left = first_column(&client, "select transaction from unanimo_promises order by 1").await;
    assert_eq!(left, [prepared.to_string(), retried.to_string()]);
}

#[tokio::test]
async fn marks_are_kept_on_a_server_that_lacks_the_watermark() {
    let folder = tempfile::tempdir().unwrap();
    let (_server, client) = start(&folder).await;
    let (names, below) = (names(), transaction(2));
    for statements in [
        &begin_generation(&names, None),
        &marks::settle(&names, transaction(1), RequestHash::NONE),
    ] {
        client.batch_execute(statements).await.unwrap();
    }
    let [_, delete_marks] = delete_closed(&names, PromiseKind::Prepared, below, &[], 10);
    assert!(first_column(&client, &delete_marks).await.is_empty());
    client.batch_execute(&close(&names, below)).await.unwrap();
    assert_eq!(first_column(&client, &delete_marks).await, ["1"]);
}

#[tokio::test]
async fn the_orphan_check_skips_dead_rows_and_reports_malformed_identifiers() {
    let folder = tempfile::tempdir().unwrap();
    let (_server, client) = start(&folder).await;
    let names = names();
    let malformed = format!("{}by-hand/{}", names.prefix(), Incarnation::SHARED);
    let orphans = [names.prepared(transaction(1), Incarnation::SHARED), malformed];
    for orphan in &orphans {
        prepare(&client, orphan).await;
    }
    add_dead_rows(&client, "unanimo_promises", "0, ''").await;
    let check = unrecorded(&names, Duration::ZERO);
    assert_reads_few_buffers(&client, &check).await;
    let mut found = first_column(&client, &check).await;
    found.sort();
    assert_eq!(found, orphans);
}

/// Returns the first generation, which is confirmed.
async fn start_journal(client: &Client, names: &Names) -> u64 {
    let begin = format!("{} returning generation", begin_generation(names, None));
    let generation = first_column(client, &begin).await.pop().unwrap().parse().unwrap();
    client
        .batch_execute(&confirm(names, generation, None))
        .await
        .unwrap();
    generation
}

/// Advances the position one by one, in a single SQL transaction.
fn advance_by(names: &Names, generation: u64, count: u32) -> String {
    let advance = advance(&literal(&names.owner()), &generation.to_string(), "1");
    format!("do $$ begin for step in 1..{count} loop {advance}; end loop; end $$")
}

#[tokio::test]
async fn statements_skip_the_old_versions_of_the_participants_row() {
    let folder = tempfile::tempdir().unwrap();
    let (_server, client) = start(&folder).await;
    let (names, tx) = (names(), transaction(1));
    client.batch_execute(&claim_kind(&names, "kind")).await.unwrap();
    let generation = start_journal(&client, &names).await;
    client.batch_execute(&WAIT_FOR_DISK).await.unwrap();
    prepare(&client, "old").await;
    client
        .batch_execute(&advance_by(&names, generation, 10_000))
        .await
        .unwrap();
    let [_, delete_marks] = delete_closed(&names, PromiseKind::Prepared, tx, &[], 1);
    let all = [
        heartbeat(&names, "127.0.0.1:1"),
        sync(&names, generation),
        close(&names, tx),
        format!(
            "{}; {delete_marks}",
            marks::settle(&names, transaction(0), RequestHash::NONE)
        ),
        lookups::find_unlocked(&names, tx, ""),
    ];
    let blocks = "select pg_stat_get_xact_blocks_fetched('unanimo_participants'::regclass)";
    // With statistics the planner expects one of three rows.
    for statistics in ["", "vacuum analyze unanimo_participants"] {
        client.batch_execute(statistics).await.unwrap();
        for statements in &all {
            let values = first_column(&client, &format!("{blocks}; {statements}; {blocks}")).await;
            let [before, after] =
                [values.first(), values.last()].map(|count| count.unwrap().parse::<u32>().unwrap());
            assert!(
                (1..20).contains(&(after - before)),
                "{} blocks: {statements}",
                after - before
            );
        }
    }
}

#[tokio::test]
async fn processes_with_and_without_buckets_share_one_row_after_the_upgrade() {
    let folder = tempfile::tempdir().unwrap();
    let (_server, client) = start(&folder).await;
    let names = names();
    let older = "alter table unanimo_participants drop bucket, add primary key (participant)";
    let generation = start_journal(&client, &names).await;
    client.batch_execute(older).await.unwrap();
    // A process that has started on the table without buckets.
    let running =
        "update unanimo_participants set position = position + 300 where participant = 'shop/orders'";
    for statements in [
        running,
        &JOURNAL.script(Dialect::Postgres),
        &advance_by(&names, generation, 300),
        running,
        // A suspended process has found no row, and resumes.
        &begin_generation(&names, None),
        &advance_by(&names, generation, 300),
    ] {
        client.batch_execute(statements).await.unwrap();
    }
    assert_eq!(
        first_column(&client, "select position from unanimo_participants").await,
        ["1200"]
    );
}

#[tokio::test]
async fn concurrent_first_generations_insert_one_row() {
    let folder = tempfile::tempdir().unwrap();
    let (server, first) = start(&folder).await;
    let begin = begin_generation(&names(), None);
    // The second process cannot see the row until it has left the first bucket.
    let uncommitted = format!("begin; {begin}; update unanimo_participants set bucket = 1");
    first.batch_execute(&uncommitted).await.unwrap();
    let second = connect(&server).await;
    let second = tokio::spawn(async move { second.batch_execute(&begin).await });
    while !second.is_finished()
        && first_column(&first, "select 1 from pg_locks where not granted")
            .await
            .is_empty()
    {}
    first.batch_execute("commit").await.unwrap();
    second.await.unwrap().unwrap();
    assert_eq!(
        first_column(&first, "select bucket from unanimo_participants").await,
        ["1"]
    );
}
