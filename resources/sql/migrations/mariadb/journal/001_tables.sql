-- A row for each participant. `position` is the highest position when the generation began.
create table if not exists unanimo_participants (
    participant varchar(129) character set ascii collate ascii_bin primary key,
    generation bigint unsigned not null,
    position bigint unsigned not null,
    is_confirmed bool not null,
    cluster_identity char(32) character set ascii,
    closed_below char(36) character set ascii collate ascii_bin
) engine = InnoDB;

-- A row for each live process, with its generation.
create table if not exists unanimo_processes (
    participant varchar(129) character set ascii collate ascii_bin not null,
    session char(17) character set ascii collate ascii_bin not null,
    address varchar(300) character set ascii not null,
    generation bigint unsigned not null,
    primary key (participant, session)
) engine = InnoDB;

-- A row for each promise, kept after the promise has ended. An extra row without a transaction stores the position of the last sync.
-- Transaction ids increase with time, so new rows are appended to the index.
create table if not exists unanimo_promises (
    transaction char(36) character set ascii collate ascii_bin not null,
    participant varchar(129) character set ascii collate ascii_bin not null,
    position bigint unsigned not null auto_increment,
    waiting_since timestamp(3) null,
    is_committed bool not null default false,
    request binary(32),
    record longblob,
    operation longblob,
    primary key (transaction, participant),
    key `position` (position),
    key waiting (participant, waiting_since)
) engine = InnoDB;
