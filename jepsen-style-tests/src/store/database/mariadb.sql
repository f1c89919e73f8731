-- The cells of a store on MariaDB or MySQL.

-- The user of another program on the same server.
create user guest;
-- The user of the service beside agents.
create user service identified by 'service';
grant select, insert, update, execute on main.* to service;

create table cells (
    name varchar(64) character set ascii collate ascii_bin primary key,
    number bigint not null default 0,
    -- The values, separated by commas.
    list text not null default (''),
    -- Incremented by each lock, because after a crash the server restores the locks of changed rows only.
    locked bigint not null default 0,
    -- The transaction that has reserved the cell.
    holder char(36) character set ascii collate ascii_bin
) engine = InnoDB;

-- The steps of each transaction, one row for each call. No key identifies a call, so that one that was applied twice is visible.
create table effects (
    number bigint auto_increment primary key,
    transaction char(36) character set ascii collate ascii_bin not null,
    steps mediumblob not null,
    key (transaction, number)
) engine = InnoDB;
