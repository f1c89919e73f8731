-- Rows that serve as locks for keys: unlike advisory locks, row locks take no room in the server's lock table. A sender inserts the row of
-- its key if it is missing, and the relay deletes the rows that are not locked.
create table if not exists unanimo_outbox_keys (
    hash bigint primary key
);
