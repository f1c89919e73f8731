create table if not exists stock (
    item varchar(40) primary key,
    -- The quantity that can still be ordered.
    free int unsigned not null
) engine = InnoDB;

-- Goods that the warehouse has to ship.
create table if not exists deliveries (
    id bigint unsigned auto_increment primary key,
    order_number bigint not null,
    item varchar(40) not null,
    quantity int unsigned not null
) engine = InnoDB;
