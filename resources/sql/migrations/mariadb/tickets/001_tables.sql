-- A row for each ticket that an agent has claimed or voided. Both insert the same key, so one of them wins.
create table if not exists unanimo_claims (
    participant varchar(64) character set ascii collate ascii_bin not null,
    ticket varchar(64) character set ascii collate ascii_bin not null,
    is_void bool not null,
    primary key (participant, ticket)
) engine = InnoDB;

-- A mark for each committed ticket, written with its effects. It shows whether a missing ticket was committed, or rolled back by hand.
create table if not exists unanimo_ticket_marks (
    participant varchar(64) character set ascii collate ascii_bin not null,
    ticket varchar(64) character set ascii collate ascii_bin not null,
    primary key (participant, ticket)
) engine = InnoDB;
