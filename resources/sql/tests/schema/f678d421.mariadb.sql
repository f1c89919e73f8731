-- The tables that f678d421 creates. This file never changes.
create table if not exists unanimo_branches (
    participant varchar(129) character set ascii collate ascii_bin not null,
    transaction char(36) character set ascii collate ascii_bin not null,
    started_by char(8) character set ascii collate ascii_bin not null,
    operation longblob,
    commits int unsigned not null,
    primary key (participant, transaction)
) engine = InnoDB;
create table if not exists unanimo_participants (
    participant varchar(129) character set ascii collate ascii_bin primary key,
    generation bigint unsigned not null,
    position bigint unsigned not null,
    is_confirmed bool not null,
    cluster_identity char(32) character set ascii,
    closed_below char(36) character set ascii collate ascii_bin
) engine = InnoDB;
create table if not exists unanimo_processes (
    participant varchar(129) character set ascii collate ascii_bin not null,
    session char(17) character set ascii collate ascii_bin not null,
    address varchar(300) character set ascii not null,
    generation bigint unsigned not null,
    primary key (participant, session)
) engine = InnoDB;
create table if not exists unanimo_promises (
    transaction char(36) character set ascii collate ascii_bin not null,
    participant varchar(129) character set ascii collate ascii_bin not null,
    position bigint unsigned not null auto_increment,
    waiting_since timestamp(3) null,
    is_committed bool not null default false,
    request binary(32),
    record longblob,
    operation longblob,
    primary key (transaction, participant),
    key `position` (position),
    key waiting (participant, waiting_since)
) engine = InnoDB;
create table if not exists unanimo_holds (
    participant varchar(129) character set ascii collate ascii_bin not null,
    hold varchar(64) character set ascii collate ascii_bin not null,
    operation longblob not null,
    expires datetime(6) not null,
    transaction char(36) character set ascii collate ascii_bin,
    primary key (participant, hold),
    key expires (participant, expires)
) engine = InnoDB;
create table if not exists unanimo_bindings (
    participant varchar(129) character set ascii collate ascii_bin primary key,
    folder bigint not null,
    version bigint not null
) engine = InnoDB;
create table if not exists unanimo_outbox (
    id char(36) character set ascii not null,
    aggregatetype varchar(255) not null,
    aggregateid varchar(255) not null,
    type varchar(255) not null,
    payload longblob,
    position bigint not null auto_increment primary key,
    time timestamp(6) not null default current_timestamp(6),
    trace_parent varchar(255),
    transaction char(36) character set ascii
) engine = InnoDB row_format = dynamic default character set utf8mb4 collate utf8mb4_nopad_bin;
create table if not exists unanimo_outbox_turns (
    slot int primary key,
    turns bigint not null
) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_outbox_refused (
    aggregatetype varchar(255) not null,
    aggregateid varchar(255) not null,
    position bigint not null,
    reason text not null,
    time timestamp(6) not null default current_timestamp(6),
    is_released boolean not null default false,
    primary key (aggregatetype, aggregateid),
    key (is_released)
) engine = InnoDB row_format = dynamic default character set utf8mb4 collate utf8mb4_nopad_bin;
create table if not exists unanimo_inbox_windows (
    consumer varbinary(200) not null,
    days bigint not null,
    last_day bigint not null,
    primary key (consumer, days)
) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_offsets (
    consumer varbinary(200) not null,
    log varbinary(200) not null,
    next_offset bigint not null,
    from_offset bigint not null,
    primary key (consumer, log, next_offset)
) engine = InnoDB row_format = dynamic;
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
create table if not exists unanimo_http_keys (
    id_high bigint not null,
    id_low bigint not null,
    received bigint not null,
    repetitions bigint not null default 0,
    primary key (id_high, id_low)
) engine = InnoDB;
create table if not exists unanimo_http_responses (
    received bigint not null,
    id_high bigint not null,
    id_low bigint not null,
    created timestamp(6) not null default current_timestamp(6),
    response longblob not null,
    primary key (received, id_high, id_low)
) engine = InnoDB;
insert ignore into unanimo_outbox_turns select seq, 0 from seq_0_to_4095;
create table if not exists unanimo_inbox_00 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_01 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_02 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_03 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_04 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_05 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_06 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_07 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_08 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_09 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_10 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_11 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_12 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_13 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_14 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_15 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_16 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_17 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_18 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_19 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_20 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_21 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_22 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_23 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_24 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_25 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_26 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_27 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_28 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_29 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_30 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_31 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_32 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_33 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_34 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_35 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_36 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_37 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_38 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
create table if not exists unanimo_inbox_39 (consumer varbinary(200) not null, message varbinary(200) not null, deliveries int not null default 1, primary key (consumer, message)) engine = InnoDB row_format = dynamic;
