-- A row for each saga. `begun` counts its inserts, so that MariaDB reports a duplicate insert as a change.
create table if not exists unanimo_sagas (
    saga varbinary(200) not null,
    id varbinary(200) not null,
    status varbinary(20) not null,
    step text character set utf8mb4 not null,
    since bigint not null,
    revision bigint not null,
    effects mediumtext character set utf8mb4 not null,
    reason text character set utf8mb4,
    state longblob not null,
    due bigint not null,
    begun bigint not null default 1,
    primary key (saga, id),
    key due (saga, due),
    key status (saga, status, id)
) engine = InnoDB row_format = dynamic;
