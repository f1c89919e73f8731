-- The response to each idempotency key. Its rows are deleted by key.
-- may be partitioned
create table if not exists unanimo_http_responses (
    id_high bigint not null,
    id_low bigint not null,
    created timestamptz not null default now(),
    response bytea not null,
    primary key (id_high, id_low)
);
create index if not exists unanimo_http_responses_created on unanimo_http_responses (created);
