//! The binding of a data folder to its database.

use mysql_async::prelude::Queryable as _;
use unanimo_participant::{Binding, ResourceError, ResourceManager};

use crate::cluster::{connect, database_options};
use crate::per_database::binding_rules::check_bindings;
use crate::per_database::promise_rules::{check_repeated_yes, check_wrappers};
use crate::support::{Scripts, TIMEOUT, World, open_xa, take_lamp, xa_id};

/// Binds an unbound database, and repeats that as after a lost reply.
pub(crate) async fn assert_binds(manager: &impl ResourceManager) {
    let (table, binding) = (manager.binding_table().unwrap(), |version| Binding {
        folder: 7,
        version,
    });
    assert_eq!(table.open().await.unwrap(), None);
    for version in [1, 2] {
        assert_eq!(table.advance(binding(0)).await.unwrap(), Some(binding(version)));
    }
    assert_eq!(table.open().await.unwrap(), Some(binding(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_with_xa_runs_only_on_its_database() {
    check_bindings("bound_xa", take_lamp(), World::run, async |url, options| {
        open_xa(database_options(url, options)).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_with_mariadb_reservations_runs_only_on_its_database() {
    check_bindings(
        "bound_reserving",
        take_lamp(),
        World::run,
        async |url, options| connect(url, options).await.reservation(Scripts),
    )
    .await;
}

#[tokio::test]
async fn a_user_that_cannot_create_the_bindings_gets_their_sql() {
    let world = World::new("unbound").await;
    world.reserving().await;
    world
        .run("create user unbound@'127.0.0.1'; grant all on unanimo_branches to unbound@'127.0.0.1'")
        .await;
    let url = format!("mysql://unbound@{}", world.url.split_once('@').unwrap().1);
    let table = connect(&url, &world.participant())
        .await
        .reservation(Scripts)
        .binding_table()
        .unwrap();
    let error = table.open().await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }), "{error}");
    world.run(error.to_string().split_once('\n').unwrap().1).await;
    assert_eq!(table.open().await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_yes_is_not_repeated_after_xa_rollback() {
    let roll_back = async |world: &World| {
        let mut own = world.connect().await;
        let listed: Vec<(i64, usize, usize, String)> = own.query("xa recover").await.unwrap();
        let branch = listed
            .iter()
            .find(|(.., id)| id.contains("xa_rolled_back"))
            .unwrap();
        // A branch belongs to its connection until that is closed.
        let others =
            "select id from information_schema.processlist where db = database() and id <> connection_id()";
        let others: Vec<u64> = own.query(others).await.unwrap();
        for id in &others {
            // The connection may have ended meanwhile.
            let _ = own.query_drop(format!("kill {id}")).await;
        }
        let ids: Vec<String> = others.iter().map(u64::to_string).collect();
        let left = format!(
            "select 1 from information_schema.processlist where id in ({})",
            ids.join(",")
        );
        let rolling_back = async {
            while own.query_first::<u8, _>(&left).await.unwrap().is_some()
                || own
                    .query_drop(format!("xa rollback {}", xa_id(branch)))
                    .await
                    .is_err()
            {
                tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, rolling_back).await.unwrap();
    };
    check_repeated_yes(
        ("xa_rolled_back", true),
        take_lamp(),
        roll_back,
        async |url, options| open_xa(database_options(url, options)).await,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_yes_is_not_repeated_after_its_mariadb_reservation_is_deleted() {
    for (name, has_folder, table) in [
        ("unreserved", true, "unanimo_branches"),
        ("unreserved_shared", false, "unanimo_promises"),
    ] {
        let delete = async |world: &World| world.run(&format!("delete from {table}")).await;
        check_repeated_yes((name, has_folder), take_lamp(), delete, async |url, options| {
            connect(url, options).await.reservation(Scripts)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrapper_loses_no_check_of_xa() {
    check_wrappers("wrapped", take_lamp(), async |url, options| {
        open_xa(database_options(url, options)).await
    })
    .await;
}
