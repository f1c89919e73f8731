-- Keeps the content type and the further headers of a dead letter, as a JSON object.
-- changes: unanimo_dead_letters
-- unless: exists (select from pg_attribute where attrelid = to_regclass('unanimo_dead_letters') and attname = 'headers')
alter table unanimo_dead_letters add column if not exists headers text;
