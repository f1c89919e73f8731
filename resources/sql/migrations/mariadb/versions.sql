-- A row for each migration that a group of tables has.
create table if not exists unanimo_migrations (
    table_group varchar(32) character set ascii not null,
    version int not null,
    min_version int not null default 1,
    recorded timestamp not null default current_timestamp,
    primary key (table_group, version)
) engine = InnoDB row_format = dynamic;
