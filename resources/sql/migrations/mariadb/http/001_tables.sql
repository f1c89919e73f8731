-- A row for each idempotency key, uncommitted while its request is in progress. `received` is the request's Unix time in microseconds.
create table if not exists unanimo_http_keys (
    id_high bigint not null,
    id_low bigint not null,
    received bigint not null,
    repetitions bigint not null default 0,
    primary key (id_high, id_low)
) engine = InnoDB;

-- The response to each key, ordered by age.
-- needs: select, insert, delete
create table if not exists unanimo_http_responses (
    received bigint not null,
    id_high bigint not null,
    id_low bigint not null,
    created timestamp(6) not null default current_timestamp(6),
    response longblob not null,
    primary key (received, id_high, id_low)
) engine = InnoDB;
