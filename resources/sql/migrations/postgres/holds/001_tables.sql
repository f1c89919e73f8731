-- A row for each hold. The index's predicate is always true. Without the predicate, the planner might use this index instead of the primary
-- key to look up a single hold, if the participant is missing from the table's statistics.
create table if not exists unanimo_holds (
    participant text collate "C" not null,
    hold text collate "C" not null,
    operation bytea not null,
    expires timestamptz not null,
    transaction uuid,
    primary key (participant, hold)
);
create index if not exists unanimo_holds_expires on unanimo_holds (participant, expires) where expires is not null;
