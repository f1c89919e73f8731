//! Backups of a running cluster.

use futures::TryStreamExt as _;

use super::upgrade::{start_at_first_level, start_driver, stop};

/// Concurrent backups are limited, because a running backup pins a snapshot on disk, and its receiver may
/// hang.
#[tokio::test]
async fn concurrent_backups_are_limited() {
    let replica = start_at_first_level(5000).await;
    let driver = start_driver(&replica).await;
    driver.finish_upgrade().await.unwrap();
    let taken = [driver.backup().await.unwrap(), driver.backup().await.unwrap()];
    let refused = driver.backup().await.map(drop).unwrap_err().to_string();
    assert!(refused.contains("end those that hang"), "{refused}");
    drop(taken);
    let pieces: Vec<Vec<u8>> = driver.backup().await.unwrap().try_collect().await.unwrap();
    assert!(!pieces.concat().is_empty());
    stop(&driver, &replica).await;
}
