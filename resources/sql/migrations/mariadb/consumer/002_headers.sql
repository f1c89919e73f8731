-- Keeps the content type and the further headers of a dead letter, as a JSON object. MySQL has no `add column if not exists`.
-- changes: unanimo_dead_letters
-- unless: exists (select 1 from information_schema.columns where table_schema = database() and table_name = 'unanimo_dead_letters' and column_name = 'headers')
set lock_wait_timeout = 15, @unanimo_step = if(
    exists (select 1 from information_schema.columns
            where table_schema = database() and table_name = 'unanimo_dead_letters' and column_name = 'headers'),
    'do 0',
    'alter table unanimo_dead_letters add column headers mediumtext character set utf8mb4');
prepare unanimo_step from @unanimo_step;
execute unanimo_step;
deallocate prepare unanimo_step;
