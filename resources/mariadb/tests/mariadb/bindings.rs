//! MariaDB's table that binds a data folder to its database.

use unanimo_participant::{Binding, ResourceError, ResourceManager};

use crate::support::{World, connect_reserving, patient_options};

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

#[tokio::test]
async fn a_user_that_cannot_create_the_bindings_gets_their_sql() {
    let world = World::new("unbound").await;
    world.reserving().await;
    world
        .run("create user unbound@'127.0.0.1'; grant all on unanimo_branches to unbound@'127.0.0.1'")
        .await;
    let url = format!("mysql://unbound@{}", world.url.split_once('@').unwrap().1);
    let table = connect_reserving(patient_options(&url, &world.participant()))
        .await
        .binding_table()
        .unwrap();
    let error = table.open().await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }), "{error}");
    world.run(error.to_string().split_once('\n').unwrap().1).await;
    assert_eq!(table.open().await.unwrap(), None);
}
