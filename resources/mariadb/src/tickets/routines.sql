-- The procedures that services call. docs/reference/tickets.md has their contract. An empty line ends each.
-- A change reaches existing databases only with a higher version: see routines.rs.

create procedure unanimo_join(context text character set utf8mb4 collate utf8mb4_bin, participant text character set utf8mb4 collate utf8mb4_bin,
    ticket text character set utf8mb4 collate utf8mb4_bin)
comment 'version 2' sql security definer
begin
    declare owner text character set utf8mb4 default concat(substring_index(substring_index(context, ';', 2), ';', -1), '/', participant);
    declare id text character set utf8mb4 collate utf8mb4_bin default substring_index(substring_index(context, ';', 3), ';', -1);
    declare lock_name text default concat('unanimo-agent/', left(sha2(concat(database(), '/', owner), 256), 32), '/');
    if context is null or context not regexp '^1;[^;]+;[0-9a-f-]{36};[0-9]+;[0-9]{1,14};[0-9a-f]{16}$'
        or right(context, 16) <> left(sha2(concat('unanimo-context', char(10 using utf8mb4), left(context, char_length(context) - 17)), 256), 16) collate utf8mb4_bin then
        signal sqlstate '45000' set message_text = 'unanimo: the context is damaged: pass the header unanimo-context on unchanged';
    elseif id not regexp '^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$' then
        signal sqlstate '45000' set message_text = 'unanimo: the id of the transaction is no UUID of version 7: take the context from the begin of a transaction';
    elseif ticket is null or char_length(ticket) > 64 or ticket regexp '[^0-9a-z.-]'
        or ticket not regexp concat('^', id, '[.][0-9a-z-]+[.][0-9]{1,14}$') then
        signal sqlstate '45000' set message_text = 'unanimo: the ticket is not TRANSACTION.RANDOM.REMAINING_MS, in at most 64 lowercase characters';
    elseif substring_index(substring_index(context, ';', 5), ';', -1) = 0 then
        signal sqlstate '45000' set message_text = 'unanimo: the deadline of the transaction has passed: give it a timeout that covers all calls';
    elseif coalesce(is_used_lock(concat(lock_name, 0)), is_used_lock(concat(lock_name, 1)), is_used_lock(concat(lock_name, 2))) is null then
        signal sqlstate '45000' set message_text = 'unanimo: no agent serves this participant in this database: start one with `unanimo agent`, or check the names';
    end if;
    insert into unanimo_ticket_marks values (owner, ticket);
    set @unanimo_transaction = id, @unanimo_lock_timeout = coalesce(@unanimo_lock_timeout, @@innodb_lock_wait_timeout);
    set innodb_lock_wait_timeout = 1;
end

create procedure unanimo_leave()
comment 'version 2' sql security invoker
begin
    set innodb_lock_wait_timeout = cast(coalesce(@unanimo_lock_timeout, @@innodb_lock_wait_timeout) as unsigned);
    set @unanimo_transaction = null, @unanimo_lock_timeout = null;
    start transaction read only;
end

create procedure unanimo_send(topic longtext character set utf8mb4, message_key longtext character set utf8mb4, kind longtext character set utf8mb4, payload longblob)
comment 'version 2' sql security invoker
begin
    declare key_hash bigint default cast(cast(conv(left(sha2(concat(topic, char(10 using utf8mb4), message_key), 256), 16), 16, 10) as unsigned) as signed);
    declare random char(64) character set ascii default sha2(concat(uuid(), rand()), 256);
    declare millisecond char(12) character set ascii default lpad(lower(hex(timestampdiff(microsecond, '1970-01-01', utc_timestamp(3)) div 1000)), 12, '0');
    declare id char(36) character set ascii default concat(left(millisecond, 8), '-', right(millisecond, 4), '-7', substr(random, 1, 3), '-',
        substr('89ab', conv(substr(random, 4, 1), 16, 10) % 4 + 1, 1), substr(random, 5, 3), '-', substr(random, 8, 12));
    declare own bigint default cast(conv(right(random, 15), 16, 10) as unsigned) + 1;
    declare callers_insert_id bigint unsigned default last_insert_id();
    declare problem varchar(128);
    declare place int default 1;
    declare part longtext character set utf8mb4;
    while problem is null and place <= 3 do
        set part = elt(place, topic, message_key, kind);
        set problem = concat('unanimo: the message''s ', elt(place, 'topic', 'key', 'type'), case
            when coalesce(char_length(part), 0) = 0 then ' is empty'
            when char_length(part) > 255 then concat(' has ', char_length(part), ' characters, and the limit is 255')
            when part regexp '[[:cntrl:]]' then ' has a control character, which is not allowed in a header' end);
        set place = place + 1;
    end while;
    if problem is null and octet_length(payload) > 8388608 then
        set problem = concat('unanimo: the payload has ', octet_length(payload), ' bytes, and the limit is 8388608: store the content elsewhere, and send a reference to it');
    end if;
    if problem is not null then
        signal sqlstate '45000' set message_text = problem;
    end if;
    insert into unanimo_outbox_keys (hash, fence) values (key_hash, -own), (key_hash, own), (key_hash, 0) on duplicate key update turns = turns + 1;
    insert into unanimo_outbox (transaction, id, aggregatetype, aggregateid, type, payload)
    select @unanimo_transaction, id, topic, message_key, kind, coalesce(payload, x'')
    from unanimo_outbox_turns where slot = crc32(concat(topic, ' ', message_key)) & 4095 lock in share mode;
    if row_count() = 0 then
        signal sqlstate '45000' set message_text = 'unanimo: the table unanimo_outbox_turns lacks its rows: start the relay, which adds them';
    end if;
    do last_insert_id(callers_insert_id);
end
