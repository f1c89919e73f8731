-- A row for each saga. `begun` counts its inserts, so that MariaDB reports a duplicate insert as a change.
create table if not exists unanimo_sagas (
    saga text collate "C" not null,
    id text collate "C" not null,
    status text collate "C" not null,
    step text not null,
    since bigint not null,
    revision bigint not null,
    effects text not null,
    reason text,
    state bytea not null,
    due bigint not null,
    begun bigint not null default 1,
    primary key (saga, id)
);
create index if not exists unanimo_sagas_due on unanimo_sagas (saga, due);
create index if not exists unanimo_sagas_status on unanimo_sagas (saga, status, id);
