-- A row for each participant, and one without a name that commits lock to wait for the disk. `bucket` advances with `position`, so that a
-- lookup does not visit all the row's versions that an old snapshot retains.
--
-- A further row, named `CLUSTER/PARTICIPANT/kind`, has the participant's kind of promises in `cluster_identity`. Processes of different
-- kinds exclude each other only because all insert this one row and read this one column. A column of its own
-- would need the table's owner and an exclusive lock.
create table if not exists unanimo_participants (
    participant text collate "C" not null,
    generation bigint not null,
    position bigint not null,
    server_run bigint not null,
    is_confirmed boolean not null,
    cluster_identity text,
    closed_below uuid,
    bucket bigint not null default 0,
    primary key (participant, bucket)
);

-- A row for each process of a participant, with its last heartbeat.
create table if not exists unanimo_processes (
    participant text collate "C" not null,
    process text not null,
    address text not null,
    seen timestamptz not null,
    primary key (participant, process)
);

-- A row for each open promise.
create table if not exists unanimo_promises (
    participant text collate "C" not null,
    transaction uuid not null,
    position bigint not null,
    record bytea not null,
    primary key (participant, transaction)
);
