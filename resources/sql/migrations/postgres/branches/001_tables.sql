-- A mark for each committed transaction, written with its effects. After a crash it shows whether a missing prepared transaction was
-- committed, or rolled back by hand.
create table if not exists unanimo_marks (
    participant text collate "C" not null,
    transaction uuid not null,
    prepared_by text not null,
    request text,
    primary key (participant, transaction)
);
