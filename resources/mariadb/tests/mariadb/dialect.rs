//! What the suite for all databases needs of MariaDB and MySQL.

use unanimo_participant::Bytes;

use crate::support::{Script, Scripts, World};
pub(crate) use crate::support::{is_check_violation, numbers};

pub(crate) type Holds = unanimo_mariadb::Holds<Scripts>;

pub(crate) const NOW: &str = "utc_timestamp(6)";
pub(crate) const RESERVATIONS: &str = "unanimo_branches";
pub(crate) const SHORT_SLEEP: &str = "do sleep(0.05)";

/// An operation with these statements for `reserve`, `confirm` and `cancel`.
pub(crate) fn plan([reserve, confirm, cancel]: [&[&str]; 3]) -> Bytes {
    let script = Script {
        confirm: Script::new(confirm).reserve,
        cancel: Script::new(cancel).reserve,
        ..Script::new(reserve)
    };
    script.bytes()
}

impl World {
    /// Every world has its stock.
    pub(crate) async fn with_stock(name: &str) -> Self {
        Self::new(name).await
    }
}
