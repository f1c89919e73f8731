-- A ring of daily tables for the marks of handled messages.
create table if not exists unanimo_inbox_00 (
    consumer varbinary(200) not null,
    message varbinary(200) not null,
    deliveries int not null default 1,
    primary key (consumer, message)
) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_01 like unanimo_inbox_00;
create table if not exists unanimo_inbox_02 like unanimo_inbox_00;
create table if not exists unanimo_inbox_03 like unanimo_inbox_00;
create table if not exists unanimo_inbox_04 like unanimo_inbox_00;
create table if not exists unanimo_inbox_05 like unanimo_inbox_00;
create table if not exists unanimo_inbox_06 like unanimo_inbox_00;
create table if not exists unanimo_inbox_07 like unanimo_inbox_00;
create table if not exists unanimo_inbox_08 like unanimo_inbox_00;
create table if not exists unanimo_inbox_09 like unanimo_inbox_00;
create table if not exists unanimo_inbox_10 like unanimo_inbox_00;
create table if not exists unanimo_inbox_11 like unanimo_inbox_00;
create table if not exists unanimo_inbox_12 like unanimo_inbox_00;
create table if not exists unanimo_inbox_13 like unanimo_inbox_00;
create table if not exists unanimo_inbox_14 like unanimo_inbox_00;
create table if not exists unanimo_inbox_15 like unanimo_inbox_00;
create table if not exists unanimo_inbox_16 like unanimo_inbox_00;
create table if not exists unanimo_inbox_17 like unanimo_inbox_00;
create table if not exists unanimo_inbox_18 like unanimo_inbox_00;
create table if not exists unanimo_inbox_19 like unanimo_inbox_00;
create table if not exists unanimo_inbox_20 like unanimo_inbox_00;
create table if not exists unanimo_inbox_21 like unanimo_inbox_00;
create table if not exists unanimo_inbox_22 like unanimo_inbox_00;
create table if not exists unanimo_inbox_23 like unanimo_inbox_00;
create table if not exists unanimo_inbox_24 like unanimo_inbox_00;
create table if not exists unanimo_inbox_25 like unanimo_inbox_00;
create table if not exists unanimo_inbox_26 like unanimo_inbox_00;
create table if not exists unanimo_inbox_27 like unanimo_inbox_00;
create table if not exists unanimo_inbox_28 like unanimo_inbox_00;
create table if not exists unanimo_inbox_29 like unanimo_inbox_00;
create table if not exists unanimo_inbox_30 like unanimo_inbox_00;
create table if not exists unanimo_inbox_31 like unanimo_inbox_00;
create table if not exists unanimo_inbox_32 like unanimo_inbox_00;
create table if not exists unanimo_inbox_33 like unanimo_inbox_00;
create table if not exists unanimo_inbox_34 like unanimo_inbox_00;
create table if not exists unanimo_inbox_35 like unanimo_inbox_00;
create table if not exists unanimo_inbox_36 like unanimo_inbox_00;
create table if not exists unanimo_inbox_37 like unanimo_inbox_00;
create table if not exists unanimo_inbox_38 like unanimo_inbox_00;
create table if not exists unanimo_inbox_39 like unanimo_inbox_00;

-- A row for each consumer and window length, because a consumer's processes may use different windows during an upgrade.
create table if not exists unanimo_inbox_windows (
    consumer varbinary(200) not null,
    days bigint not null,
    last_day bigint not null,
    primary key (consumer, days)
) engine = InnoDB row_format = dynamic;

-- A row for each range of handled offsets, and a checkpoint for each partition.
create table if not exists unanimo_inbox_offsets (
    consumer varbinary(200) not null,
    log varbinary(200) not null,
    next_offset bigint not null,
    from_offset bigint not null,
    primary key (consumer, log, next_offset)
) engine = InnoDB row_format = dynamic;

-- A row for each ordering key (`lane`) that a failed message blocks, with the state of its first message.
create table if not exists unanimo_blocked_keys (
    consumer varbinary(200) not null,
    lane varbinary(200) not null,
    attempts bigint not null,
    error text character set utf8mb4 not null,
    since bigint not null,
    due bigint not null,
    primary key (consumer, lane),
    key due (consumer, due)
) engine = InnoDB row_format = dynamic;

-- The messages of blocked keys, in order.
create table if not exists unanimo_dead_letters (
    number bigint not null auto_increment unique,
    consumer varbinary(200) not null,
    lane varbinary(200) not null,
    mark varbinary(200) not null,
    id mediumtext character set utf8mb4 not null,
    source mediumtext character set utf8mb4 not null,
    topic mediumtext character set utf8mb4 not null,
    message_key mediumtext character set utf8mb4 not null,
    kind mediumtext character set utf8mb4 not null,
    made_at bigint not null,
    trace_parent mediumtext character set utf8mb4,
    transaction mediumtext character set utf8mb4,
    payload longblob not null,
    unreadable text character set utf8mb4,
    primary key (consumer, lane, number),
    unique (consumer, lane, mark)
) engine = InnoDB row_format = dynamic;
