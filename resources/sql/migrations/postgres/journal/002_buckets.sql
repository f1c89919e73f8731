-- Adds `bucket` to a table that was created without it. Running processes keep working, because the participant still has one row.
-- changes: unanimo_participants
-- unless: exists (select from pg_attribute where attrelid = to_regclass('unanimo_participants') and attname = 'bucket')
alter table unanimo_participants
    add column if not exists bucket bigint not null default 0,
    drop constraint unanimo_participants_pkey,
    add primary key (participant, bucket);
