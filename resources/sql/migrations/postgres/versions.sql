-- A row for each migration that a group of tables has. Every role may read it, because services with different roles may share a schema.
-- It has no key, so that neither a restore nor logical replication can conflict with a row that a starting process has added.
create table if not exists unanimo_migrations (
    table_group text not null,
    version int not null,
    min_version int not null default 1,
    recorded timestamptz not null default now()
);
grant select on unanimo_migrations to public;
