//! Operators' commands for dead letters, refused messages and sagas.

use std::io;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use unanimo_messages::saga::{Instance, Status};
use unanimo_messages::{BoxError, Database, Dialect, MariaDbConnector, PostgresConnector};

use crate::database::DatabaseArguments;
use crate::description::{describe, describe_saga, saga_remedy};
use crate::json::{details, summary};
use crate::letter::{Letter, LetterId};
use crate::letters::Letters;
use crate::output::{json_line, print, printable};
use crate::sagas::{self, SagaId};
use crate::table::{LETTERS, Table, letter_row};

#[derive(Subcommand)]
pub(crate) enum OperatorCommand {
    /// List the messages that a consumer could not handle, and those that the broker has refused. Each blocks
    /// later messages with its key.
    List {
        /// Print a JSON object for each message.
        #[arg(long)]
        json: bool,
    },
    /// Show all fields of a message or a saga, and the possible remedies.
    Show {
        /// The message's id in the list, or saga/SAGA/ID.
        id: SagaId,
        /// Print a JSON object.
        #[arg(long)]
        json: bool,
    },
    /// List the sagas that have not ended: those that run, wait or are compensating, and those that need an
    /// operator.
    Sagas {
        /// Print a JSON object for each saga.
        #[arg(long)]
        json: bool,
    },
    /// Retry a message or the step of a saga. Retrying a message unblocks its key.
    Retry {
        /// The message's id in the list, or saga/SAGA/ID.
        #[arg(required_unless_present = "all")]
        id: Option<SagaId>,
        /// Retry all messages that wait for an operator, except unreadable ones.
        #[arg(long, conflicts_with = "id")]
        all: bool,
        /// Repeat a saga's call although the external service may have forgotten its idempotency key. Ask the
        /// service first: if an earlier attempt has taken effect, use `skip`.
        #[arg(long, conflicts_with = "all")]
        repeat_call: bool,
    },
    /// Continue a saga as if its step or compensation had succeeded. For work that was done by hand.
    Skip {
        /// The id of the saga's message in the list, or saga/SAGA/ID.
        id: SagaId,
        /// The step to skip, as `sagas` shows it: NAME, or NAME:compensation. Required unless the saga needs
        /// an operator, because a saga that is still running may have moved on to a later step.
        #[arg(long)]
        step: Option<String>,
    },
    /// Abandon the current step of a saga, and compensate the saga's effects.
    Compensate {
        /// The id of the saga's message in the list, or saga/SAGA/ID.
        id: SagaId,
    },
    /// Drop a message, which unblocks its key. The message is printed as a JSON object before it is deleted
    /// from the database.
    Drop {
        /// The message's id in the list.
        id: LetterId,
        /// Why the message is dropped. The text is included in the printed object.
        #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
        reason: String,
    },
}

impl OperatorCommand {
    pub(crate) async fn run(self, database: DatabaseArguments) -> Result<(), BoxError> {
        let (dialect, options) = database.options("")?;
        let password_file = options.password_file.clone();
        match dialect {
            Dialect::Postgres => {
                let database = PostgresConnector::new(&options.url, password_file).await?;
                self.run_on(Letters::open(database, &options).await?).await
            }
            Dialect::MariaDb => {
                let database =
                    MariaDbConnector::new(&options.url, options.issuers.as_deref(), password_file)?;
                self.run_on(Letters::open(database, &options).await?).await
            }
        }
    }

    async fn run_on<D: Database + Clone>(self, mut letters: Letters<D>) -> Result<(), BoxError> {
        match self {
            Self::List { json: true } => {
                let line = |letter: Letter| json_line(&summary(&letter));
                letters
                    .read(|page| print(&page.into_iter().map(line).collect::<io::Result<String>>()?))
                    .await?;
            }
            Self::List { json: false } => {
                let mut table = Table::new(LETTERS);
                letters
                    .read(|page| print(&table.page(page.iter().map(letter_row))))
                    .await?;
                if table.is_empty() {
                    print("no dead letters or refused messages\n")?;
                }
            }
            Self::Sagas { json } => {
                let mut table = Table::new(sagas::COLUMNS);
                let show = |name: &str, page: &[Instance]| {
                    let line = |saga: &Instance| json_line(&sagas::object(name, saga));
                    let text: String = match json {
                        true => page.iter().map(line).collect::<io::Result<_>>()?,
                        false => table.page(page.iter().map(|saga| sagas::row(name, saga))),
                    };
                    print(&text)
                };
                if let Some(database) = letters.database_of_sagas() {
                    sagas::read(database, show).await?;
                }
                if !json && table.is_empty() {
                    print("no saga is in progress\n")?;
                }
            }
            Self::Show { id, json } => {
                let text = match (&id, json) {
                    (SagaId::Letter(id), true) => json_line(&details(&letters.find(*id).await?))?,
                    (SagaId::Letter(id), false) => describe(&letters.find(*id).await?),
                    (SagaId::Saga { name, .. }, true) => {
                        json_line(&sagas::object(name, &letters.saga(&id).await?.1))?
                    }
                    (SagaId::Saga { .. }, false) => describe_saga(&id, &letters.saga(&id).await?.1),
                };
                print(&text)?;
            }
            Self::Retry {
                id: Some(id),
                repeat_call: true,
                ..
            } => {
                let (sagas, saga) = letters.saga(&id).await?;
                let id = printable(&id.to_string());
                // Any other saga may have moved on to a call that the operator has not checked.
                if saga.status != Status::NeedsOperator {
                    return Err(
                        format!("no call was repeated, because {id} does not need an operator").into(),
                    );
                }
                sagas.repeat_call(&saga).await?;
                print(&format!("{id}: the saga repeats {}\n", sagas::step(&saga)))?;
            }
            Self::Retry { id: Some(id), .. } => {
                match &id {
                    SagaId::Letter(id) => letters.retry(*id).await?,
                    SagaId::Saga { .. } => {
                        let (sagas, saga) = letters.saga(&id).await?;
                        sagas.retry(&saga.id).await?;
                    }
                }
                print(&format!(
                    "{} is scheduled for retry\n",
                    printable(&id.to_string())
                ))?;
            }
            Self::Retry { id: None, .. } => {
                let count = letters.retry_all().await?;
                print(&format!("messages scheduled for retry: {count}\n"))?;
            }
            Self::Skip { id, step } => {
                let (sagas, saga) = letters.saga(&id).await?;
                sagas::check_step(&id, &saga, step.as_deref())?;
                sagas.skip(&saga).await?;
                let id = printable(&id.to_string());
                print(&format!(
                    "{id}: the saga continues after {}\n",
                    sagas::step(&saga)
                ))?;
            }
            Self::Compensate { id } => {
                let (sagas, saga) = letters.saga(&id).await?;
                sagas.compensate(&saga.id).await?;
                let id = printable(&id.to_string());
                print(&format!("{id}: the saga is being compensated\n"))?;
            }
            Self::Drop { id, reason } => {
                let letter = letters.find(id).await?;
                if let Some(saga) = &letter.saga {
                    return Err(format!(
                        "{id} was not dropped, because its saga would never end: {}",
                        saga_remedy(&id, saga)
                    )
                    .into());
                }
                let mut record = details(&letter);
                record.fields["reason"] = reason.into();
                if !print(&json_line(&record)?)? {
                    return Err(
                        format!("{id} was not dropped, because its content could not be printed").into(),
                    );
                }
                letters.discard(id).await?;
            }
        }
        Ok(())
    }
}
