-- A row with an operation is a reservation that waits for its decision; a row without one is the mark of a commit. The index finds the few
-- waiting reservations among many marks.
create table if not exists unanimo_reservations (
    participant text collate "C" not null,
    transaction uuid not null,
    reserved_by text not null,
    reserved timestamptz not null,
    request text,
    operation bytea,
    primary key (participant, transaction)
);
create index if not exists unanimo_reservations_waiting on unanimo_reservations (participant, transaction) where operation is not null;
