-- A ring of daily tables for the marks of handled messages.
create table if not exists unanimo_inbox_00 (
    consumer text collate "C" not null,
    message text collate "C" not null,
    deliveries int not null default 1,
    primary key (consumer, message)
);
create table if not exists unanimo_inbox_01 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_02 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_03 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_04 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_05 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_06 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_07 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_08 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_09 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_10 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_11 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_12 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_13 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_14 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_15 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_16 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_17 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_18 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_19 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_20 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_21 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_22 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_23 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_24 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_25 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_26 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_27 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_28 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_29 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_30 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_31 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_32 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_33 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_34 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_35 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_36 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_37 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_38 (like unanimo_inbox_00 including all);
create table if not exists unanimo_inbox_39 (like unanimo_inbox_00 including all);

-- A row for each consumer and window length, because a consumer's processes may use different windows during an upgrade.
create table if not exists unanimo_inbox_windows (
    consumer text collate "C" not null,
    days bigint not null,
    last_day bigint not null,
    primary key (consumer, days)
);

-- A row for each range of handled offsets, and a checkpoint for each partition.
create table if not exists unanimo_inbox_offsets (
    consumer text collate "C" not null,
    log text collate "C" not null,
    next_offset bigint not null,
    from_offset bigint not null,
    primary key (consumer, log, next_offset)
);

-- A row for each ordering key (`lane`) that a failed message blocks, with the state of its first message.
create table if not exists unanimo_blocked_keys (
    consumer text collate "C" not null,
    lane text collate "C" not null,
    attempts bigint not null,
    error text not null,
    since bigint not null,
    due bigint not null,
    primary key (consumer, lane)
);
create index if not exists unanimo_blocked_keys_due on unanimo_blocked_keys (consumer, due);

-- The messages of blocked keys, in order.
create table if not exists unanimo_dead_letters (
    number bigint generated always as identity unique,
    consumer text collate "C" not null,
    lane text collate "C" not null,
    mark text collate "C" not null,
    id text not null,
    source text not null,
    topic text not null,
    message_key text not null,
    kind text not null,
    made_at bigint not null,
    trace_parent text,
    transaction text,
    payload bytea not null,
    unreadable text,
    primary key (consumer, lane, number),
    unique (consumer, lane, mark)
);
