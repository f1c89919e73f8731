-- A row for each participant with a data folder, which binds this database to the folder.
create table if not exists unanimo_bindings (
    participant text collate "C" primary key,
    folder bigint not null,
    version bigint not null
);
