//! Creating, adopting and migrating the tables, while others use them.

use futures::future::join_all;
use tokio::time::timeout;
use unanimo_harness::{MariaDbServer, fresh_folder};
use unanimo_sql::Dialect;
use unanimo_sql::schema::{BINDINGS, HOLDS, JOURNAL, OUTBOX, SAGAS, TableError, check, prepare};

use crate::world::{TIMEOUT, World, all_groups, on_both_databases};

on_both_databases![
    the_released_tables_are_adopted_with_their_rows,
    the_printed_sql_creates_the_same_tables_and_may_run_again,
    a_role_that_may_not_create_tables_starts_on_the_released_ones,
    one_refusal_has_all_the_sql,
    processes_start_together,
    adoption_does_not_wait_for_a_branch_in_doubt,
    tables_of_a_later_release_are_used_unless_it_forbids_that,
    a_dropped_table_is_created_again,
    the_callers_settings_are_kept,
];

const BINDING: &str = "insert into unanimo_bindings values ('shop/orders', 7, 3)";

/// Makes the changes that the released tables need. The outbox works without its columns for headers.
async fn upgrade_by_hand(world: &mut World, dialect: Dialect) {
    world
        .admin
        .run("alter table unanimo_dead_letters add column headers text")
        .await;
    let mut statements = OUTBOX.statements(dialect);
    let keys = statements.find(|one| one.contains("unanimo_outbox_keys"));
    world.admin.run(keys.unwrap()).await;
}

fn all_versions(dialect: Dialect) -> Vec<&'static str> {
    let all = "bindings 1,branches 1,consumer 1,consumer 2,holds 1,http 1,journal 1,journal 2,\
               outbox 1,outbox 2,outbox 3,reservations 1,sagas 1";
    let applies = |one: &&str| dialect == Dialect::Postgres || !["journal 2", "reservations 1"].contains(one);
    all.split(',').filter(applies).collect()
}

async fn the_released_tables_are_adopted_with_their_rows(dialect: Dialect) {
    let mut old = World::new(dialect, "adopted").await;
    old.create_released_tables().await;
    old.admin.run(BINDING).await;
    prepare(&mut old.admin, &all_groups(), &[]).await.unwrap();
    let rows = "select concat(participant, ' ', folder, ' ', version) from unanimo_bindings";
    assert_eq!(old.admin.lines(rows).await, ["shop/orders 7 3"]);
    assert_eq!(old.versions().await, all_versions(dialect));

    let mut new = World::new(dialect, "created").await;
    new.admin.create_all().await;
    assert_eq!(new.layout().await, old.layout().await);
    assert_eq!(new.versions().await, all_versions(dialect));
    if dialect == Dialect::MariaDb {
        let slots = "select concat(slot) from unanimo_outbox_turns";
        assert_eq!(new.admin.lines(slots).await, old.admin.lines(slots).await);
    }
}

async fn the_printed_sql_creates_the_same_tables_and_may_run_again(dialect: Dialect) {
    let mut migrated = World::new(dialect, "by_runner").await;
    migrated.admin.create_all().await;
    let mut printed = World::new(dialect, "by_hand").await;
    for group in all_groups() {
        for statement in group.statements(dialect) {
            printed.admin.run(statement).await;
        }
    }
    printed.admin.run(BINDING).await;
    let script: String = all_groups().iter().map(|group| group.script(dialect)).collect();
    printed.admin.run(&script).await;
    assert_eq!(printed.layout().await, migrated.layout().await);
    let versions = "select concat(table_group, ' ', version) from unanimo_migrations";
    assert_eq!(printed.admin.lines(versions).await, all_versions(dialect));
    check(&mut printed.admin, &all_groups()).await.unwrap();
}

async fn a_role_that_may_not_create_tables_starts_on_the_released_ones(dialect: Dialect) {
    let mut world = World::new(dialect, "no_ddl").await;
    world.create_released_tables().await;
    upgrade_by_hand(&mut world, dialect).await;
    world.grant_tables().await;
    let before = world.layout().await;
    let mut user = world.connect_as_user().await;
    // An error would abort this transaction on PostgreSQL.
    user.run("begin").await;
    user.create_all().await;
    user.run(&format!("{BINDING}; commit")).await;
    prepare(&mut user, &all_groups(), &[]).await.unwrap();
    assert_eq!(world.layout().await, before);

    // Another role adds the version table, to which this one may not write.
    SAGAS.create(&mut world.admin).await.unwrap();
    prepare(&mut user, &all_groups(), &[]).await.unwrap();
    assert_eq!(world.versions().await, ["sagas 1"]);
}

async fn one_refusal_has_all_the_sql(dialect: Dialect) {
    let world = World::new(dialect, "refused").await;
    let mut user = world.connect_as_user().await;
    let error = prepare(&mut user, &[&JOURNAL, &OUTBOX], &[&HOLDS])
        .await
        .unwrap_err();
    let TableError::NeedsAdministrator { table, sql, .. } = &error else {
        panic!("{error}");
    };
    assert_eq!(*table, "unanimo_participants");
    assert!(error.to_string().contains("denied"), "{error}");
    let mut administrator = world.connect().await;
    let elsewhere = match dialect {
        Dialect::Postgres => "set search_path = ''",
        Dialect::MariaDb => "use main",
    };
    administrator.run(&format!("{elsewhere}; {sql}")).await;
    check(&mut user, &[&JOURNAL, &OUTBOX, &HOLDS]).await.unwrap();
    let groups = "select distinct table_group from unanimo_migrations";
    assert_eq!(user.lines(groups).await, ["holds", "journal", "outbox"]);
}

async fn processes_start_together(dialect: Dialect) {
    let mut world = World::new(dialect, "together").await;
    let mut sessions = join_all((0..6).map(|_| world.connect())).await;
    let groups = all_groups();
    let starts = sessions.iter_mut().map(|session| prepare(session, &groups, &[]));
    for started in join_all(starts).await {
        started.unwrap();
    }
    // A process does not wait long to record a version, and leaves that to the next start.
    world.admin.create_all().await;
    assert_eq!(world.versions().await, all_versions(dialect));
}

/// Only the starting process may be able to end the branch.
async fn adoption_does_not_wait_for_a_branch_in_doubt(dialect: Dialect) {
    let mut world = World::new(dialect, "in_doubt").await;
    world.create_released_tables().await;
    let tables = world.tables().await;
    // No branch writes dead letters.
    let written = tables.iter().filter(|table| *table != "unanimo_dead_letters");
    let writes = written.map(|table| format!("delete from {table};"));
    let writes = format!("{BINDING}; {}", writes.collect::<String>());
    let mut branch = world.connect().await;
    let (promise, abort) = match dialect {
        Dialect::Postgres => (
            format!("begin; {writes} prepare transaction 'doubt'"),
            "rollback prepared 'doubt'",
        ),
        Dialect::MariaDb => (
            format!("xa start 'doubt'; {writes} xa end 'doubt'; xa prepare 'doubt'"),
            "xa rollback 'doubt'",
        ),
    };
    branch.run(&promise).await;
    let started = timeout(TIMEOUT, prepare(&mut world.admin, &all_groups(), &[])).await;
    started.unwrap().unwrap();
    let mut applied = all_versions(dialect);
    applied.retain(|version| !version.starts_with("outbox"));
    assert_eq!(world.versions().await, applied);
    let deferred = OUTBOX.apply_deferred(&mut world.admin).await.unwrap();
    assert!(deferred.unwrap().contains("alter table unanimo_outbox"));

    branch.run(abort).await;
    // The server's own background work may lock the table, too.
    let retry = async { while OUTBOX.apply_deferred(&mut world.admin).await.unwrap().is_some() {} };
    timeout(TIMEOUT, retry).await.unwrap();
}

#[tokio::test]
async fn adoption_does_not_wait_for_a_backup_that_blocks_ddl() {
    // The lock is that of the whole server.
    let server = MariaDbServer::start(&fresh_folder(), &[]).unwrap();
    let mut world = World::at(&server.url("main"), Dialect::MariaDb, "backed_up").await;
    world.create_released_tables().await;
    let mut backup = world.connect().await;
    let (lock, unlock) = match backup.is_mysql().await {
        true => ("lock instance for backup", "unlock instance"),
        false => ("backup stage start; backup stage block_ddl", "backup stage end"),
    };
    backup.run(lock).await;
    let started = timeout(TIMEOUT, prepare(&mut world.admin, &[&JOURNAL], &[])).await;
    started.unwrap().unwrap();
    backup.run(unlock).await;
    prepare(&mut world.admin, &[&JOURNAL], &[]).await.unwrap();
    assert_eq!(world.versions().await, ["journal 1"]);
}

async fn tables_of_a_later_release_are_used_unless_it_forbids_that(dialect: Dialect) {
    let mut world = World::new(dialect, "newer").await;
    prepare(&mut world.admin, &[&SAGAS, &HOLDS], &[]).await.unwrap();
    world.grant_tables().await;
    let mut user = world.connect_as_user().await;
    let record = "insert into unanimo_migrations (table_group, version, min_version) values";
    world.admin.run(&format!("{record} ('sagas', 2, 1)")).await;
    prepare(&mut user, &[&SAGAS], &[]).await.unwrap();

    let rename = "alter table unanimo_sagas rename to unanimo_workflows";
    world
        .admin
        .run(&format!("{record} ('sagas', 3, 2); {rename}"))
        .await;
    let error = check(&mut user, &[&SAGAS]).await.unwrap_err();
    let expected = matches!(
        error,
        TableError::Newer {
            group: "sagas",
            version: 1
        }
    );
    assert!(expected, "{error}");
    let error = SAGAS.create(&mut world.admin).await.unwrap_err();
    assert!(error.to_string().contains("Upgrade this service"), "{error}");
    assert!(!world.tables().await.contains(&"unanimo_sagas".to_owned()));
    check(&mut user, &[&HOLDS]).await.unwrap();
}

async fn a_dropped_table_is_created_again(dialect: Dialect) {
    let mut world = World::new(dialect, "dropped").await;
    JOURNAL.create(&mut world.admin).await.unwrap();
    let before = world.layout().await;
    world.admin.run("drop table unanimo_processes").await;
    check(&mut world.admin, &[&JOURNAL]).await.unwrap_err();
    JOURNAL.create(&mut world.admin).await.unwrap();
    assert_eq!(world.layout().await, before);
}

async fn the_callers_settings_are_kept(dialect: Dialect) {
    let mut world = World::new(dialect, "settings").await;
    let (set, read) = match dialect {
        Dialect::Postgres => (
            "begin; set local lock_timeout = '77s'; set local search_path = absent, public",
            "select current_setting('lock_timeout'), current_setting('search_path')",
        ),
        Dialect::MariaDb => (
            "set autocommit = 0, lock_wait_timeout = 77, innodb_lock_wait_timeout = 78, sql_select_limit = 1, sql_safe_updates = 1",
            "select concat_ws(' ', @@autocommit, @@lock_wait_timeout, @@innodb_lock_wait_timeout)",
        ),
    };
    world.admin.run(set).await;
    let before = world.admin.lines(read).await;
    prepare(&mut world.admin, &[&OUTBOX], &[]).await.unwrap();
    assert_eq!(world.admin.lines(read).await, before);
    assert_eq!(world.versions().await, ["outbox 1", "outbox 2", "outbox 3"]);
}

#[tokio::test]
async fn the_versions_are_those_of_the_schema_that_has_the_tables() {
    let mut world = World::new(Dialect::Postgres, "schemas").await;
    world.create_released_tables().await;
    let own = "drop table unanimo_bindings; create schema \"My App\"; set search_path = \"My App\", public";
    world.admin.run(own).await;
    prepare(&mut world.admin, &[&BINDINGS, &SAGAS], &[])
        .await
        .unwrap();
    assert_eq!(world.versions().await, ["bindings 1"]);
    let in_public = "select table_group from public.unanimo_migrations";
    assert_eq!(world.admin.lines(in_public).await, ["sagas"]);

    let forbid = "insert into public.unanimo_migrations values ('sagas', 2, 2), ('bindings', 2, 2)";
    world.admin.run(forbid).await;
    check(&mut world.admin, &[&BINDINGS]).await.unwrap();
    let error = check(&mut world.admin, &[&SAGAS]).await.unwrap_err();
    assert!(matches!(error, TableError::Newer { .. }), "{error}");
}

/// A subscriber would stall at the first row of a table that it lacks.
#[tokio::test]
async fn adoption_adds_no_table_to_a_publication() {
    let mut world = World::new(Dialect::Postgres, "published").await;
    world.create_released_tables().await;
    upgrade_by_hand(&mut world, Dialect::Postgres).await;
    OUTBOX.apply_deferred(&mut world.admin).await.unwrap();
    world
        .admin
        .run("create publication everything for all tables")
        .await;
    let before = world.layout().await;
    prepare(&mut world.admin, &all_groups(), &[]).await.unwrap();
    assert_eq!(world.layout().await, before);
}

/// The release f678d421 creates a participant's tables without the advisory lock.
#[tokio::test]
async fn a_table_that_the_previous_release_is_creating_is_adopted() {
    let mut world = World::new(Dialect::Postgres, "raced").await;
    let (mut starting, mut observer) = (world.connect().await, world.connect().await);
    world.admin.run("begin").await;
    world.create_released_tables().await;
    let commit = async {
        while observer.lines(WAITING).await.is_empty() {}
        world.admin.run("commit").await;
    };
    let start = async { prepare(&mut starting, &[&HOLDS], &[]).await };
    let both = async { tokio::join!(start, commit) };
    timeout(TIMEOUT, both).await.unwrap().0.unwrap();
}

const WAITING: &str = "select query_start::text from pg_stat_activity \
                       where datname = current_database() and wait_event_type = 'Lock'";

async fn without_buckets(name: &'static str) -> World {
    let mut world = World::new(Dialect::Postgres, name).await;
    world.create_released_tables().await;
    let older = "alter table unanimo_participants drop bucket, add primary key (participant); \
                 insert into unanimo_participants values ('shop/orders', 1, 0, 0, true)";
    world.admin.run(older).await;
    world
}

#[tokio::test]
async fn a_migration_that_waits_for_a_dump_lets_other_processes_serve() {
    let mut world = without_buckets("dumped").await;
    let (mut dump, mut serving) = (world.connect().await, world.connect().await);
    dump.run("begin; lock unanimo_participants in access share mode")
        .await;
    let serve = async {
        while serving.lines(WAITING).await.is_empty() {}
        // This queues behind the migration, for as long as that waits for its lock.
        serving.run("update unanimo_participants set position = 5").await;
        dump.run("commit").await;
    };
    let start = async { prepare(&mut world.admin, &[&JOURNAL], &[]).await };
    let both = async { tokio::join!(start, serve) };
    timeout(TIMEOUT, both).await.unwrap().0.unwrap();
    let row = "select concat(position, ' ', bucket) from unanimo_participants";
    assert_eq!(world.admin.lines(row).await, ["5 0"]);
    assert_eq!(world.versions().await, ["journal 1", "journal 2"]);
}

#[tokio::test]
async fn a_migration_gives_up_behind_an_endless_transaction() {
    let mut world = without_buckets("endless").await;
    let mut dump = world.connect().await;
    dump.run("begin; lock unanimo_participants in access share mode")
        .await;
    tokio::time::pause();
    let error = prepare(&mut world.admin, &[&JOURNAL], &[]).await.unwrap_err();
    assert!(matches!(error, TableError::InUse { .. }), "{error}");
    assert!(!world.tables().await.contains(&"unanimo_migrations".to_owned()));
}

#[tokio::test]
async fn a_role_that_does_not_own_a_table_gets_the_sql_of_its_migration() {
    let mut world = without_buckets("not_owner").await;
    world.grant_tables().await;
    let mut user = world.connect_as_user().await;
    let error = prepare(&mut user, &[&JOURNAL], &[]).await.unwrap_err();
    let TableError::NeedsAdministrator { sql, .. } = &error else {
        panic!("{error}");
    };
    world.admin.run(sql).await;
    prepare(&mut user, &[&JOURNAL], &[]).await.unwrap();
}
