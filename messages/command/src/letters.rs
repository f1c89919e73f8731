//! The dead letters and refused messages in a service's database.

use std::collections::BTreeSet;
use std::io;

use unanimo_messages::saga::{Instance, SagaError, Sagas, is_command};
use unanimo_messages::{
    BoxError, Column, Connection, Database, DeadLetter, DeadLetters, Dialect, Refusals, RelayOptions, Value,
};

use crate::letter::{Letter, LetterId};
use crate::sagas::SagaId;

/// Messages fetched per query. The number is low, because each message may be many megabytes long.
const PAGE: u16 = 20;

pub(crate) struct Letters<D: Database> {
    database: D,
    /// None if the service has no consumer tables.
    inbox: Option<DeadLetters<D>>,
    /// None if the service has no outbox.
    outbox: Option<Refusals>,
    has_sagas: bool,
}

impl<D: Database + Clone> Letters<D> {
    /// Opens the inbox and the outbox, if they exist. `options` have to name the same database as `database`.
    pub(crate) async fn open(database: D, options: &RelayOptions) -> Result<Self, BoxError> {
        let mut connection = database.connect().await?;
        let has_inbox = has_table(&mut connection, "unanimo_dead_letters").await?;
        let has_outbox = has_table(&mut connection, "unanimo_outbox_refused").await?;
        let has_sagas = has_table(&mut connection, "unanimo_sagas").await?;
        drop(connection);
        if !has_inbox && !has_outbox {
            return Err(
                "there are no tables of an outbox or a consumer: check the database's name, and on PostgreSQL the schema \
                 (search_path)".into(),
            );
        }
        let outbox = match has_outbox {
            true => Some(Refusals::connect(options).await?),
            false => None,
        };
        Ok(Self {
            inbox: has_inbox.then(|| DeadLetters::new(database.clone())),
            outbox,
            has_sagas,
            database,
        })
    }

    /// The database, if the service has sagas.
    pub(crate) fn database_of_sagas(&self) -> Option<&D> {
        self.has_sagas.then_some(&self.database)
    }

    /// Passes the first message of each blocked key to `show`, page by page, until it returns false.
    pub(crate) async fn read(
        &mut self,
        mut show: impl FnMut(Vec<Letter>) -> io::Result<bool>,
    ) -> Result<(), BoxError> {
        if let Some(inbox) = &self.inbox {
            let show = |page: Vec<DeadLetter>| show(page.into_iter().map(Letter::from).collect());
            if !read_inbox(inbox, show).await? {
                return Ok(());
            }
        }
        let Some(outbox) = &mut self.outbox else {
            return Ok(());
        };
        let waiting = outbox.count_behind_each().await?;
        let mut last = 0;
        loop {
            let page = outbox.list(last, PAGE).await?;
            let Some(end) = page.last() else {
                return Ok(());
            };
            last = end.number;
            let letters = page.into_iter().map(|refused| {
                let waiting = waiting.get(&refused.number).copied().unwrap_or_default();
                Letter::refused(refused, waiting)
            });
            if !show(letters.collect())? {
                return Ok(());
            }
        }
    }

    pub(crate) async fn find(&mut self, id: LetterId) -> Result<Letter, BoxError> {
        let found = match (id, &self.inbox, &mut self.outbox) {
            (LetterId::Inbox(number), Some(inbox), _) => inbox.find(number).await?.map(Letter::from),
            (LetterId::Outbox(number), _, Some(outbox)) => match outbox.find(number).await? {
                Some(refused) => Some(Letter::refused(refused, outbox.count_behind(number).await?)),
                None => None,
            },
            _ => None,
        };
        let mut letter = found.ok_or_else(|| unknown(id))?;
        if let (Some(sagas), Ok(message)) = (self.sagas(&letter), &letter.message) {
            let saga = sagas.state(&message.key).await?;
            letter.saga = saga.filter(|saga| !saga.step.is_empty());
        }
        Ok(letter)
    }

    /// If the message is a saga's command, returns the handle for all sagas of that kind.
    fn sagas(&self, letter: &Letter) -> Option<Sagas<D>> {
        let (consumer, message) = (letter.consumer.as_deref()?, letter.message.as_ref().ok()?);
        let drives_saga = self.has_sagas && is_command(message);
        drives_saga.then(|| Sagas::new(self.database.clone(), consumer))
    }

    /// Finds a saga by its own id, or by the id of its dead-lettered command. Also returns the handle for all
    /// sagas of its kind.
    pub(crate) async fn saga(&mut self, id: &SagaId) -> Result<(Sagas<D>, Instance), BoxError> {
        let id = match id {
            SagaId::Letter(id) => *id,
            SagaId::Saga { .. } if !self.has_sagas => return Err("the service has no sagas".into()),
            SagaId::Saga { name, id } => {
                let sagas = Sagas::new(self.database.clone(), name);
                let found = sagas.state(id).await?;
                let saga = found.ok_or_else(|| SagaError::Unknown { id: id.clone() })?;
                return Ok((sagas, saga));
            }
        };
        let letter = self.find(id).await?;
        let sagas = self.sagas(&letter);
        let found = sagas.zip(letter.saga);
        found.ok_or_else(|| format!("{id} is not a command of a saga in progress: retry or drop it").into())
    }

    /// Retries a message, and then the later messages of its key.
    pub(crate) async fn retry(&mut self, id: LetterId) -> Result<(), BoxError> {
        let is_known = match (id, &self.inbox, &mut self.outbox) {
            (LetterId::Inbox(number), Some(inbox), _) => inbox.retry(number).await.map(|()| true)?,
            (LetterId::Outbox(number), _, Some(outbox)) => outbox.retry(number).await?,
            _ => false,
        };
        is_known.then_some(()).ok_or_else(|| unknown(id))
    }

    /// Retries all messages that wait for an operator, except unreadable ones. Returns their number.
    pub(crate) async fn retry_all(&mut self) -> Result<u64, BoxError> {
        let mut count = 0;
        if let Some(inbox) = &self.inbox {
            let mut consumers = BTreeSet::new();
            let collect = |page: Vec<DeadLetter>| {
                consumers.extend(page.into_iter().map(|letter| letter.consumer));
                Ok(true)
            };
            read_inbox(inbox, collect).await?;
            for consumer in consumers {
                count += inbox.retry_all(&consumer).await?;
            }
        }
        if let Some(outbox) = &mut self.outbox {
            count += outbox.retry_all().await?;
        }
        Ok(count)
    }

    /// Deletes a message. The relay or the consumer continues with the later messages of its key.
    pub(crate) async fn discard(&mut self, id: LetterId) -> Result<(), BoxError> {
        let is_known = match (id, &self.inbox, &mut self.outbox) {
            (LetterId::Inbox(number), Some(inbox), _) => inbox.discard(number).await.map(|()| true)?,
            (LetterId::Outbox(number), _, Some(outbox)) => outbox.discard(number).await?,
            _ => false,
        };
        is_known.then_some(()).ok_or_else(|| unknown(id))
    }
}

fn unknown(id: LetterId) -> BoxError {
    format!(
        "there is no dead letter or refused message {id}: it may already have been retried or dropped, or be queued \
         behind an earlier message of its key"
    )
        .into()
}

/// Passes the first dead letter of each blocked key to `show`, page by page. Stops and returns false as soon
/// as `show` returns false.
async fn read_inbox<D: Database>(
    inbox: &DeadLetters<D>,
    mut show: impl FnMut(Vec<DeadLetter>) -> io::Result<bool>,
) -> Result<bool, BoxError> {
    let mut last = 0;
    loop {
        let page = inbox.list(last, PAGE).await?;
        let Some(end) = page.last() else {
            return Ok(true);
        };
        last = end.number;
        if !show(page)? {
            return Ok(false);
        }
    }
}

async fn has_table(connection: &mut impl Connection, name: &str) -> Result<bool, BoxError> {
    let count = match connection.dialect() {
        Dialect::Postgres => "select count(to_regclass($1))",
        Dialect::MariaDb => {
            "select count(*) from information_schema.tables where table_schema = database() and table_name = ?"
        }
    };
    let rows = connection.query(count, &[Value::Text(name)]).await?;
    let count = rows.first().and_then(|row| row.0.first());
    Ok(count == Some(&Column::Integer(1)))
}
