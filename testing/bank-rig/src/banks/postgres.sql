-- The tables of a bank on PostgreSQL.

create table accounts (
    account text primary key,
    balance_cents bigint not null check (balance_cents >= 0)
);

-- The amounts that each transaction has moved. No key is unique, so that the audit finds a transfer that was applied twice.
create table ledger (
    transaction uuid not null,
    debited text,
    credited text,
    amount_cents bigint not null
);

-- The sums that committed audits have read.
create table audits (
    transaction uuid not null,
    total_cents bigint not null
);
