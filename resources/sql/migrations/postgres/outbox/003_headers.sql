-- Keeps the content type of a message, and its further headers as a JSON object. Only messages that have either need these columns.
-- may be deferred
-- changes: unanimo_outbox
-- unless: exists (select from pg_attribute where attrelid = to_regclass('unanimo_outbox') and attname = 'headers')
alter table unanimo_outbox add column if not exists content_type varchar(255), add column if not exists headers text;
