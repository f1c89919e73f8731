-- Keeps the content type of a message, and its further headers as a JSON object. Only messages that have either need these columns. MySQL
-- has no `add column if not exists`. After a restart of the server a branch in doubt may have only InnoDB's lock on the table.
-- may be deferred
-- changes: unanimo_outbox
-- unless: exists (select 1 from information_schema.columns where table_schema = database() and table_name = 'unanimo_outbox' and column_name = 'headers')
set lock_wait_timeout = 1, innodb_lock_wait_timeout = 1, @unanimo_step = if(
    exists (select 1 from information_schema.columns
            where table_schema = database() and table_name = 'unanimo_outbox' and column_name = 'headers'),
    'do 0',
    'alter table unanimo_outbox add column content_type varchar(255), add column headers mediumtext');
prepare unanimo_step from @unanimo_step;
execute unanimo_step;
deallocate prepare unanimo_step;
