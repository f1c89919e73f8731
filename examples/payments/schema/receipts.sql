create table receipts (payer text not null, cents bigint not null, reference text not null);
