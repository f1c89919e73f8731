//! Decisions at a user's connection limits.

use tokio::time::timeout;
use unanimo_mariadb::mysql_async::Conn;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::{MariaDbOptions, Reservations};
use unanimo_participant::ResourceManager as _;

use crate::settings::start_warnings;
use crate::suite::holds::id;
use crate::support::{Script, Scripts, TIMEOUT, World, abort, commit, take_lamp, transaction, yes};

/// A database, and a user of the same name with resource limits.
struct LimitedUser {
    name: &'static str,
    world: World,
    options: MariaDbOptions,
}

impl LimitedUser {
    /// The server counts a user's connections only for the kinds of limits that the user has.
    async fn create(name: &'static str, limits: &str) -> Self {
        let world = World::new(name).await;
        let create = format!("create user {name}@'%' with {limits}; grant all on {name}.* to {name}@'%'");
        world.run(&create).await;
        let mut options = world.options();
        options.url = options.url.replace("root@", &format!("{name}@"));
        options.lock_timeout = 10 * TIMEOUT;
        Self { name, world, options }
    }

    async fn manager(&self) -> Reservations<Scripts> {
        self.world.reserving_with(self.options.clone()).await
    }

    async fn set_limit(&self, limit: &str) {
        let alter = format!("alter user {}@'%' with {limit}", self.name);
        self.world.run(&alter).await;
    }

    /// Cancels a Prepare whose session has changed the stock, and waits for a lock of the returned
    /// connection. The server does not detect a closed client during that wait, so only a kill ends the
    /// session.
    async fn abandon_blocked_prepare(&self, manager: &Reservations<Scripts>, number: u64) -> Conn {
        let mut blocker = self.world.connect().await;
        let lock = "start transaction; select * from sold for update";
        blocker.query_drop(lock).await.unwrap();
        let operation = Script::new(&["update stock set free = 0", "insert into sold values ('lamp')"]);
        let waits = format!(
            "select count(*) from information_schema.processlist where user = '{}' and info like 'insert into sold%'",
            self.name
        );
        tokio::select! {
            vote = manager.prepare(transaction(number), operation.bytes()) => panic!("{vote:?}"),
            () = self.world.wait_until(&waits) => blocker,
        }
    }
}

#[tokio::test]
async fn idle_connections_do_not_starve_commits_at_the_user_limit() {
    let user = LimitedUser::create("user_limit", "max_user_connections 20").await;
    let warnings = start_warnings(user.options.clone()).await;
    let manager = user.manager().await;
    // Kills the existing connection for decisions, so that after the next operation only that operation's
    // idle connection is open.
    user.world.kill_sessions("user = 'user_limit'").await;
    let redo = yes(&manager, 1, take_lamp()).await;
    user.set_limit("max_user_connections 1").await;
    timeout(TIMEOUT, commit(&manager, 1, redo)).await.unwrap();
    assert_eq!(user.world.lamps().await, (19, 1));
    assert!(warnings.contains("Raise max_user_connections"), "{warnings}");
}

/// The abort kills the session through a connection outside of the pools.
#[tokio::test]
async fn idle_connections_do_not_starve_an_abort_at_the_user_limit() {
    let user = LimitedUser::create("kill_limit", "max_user_connections 24").await;
    let manager = user.manager().await;
    // Leaves an idle connection for decisions.
    commit(&manager, 1, yes(&manager, 1, take_lamp()).await).await;
    let _blocker = user.abandon_blocked_prepare(&manager, 2).await;
    user.set_limit("max_user_connections 2").await;
    timeout(TIMEOUT, abort(&manager, 2, None)).await.unwrap();
    user.world.run("select * from stock for update nowait").await;
    assert_eq!(user.world.lamps().await, (19, 1));
}

/// Closing idle connections does not help with the limit per hour. At the limit of open connections, those
/// for decisions are closed last.
#[tokio::test]
async fn a_refused_kill_leaves_the_connection_for_decisions_open() {
    for (name, limit, has_spare) in [
        ("spare_limit", "max_user_connections 1", true),
        ("hourly_limit", "max_connections_per_hour 1", false),
    ] {
        let user = LimitedUser::create(name, "max_user_connections 100 max_connections_per_hour 1000").await;
        let manager = user.manager().await;
        let harmless = || Script::new(&["update stock set free = free - 1"]).bytes();
        commit(&manager, 1, yes(&manager, 1, harmless()).await).await;
        let redo = yes(&manager, 2, harmless()).await;
        if has_spare {
            let holds = manager.holds().await.unwrap();
            holds.hold(&id("cart"), harmless(), 10 * TIMEOUT).await.unwrap();
        }
        let _blocker = user.abandon_blocked_prepare(&manager, 3).await;
        user.set_limit(limit).await;
        // Uses up the limit, in case the server has restarted the hour's count, or does not count connections
        // that were reset.
        let _counted = Conn::from_url(user.world.url.replace("root@", &format!("{name}@"))).await;
        manager.abort(transaction(3), None).await.unwrap_err();
        timeout(TIMEOUT, commit(&manager, 2, redo)).await.unwrap();
    }
}
