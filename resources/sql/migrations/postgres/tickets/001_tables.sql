-- A row for each ticket that an agent has claimed or voided. Both insert the same key, so one of them wins.
create table if not exists unanimo_claims (
    participant text collate "C" not null,
    ticket text collate "C" not null,
    is_void boolean not null,
    primary key (participant, ticket)
);

-- A mark for each committed ticket, written with its effects. It shows whether a missing ticket was committed, or rolled back by hand.
create table if not exists unanimo_ticket_marks (
    participant text collate "C" not null,
    ticket text collate "C" not null,
    primary key (participant, ticket)
);
