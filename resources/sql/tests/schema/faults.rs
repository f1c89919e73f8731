//! Tables that would silently lose or repeat work are refused, with the remedy.

use unanimo_sql::Dialect;
use unanimo_sql::schema::{CONSUMER, HOLDS, OUTBOX, SAGAS, TableError, check, prepare};

use crate::world::{Session, World, on_both_databases};

on_both_databases![
    each_missing_privilege_is_refused,
    a_table_that_is_not_crash_safe_is_refused,
    a_table_without_a_key_is_refused,
    a_partitioned_table_is_refused,
];

/// A database with the tables of sagas, and a session of a user who may use them.
async fn with_sagas(dialect: Dialect, name: &'static str) -> (World, Session) {
    let mut world = World::new(dialect, name).await;
    SAGAS.create(&mut world.admin).await.unwrap();
    world.grant_tables().await;
    let mut user = world.connect_as_user().await;
    check(&mut user, &[&SAGAS]).await.unwrap();
    (world, user)
}

/// Asserts that the damage is refused for this reason, and that the error's SQL mends it.
async fn assert_mended(world: &mut World, user: &mut Session, damage: &str, expected: &str) {
    world.admin.run(damage).await;
    let error = check(user, &[&SAGAS]).await.expect_err(damage);
    let TableError::NeedsAdministrator {
        table: "unanimo_sagas",
        reason,
        sql,
        ..
    } = &error
    else {
        panic!("{damage}: {error}");
    };
    assert!(reason.contains(expected), "{damage}: {error}");
    world.admin.run(sql).await;
    check(user, &[&SAGAS]).await.expect(sql);
}

async fn each_missing_privilege_is_refused(dialect: Dialect) {
    let (mut world, mut user) = with_sagas(dialect, "revoked").await;
    for privilege in ["select", "insert", "update", "delete", "all"] {
        let revoke = format!("revoke {privilege} on unanimo_sagas from revoked");
        assert_mended(&mut world, &mut user, &revoke, "privileges are missing").await;
    }
}

async fn a_table_that_is_not_crash_safe_is_refused(dialect: Dialect) {
    let (mut world, mut user) = with_sagas(dialect, "crash_safe").await;
    let (damage, reason) = match dialect {
        Dialect::Postgres => ("alter table unanimo_sagas set unlogged", "it is unlogged"),
        Dialect::MariaDb => ("alter table unanimo_sagas engine = MyISAM", "not InnoDB"),
    };
    assert_mended(&mut world, &mut user, damage, reason).await;
}

#[tokio::test]
async fn row_level_security_needs_a_policy() {
    let (mut world, mut user) = with_sagas(Dialect::Postgres, "hidden").await;
    let hide = "alter table unanimo_sagas enable row level security";
    assert_mended(&mut world, &mut user, hide, "row-level security").await;
    let policy = format!("{hide}; create policy all_rows on unanimo_sagas using (true)");
    world.admin.run(&policy).await;
    check(&mut user, &[&SAGAS]).await.unwrap();
}

async fn a_table_without_a_key_is_refused(dialect: Dialect) {
    let mut world = World::new(dialect, "keyless").await;
    CONSUMER.create(&mut world.admin).await.unwrap();
    let damage = match dialect {
        Dialect::Postgres => "alter table unanimo_inbox_39 drop constraint unanimo_inbox_39_pkey",
        Dialect::MariaDb => "alter table unanimo_inbox_39 drop primary key",
    };
    world.admin.run(damage).await;
    let error = check(&mut world.admin, &[&CONSUMER]).await.unwrap_err();
    let expected = matches!(
        error,
        TableError::WithoutPrimaryKey {
            table: "unanimo_inbox_39",
            ..
        }
    );
    assert!(expected && error.is_transient(), "{error}");
}

async fn a_partitioned_table_is_refused(dialect: Dialect) {
    let mut world = World::new(dialect, "partitions").await;
    let create = "create table unanimo_outbox (position bigint primary key) partition by hash (position)";
    world.admin.run(create).await;
    let error = prepare(&mut world.admin, &[&OUTBOX], &[&HOLDS])
        .await
        .unwrap_err();
    let expected = matches!(
        error,
        TableError::Partitioned {
            table: "unanimo_outbox"
        }
    );
    assert!(expected && !error.is_transient(), "{error}");
    assert_eq!(world.tables().await, ["unanimo_outbox"]);
}

#[tokio::test]
async fn the_outbox_on_mariadb_needs_only_the_privileges_of_its_statements() {
    let mut world = World::new(Dialect::MariaDb, "relay").await;
    OUTBOX.create(&mut world.admin).await.unwrap();
    let grants = "grant select, delete on unanimo_outbox to relay; grant select, insert, update on unanimo_outbox_turns to relay; \
                  grant select, insert, update, delete on unanimo_outbox_refused to relay; \
                  grant select, insert, update, delete on unanimo_outbox_keys to relay";
    world.admin.run(grants).await;
    prepare(&mut world.connect_as_user().await, &[&OUTBOX], &[])
        .await
        .unwrap();
}
