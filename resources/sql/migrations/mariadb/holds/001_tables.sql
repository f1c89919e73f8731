-- A row for each hold. Its times are UTC, because with local time the change to daylight saving time would shorten holds.
create table if not exists unanimo_holds (
    participant varchar(129) character set ascii collate ascii_bin not null,
    hold varchar(64) character set ascii collate ascii_bin not null,
    operation longblob not null,
    expires datetime(6) not null,
    transaction char(36) character set ascii collate ascii_bin,
    primary key (participant, hold),
    key expires (participant, expires)
) engine = InnoDB;
