-- Rows that serve as locks for keys. A sender inserts or updates the row of its key, whose `fence` is 0, between two rows of its own that
-- confine gap locks. The relay deletes the rows that are not locked.
create table if not exists unanimo_outbox_keys (
    hash bigint not null,
    fence bigint not null,
    turns bigint not null default 0,
    primary key (hash, fence)
) engine = InnoDB row_format = dynamic;
