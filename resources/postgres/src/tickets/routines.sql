-- The functions that services call. docs/reference/tickets.md has their contract.
-- Each start of an agent replaces them, unless a later release has recorded a higher version: see mod.rs.

-- Services need no privilege on the library's tables, because this part runs as the agent's role.
create or replace function unanimo_issue(owner text, ticket text, service name) returns void
language plpgsql security definer set search_path from current as $$
begin
    if not exists (select from unanimo_processes where participant = owner and seen > clock_timestamp() - interval '5 seconds') then
        raise 'unanimo: no agent serves % in this database: start one with `unanimo agent`, or check the names of cluster and participant',
            owner using errcode = '55000';
    end if;
    if not pg_has_role(current_user, service, case when current_setting('server_version_num')::int < 160000 then 'member' else 'set' end) then
        raise 'unanimo: the agent could not commit a transaction of the role %: run `grant % to %`',
            service, quote_ident(service), quote_ident(current_user) using errcode = '42501';
    end if;
    insert into unanimo_ticket_marks values (owner, ticket);
end $$;

create or replace function unanimo_join(context text, participant text) returns text
language plpgsql set search_path from current as $$
declare
    field text[] := string_to_array(context, ';');
    owner text := field[2] || '/' || participant;
    ticket text;
begin
    if context is null or context !~ '^1;[^;]+;[0-9a-f-]{36};[0-9]+;[0-9]{1,14};[0-9a-f]{16}$'
        or field[6] <> left(encode(sha256(convert_to(E'unanimo-context\n' || left(context, -17), 'UTF8')), 'hex'), 16) then
        raise 'unanimo: the context is damaged: pass the header unanimo-context on unchanged' using errcode = '22023';
    elsif field[3] !~ '^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$' then
        raise 'unanimo: the id of the transaction is no UUID of version 7: take the context from the begin of a transaction'
            using errcode = '22023';
    elsif field[5]::bigint = 0 then
        raise 'unanimo: the deadline of transaction % has passed: give it a timeout that covers all calls', field[3] using errcode = '22023';
    elsif current_setting('max_prepared_transactions') = '0' then
        raise 'unanimo: max_prepared_transactions is 0: run `alter system set max_prepared_transactions = 200`, and restart the server'
            using errcode = '55000';
    elsif current_setting('unanimo.transaction', true) <> '' then
        raise 'unanimo: this SQL transaction has joined already' using errcode = '25001';
    end if;
    ticket := concat_ws('.', field[3], pg_current_xact_id()::xid, field[5]);
    perform unanimo_issue(owner, ticket, current_user);
    perform set_config('unanimo.transaction', field[3], true);
    if current_setting('lock_timeout') = '0' then
        perform set_config('lock_timeout', '500ms', true);
    end if;
    -- Before a commit the server runs the query of each holdable cursor, and this one fails.
    execute 'declare unanimo_guard cursor with hold for select current_setting(''unanimo.commit_is_forbidden'')';
    return concat_ws('/', 'ticket', owner, ticket);
end $$;

create or replace function unanimo_send(topic text, key text, kind text, payload bytea) returns void
language plpgsql set search_path from current as $$
declare
    lock bigint := ('x' || left(encode(sha256(convert_to(topic || E'\n' || key, 'UTF8')), 'hex'), 16))::bit(64)::bigint;
    -- A UUID of version 7, because an inbox tells a late copy by the time in its id.
    id uuid := lpad(to_hex(floor(extract(epoch from clock_timestamp()) * 1000)::bigint), 12, '0') || '7' || substr(gen_random_uuid()::text, 16);
    part text[];
begin
    foreach part slice 1 in array array[['topic', topic], ['key', key], ['type', kind]] loop
        if coalesce(part[2], '') = '' then
            raise 'unanimo: the message''s % is empty', part[1] using errcode = '22023';
        elsif length(part[2]) > 255 then
            raise 'unanimo: the message''s % has % characters, and the limit is 255', part[1], length(part[2]) using errcode = '22023';
        elsif part[2] ~ '[[:cntrl:]]' then
            raise 'unanimo: the message''s % has a control character, which is not allowed in a header', part[1] using errcode = '22023';
        end if;
    end loop;
    if length(payload) > 8388608 then
        raise 'unanimo: the payload has % bytes, and the limit is 8388608: store the content elsewhere, and send a reference to it',
            length(payload) using errcode = '22023';
    end if;
    insert into unanimo_outbox_keys values (lock) on conflict (hash) do update set hash = excluded.hash where false;
    if current_setting('synchronous_commit') = 'off' then
        perform set_config('synchronous_commit', 'on', true);
    end if;
    insert into unanimo_outbox (transaction, id, aggregatetype, aggregateid, type, payload)
    values (nullif(current_setting('unanimo.transaction', true), '')::uuid, id, topic, key, kind, coalesce(payload, ''));
end $$;

grant execute on function unanimo_issue, unanimo_join, unanimo_send to public;
