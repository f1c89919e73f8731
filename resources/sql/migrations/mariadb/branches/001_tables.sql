-- A row for each reservation and each committed transaction of a participant with a data folder. `commits` is 0 while a reservation waits
-- for its decision.
create table if not exists unanimo_branches (
    participant varchar(129) character set ascii collate ascii_bin not null,
    transaction char(36) character set ascii collate ascii_bin not null,
    started_by char(8) character set ascii collate ascii_bin not null,
    operation longblob,
    commits int unsigned not null,
    primary key (participant, transaction)
) engine = InnoDB;
