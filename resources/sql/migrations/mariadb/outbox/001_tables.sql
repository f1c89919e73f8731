-- The messages that the broker has not confirmed. The first columns are those that Debezium's outbox event router expects. Keys are
-- compared byte by byte, with their trailing spaces; MariaDB and MySQL have different names for that collation.
-- needs: select, delete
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
) engine = InnoDB row_format = dynamic
  default character set utf8mb4 collate /*M! utf8mb4_nopad_bin */ /*!80000 utf8mb4_0900_bin */;

-- Rows that serve as locks for keys, because the server has no advisory lock that ends with its transaction. The relay adds a row for
-- itself.
-- needs: select, insert, update
create table if not exists unanimo_outbox_turns (
    slot int primary key,
    turns bigint not null
) engine = InnoDB row_format = dynamic;

-- The insert would wait for the locks of existing rows, so it runs only if rows are missing.
-- changes: unanimo_outbox_turns
-- unless: (select count(*) from unanimo_outbox_turns where slot < 4096) = 4096
insert ignore into unanimo_outbox_turns
with digits as (select 0 as digit union select 1 union select 2 union select 3 union select 4 union select 5 union select 6 union select 7)
select a.digit * 512 + b.digit * 64 + c.digit * 8 + d.digit, 0 from digits a, digits b, digits c, digits d order by 1;

-- The keys that wait for an operator, each with the message that the broker has refused.
create table if not exists unanimo_outbox_refused (
    aggregatetype varchar(255) not null,
    aggregateid varchar(255) not null,
    position bigint not null,
    reason text not null,
    time timestamp(6) not null default current_timestamp(6),
    is_released boolean not null default false,
    primary key (aggregatetype, aggregateid),
    key (is_released)
) engine = InnoDB row_format = dynamic
  default character set utf8mb4 collate /*M! utf8mb4_nopad_bin */ /*!80000 utf8mb4_0900_bin */;
