begin;
-- The lock keeps two processes that start together from both creating the table.
select pg_advisory_xact_lock(1);
create table if not exists orders (
    -- The transaction that placed the order.
    id text primary key,
    customer text not null,
    item text not null,
    quantity int not null,
    cents bigint not null,
    placed timestamptz not null default clock_timestamp(),
    paid timestamptz,
    mailed timestamptz
);
commit;
