create table entries (
    id bigint auto_increment primary key,
    payee text not null,
    cents bigint not null,
    reference text not null
);
