//! A service whose user cannot log in any more.

use unanimo_participant::{Preparation, ResourceManager as _};

use super::support::{SELL, World, abort, operation, transaction};

#[tokio::test]
async fn after_a_refused_login_an_operation_takes_a_released_connection() {
    let world = World::new("released").await;
    let mut options = world.options();
    options.url = world.add_user().await;
    let manager = world.preparing_with(options).await;
    let open = |number| manager.prepare(transaction(number), operation(&[SELL]));
    open(0).await.unwrap();
    world.allow_logins(false).await;
    // Repeats, because a stall can delay the release beyond the wait.
    for number in (0..40).step_by(2) {
        if let (Ok(opened), ()) = tokio::join!(biased; open(number + 1), abort(&manager, number, None)) {
            return assert!(matches!(opened, Preparation::Yes { .. }), "{opened:?}");
        }
        open(number + 2).await.unwrap();
    }
    panic!("each operation failed with its login");
}
