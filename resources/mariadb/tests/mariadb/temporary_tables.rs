//! Temporary tables that a failed method leaves on its connection.

use unanimo_participant::ResourceManager;

use crate::support::{Script, World, commit, no, take_lamp, transaction, yes};

const CREATE: &str = "create temporary table work (a int)";
const SELL: &str = "insert into sold values ('lamp')";
const DROP: &str = "drop temporary table work";

async fn assert_operations_recover(manager: &impl ResourceManager) {
    no(
        manager,
        1,
        Script::new(&[CREATE, "signal sqlstate '45000'", DROP]).bytes(),
    )
    .await;
    let sale = Script::new(&[CREATE, SELL, DROP]);
    let reason = no(manager, 2, sale.bytes()).await;
    assert!(reason.starts_with("busy:") && reason.contains("1050"), "{reason}");
    let redo = yes(manager, 3, sale.bytes()).await;
    commit(manager, 3, redo).await;
}

#[tokio::test]
async fn a_leftover_table_causes_one_retryable_no() {
    assert_operations_recover(&World::new("leftover").await.reserving().await).await;
    // MySQL allows no temporary tables in an XA transaction.
    assert_operations_recover(&World::on_mariadb("leftover_xa").await.xa().await).await;
}

#[tokio::test]
async fn a_leftover_table_does_not_block_a_confirm() {
    let world = World::new("leftover_confirm").await;
    let manager = world.reserving().await;
    let mut script = Script::new(&["do 0"]);
    script.confirm = [CREATE, SELL, "delete from later", DROP]
        .map(str::to_owned)
        .to_vec();
    let redo = yes(&manager, 1, script.bytes()).await;
    let attempt = || manager.commit(transaction(1), redo.clone());
    attempt().await.unwrap_err();
    world.run("create table later (a int)").await;
    assert!(attempt().await.is_ok() || attempt().await.is_ok());
    assert_eq!(world.lamps().await, (20, 1));
}

#[tokio::test]
async fn a_duplicate_table_is_final_if_it_is_permanent_or_the_connection_is_new() {
    let manager = World::new("duplicate_table").await.reserving().await;
    yes(&manager, 1, take_lamp()).await;
    for (number, script, expected) in [
        (
            2,
            [SELL, "create table sold (a int)"],
            "the operation ended its SQL transaction",
        ),
        (3, [CREATE, CREATE], "Table 'work' already exists"),
    ] {
        let reason = no(&manager, number, Script::new(&script).bytes()).await;
        assert!(reason.starts_with(expected), "{reason}");
    }
}
