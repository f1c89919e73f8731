-- The cells of a store on PostgreSQL.

create role store;
-- The user of another program on the same server.
create role guest login;
-- The user of the service beside agents.
create role service login in role store;
grant create on schema public to store;

create table cells (
    name text collate "C" primary key,
    number bigint not null default 0,
    -- The values, separated by commas.
    list text not null default ''
);

-- The steps of each transaction, one row for each call. No key identifies a call, so that one that was applied twice is visible.
create table effects (
    transaction text collate "C" not null,
    number bigserial,
    steps bytea not null,
    primary key (transaction, number)
);

alter table cells owner to store;
alter table effects owner to store;
