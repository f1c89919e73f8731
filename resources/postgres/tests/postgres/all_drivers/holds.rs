//! What only PostgreSQL's table of holds needs. The suite has the rules for all databases.

use unanimo_postgres::Vote;

use crate::suite::holds::{HOUR, id, take, try_hold};
use crate::support::World;

#[tokio::test]
async fn a_hold_of_a_participant_without_statistics_is_found_by_its_key() {
    let world = World::with_one_lamp("unanalyzed_holds").await;
    let manager = world.reserving().await;
    let _holds = manager.holds().await.unwrap();
    let others = "insert into unanimo_holds select 'test/other', md5(number::text), '', now() + interval '1 hour' \
         from generate_series(1, 10000) number; analyze unanimo_holds";
    world.run(others).await;
    let explain = "explain select operation from unanimo_holds where participant = 'test/unanalyzed_holds' and hold = 'cart'";
    let rows = world.client.query(explain, &[]).await.unwrap();
    let plan: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    assert!(plan.concat().contains("unanimo_holds_pkey"), "{plan:?}");
}

#[tokio::test]
async fn a_renewal_does_not_reserve_again_without_the_primary_key() {
    let world = World::new("holds_without_key").await;
    let (holds, cart) = (world.reserving().await.holds().await.unwrap(), id("cart"));
    assert!(try_hold(&holds, &cart, "lamp", HOUR).await);
    let drop_key = "alter table unanimo_holds drop constraint unanimo_holds_pkey";
    world.run(drop_key).await;
    let vote = holds.hold(&cart, take("lamp"), HOUR).await.unwrap();
    assert!(
        matches!(&vote, Vote::No { reason } if reason.contains("42P10")),
        "{vote:?}"
    );
    assert_eq!(world.lamps().await, (19, 0));
}
