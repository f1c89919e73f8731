-- The procedures that services call. docs/reference/tickets.md has their contract. An empty line ends each.

create procedure if not exists unanimo_join(context text, participant text, ticket text)
begin
    declare owner text default concat(substring_index(substring_index(context, ';', 2), ';', -1), '/', participant);
    declare id text default substring_index(substring_index(context, ';', 3), ';', -1);
    declare lock_name text default concat('unanimo-agent/', left(sha2(concat(database(), '/', owner), 256), 32), '/');
    if context is null or context not regexp '^1;[^;]+;[0-9a-f-]{36};[0-9]+;[0-9]{1,14};[0-9a-f]{16}$' or left(ticket, 36) <> id
        or right(context, 16) <> left(sha2(concat('unanimo-context', char(10 using ascii), left(context, char_length(context) - 17)), 256), 16) then
        signal sqlstate '45000' set message_text = 'unanimo: the context is damaged: pass the header unanimo-context on unchanged';
    elseif substring_index(substring_index(context, ';', 5), ';', -1) = 0 then
        signal sqlstate '45000' set message_text = 'unanimo: the deadline of the transaction has passed: give it a timeout that covers all calls';
    elseif coalesce(is_used_lock(concat(lock_name, 0)), is_used_lock(concat(lock_name, 1)), is_used_lock(concat(lock_name, 2))) is null then
        signal sqlstate '45000' set message_text = 'unanimo: no agent serves this participant in this database: start one with `unanimo agent`, or check the names';
    end if;
    insert into unanimo_ticket_marks values (owner, ticket);
    set @unanimo_transaction = id, @unanimo_lock_timeout = coalesce(@unanimo_lock_timeout, @@innodb_lock_wait_timeout);
    set innodb_lock_wait_timeout = 1;
end

create procedure if not exists unanimo_leave()
begin
    set innodb_lock_wait_timeout = cast(coalesce(@unanimo_lock_timeout, @@innodb_lock_wait_timeout) as unsigned);
    set @unanimo_transaction = null, @unanimo_lock_timeout = null;
    start transaction read only;
end

create procedure if not exists unanimo_send(topic text character set utf8mb4, message_key text character set utf8mb4, kind text character set utf8mb4, payload longblob)
sql security invoker
begin
    declare key_hash bigint default cast(cast(conv(left(sha2(concat(topic, char(10 using utf8mb4), message_key), 256), 16), 16, 10) as unsigned) as signed);
    declare id char(36) character set ascii default uuid();
    declare own bigint default conv(left(sha2(id, 256), 15), 16, 10) + 1;
    if topic = '' or kind = '' or concat(topic, message_key, kind) regexp '[[:cntrl:]]'
        or greatest(char_length(topic), char_length(message_key), char_length(kind)) > 255 then
        signal sqlstate '45000' set message_text = 'unanimo: a message needs a topic and a type; these and its key have at most 255 characters, and no control characters';
    end if;
    insert into unanimo_outbox_keys (hash, fence) values (key_hash, -own), (key_hash, own), (key_hash, 0) on duplicate key update turns = turns + 1;
    insert into unanimo_outbox (transaction, id, aggregatetype, aggregateid, type, payload)
    select @unanimo_transaction, id, topic, message_key, kind, payload
    from unanimo_outbox_turns where slot = crc32(concat(topic, ' ', message_key)) & 4095 lock in share mode;
    if row_count() = 0 then
        signal sqlstate '45000' set message_text = 'unanimo: the table unanimo_outbox_turns lacks its rows: start the relay, which adds them';
    end if;
end
