-- The tables of a bank on MariaDB or MySQL.

-- `held_cents` is the sum of the debits that wait for their decision.
create table accounts (
    account varchar(20) primary key,
    balance_cents bigint not null,
    held_cents bigint not null default 0,
    check (held_cents >= 0 and balance_cents >= held_cents)
) engine = InnoDB;

-- Transfers that wait for their decision.
create table transfers (
    transaction char(36) primary key
) engine = InnoDB;

-- One row, which serves as a lock. Transfers lock it in shared mode while they reserve. An audit locks it exclusively, and stores
-- its id there until its decision. Before that, an audit publishes its cut here, and all processes of the bank refuse transfers
-- that started after it.
create table gate (
    audit char(36),
    total_cents bigint,
    cut_ms bigint,
    cut_until timestamp(3) null
) engine = InnoDB;
insert into gate values (null, null, null, null);

-- The amounts that each transaction has moved. No key is unique, so that the audit finds a transfer that was applied twice.
create table ledger (
    transaction char(36) not null,
    debited varchar(20),
    credited varchar(20),
    amount_cents bigint not null
) engine = InnoDB;

-- The sums that committed audits have read.
create table audits (
    transaction char(36) not null,
    total_cents bigint not null
) engine = InnoDB;
