create role service login; create role agent login in role service;
-- new session
create database stock owner agent;
-- new session
-- as postgres@stock
SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;
CREATE FUNCTION public.unanimo_issue(owner text, ticket text, service name) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    AS $$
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
ALTER FUNCTION public.unanimo_issue(owner text, ticket text, service name) OWNER TO agent;
CREATE FUNCTION public.unanimo_join(context text, participant text) RETURNS text
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $_$
declare
    field text[] := string_to_array(context, ';');
    owner text := field[2] || '/' || participant;
    ticket text;
begin
    if context is null or context !~ '^1;[^;]+;[0-9a-f-]{36};[0-9]+;[0-9]{1,14};[0-9a-f]{16}$'
        or field[6] <> left(encode(sha256(convert_to(E'unanimo-context\n' || left(context, -17), 'UTF8')), 'hex'), 16) then
        raise 'unanimo: the context is damaged: pass the header unanimo-context on unchanged' using errcode = '22023';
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
end $_$;
ALTER FUNCTION public.unanimo_join(context text, participant text) OWNER TO agent;
CREATE FUNCTION public.unanimo_send(topic text, key text, kind text, payload bytea) RETURNS void
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
declare
    lock bigint := ('x' || left(encode(sha256(convert_to(topic || E'\n' || key, 'UTF8')), 'hex'), 16))::bit(64)::bigint;
begin
    if topic = '' or kind = '' or topic || key || kind ~ '[[:cntrl:]]' then
        raise 'unanimo: a message needs a topic and a type, and these and its key must have no control characters' using errcode = '22023';
    end if;
    insert into unanimo_outbox_keys values (lock) on conflict (hash) do update set hash = excluded.hash where false;
    if current_setting('synchronous_commit') = 'off' then
        perform set_config('synchronous_commit', 'on', true);
    end if;
    insert into unanimo_outbox (transaction, id, aggregatetype, aggregateid, type, payload)
    values (nullif(current_setting('unanimo.transaction', true), '')::uuid, gen_random_uuid(), topic, key, kind, payload);
end $$;
ALTER FUNCTION public.unanimo_send(topic text, key text, kind text, payload bytea) OWNER TO agent;
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE public.effects (
    effect character varying(200) NOT NULL
);
ALTER TABLE public.effects OWNER TO agent;
CREATE TABLE public.unanimo_claims (
    participant text NOT NULL COLLATE pg_catalog."C",
    ticket text NOT NULL COLLATE pg_catalog."C",
    is_void boolean NOT NULL
);
ALTER TABLE public.unanimo_claims OWNER TO agent;
CREATE TABLE public.unanimo_marks (
    participant text NOT NULL COLLATE pg_catalog."C",
    transaction uuid NOT NULL,
    prepared_by text NOT NULL,
    request text
);
ALTER TABLE public.unanimo_marks OWNER TO agent;
CREATE TABLE public.unanimo_migrations (
    table_group text NOT NULL,
    version integer NOT NULL,
    min_version integer DEFAULT 1 NOT NULL,
    recorded timestamp with time zone DEFAULT now() NOT NULL
);
ALTER TABLE public.unanimo_migrations OWNER TO agent;
CREATE TABLE public.unanimo_outbox (
    id uuid NOT NULL,
    aggregatetype character varying(255) NOT NULL,
    aggregateid character varying(255) NOT NULL,
    type character varying(255) NOT NULL,
    payload bytea,
    "position" bigint NOT NULL,
    "time" timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    trace_parent character varying(255),
    transaction uuid,
    written_by xid8 DEFAULT pg_current_xact_id() NOT NULL,
    content_type character varying(255),
    headers text
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='20000', autovacuum_vacuum_cost_delay='0');
ALTER TABLE public.unanimo_outbox OWNER TO agent;
CREATE TABLE public.unanimo_outbox_keys (
    hash bigint NOT NULL
);
ALTER TABLE public.unanimo_outbox_keys OWNER TO agent;
ALTER TABLE public.unanimo_outbox ALTER COLUMN "position" ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.unanimo_outbox_position_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.unanimo_outbox_refused (
    aggregatetype character varying(255) NOT NULL,
    aggregateid character varying(255) NOT NULL,
    "position" bigint NOT NULL,
    reason text NOT NULL,
    "time" timestamp with time zone DEFAULT now() NOT NULL,
    is_released boolean DEFAULT false NOT NULL
);
ALTER TABLE public.unanimo_outbox_refused OWNER TO agent;
CREATE TABLE public.unanimo_participants (
    participant text NOT NULL COLLATE pg_catalog."C",
    generation bigint NOT NULL,
    "position" bigint NOT NULL,
    server_run bigint NOT NULL,
    is_confirmed boolean NOT NULL,
    cluster_identity text,
    closed_below uuid,
    bucket bigint DEFAULT 0 NOT NULL
);
ALTER TABLE public.unanimo_participants OWNER TO agent;
CREATE TABLE public.unanimo_processes (
    participant text NOT NULL COLLATE pg_catalog."C",
    process text NOT NULL,
    address text NOT NULL,
    seen timestamp with time zone NOT NULL
);
ALTER TABLE public.unanimo_processes OWNER TO agent;
CREATE TABLE public.unanimo_promises (
    participant text NOT NULL COLLATE pg_catalog."C",
    transaction uuid NOT NULL,
    "position" bigint NOT NULL,
    record bytea NOT NULL
);
ALTER TABLE public.unanimo_promises OWNER TO agent;
CREATE TABLE public.unanimo_reservations (
    participant text NOT NULL COLLATE pg_catalog."C",
    transaction uuid NOT NULL,
    reserved_by text NOT NULL,
    reserved timestamp with time zone NOT NULL,
    request text,
    operation bytea
);
ALTER TABLE public.unanimo_reservations OWNER TO agent;
CREATE TABLE public.unanimo_ticket_marks (
    participant text NOT NULL COLLATE pg_catalog."C",
    ticket text NOT NULL COLLATE pg_catalog."C"
);
ALTER TABLE public.unanimo_ticket_marks OWNER TO agent;
INSERT INTO public.effects VALUES ('ticket-marked');
INSERT INTO public.effects VALUES ('ticket-applied');
INSERT INTO public.unanimo_claims VALUES ('stored/postgres-agent', '01a2fb6f-59b0-70c1-84c0-a200dc6725a5.1022.300000', true);
INSERT INTO public.unanimo_claims VALUES ('stored/postgres-agent', '01a2fb6f-59f8-756a-8ffb-9821b0ca558d.1024.300000', false);
INSERT INTO public.unanimo_claims VALUES ('stored/postgres-agent', '01a2fb6f-5a19-711c-8d1b-64b216252250.1026.300000', false);
INSERT INTO public.unanimo_claims VALUES ('stored/postgres-agent', '01a2fb6f-5a4c-778f-bc0c-82ae944689fa.1032.300000', false);
INSERT INTO public.unanimo_claims VALUES ('stored/postgres-agent', '01a2fb6f-5a86-7b04-9ad3-408b96a3ee7f.1036.300000', false);
INSERT INTO public.unanimo_migrations VALUES ('branches', 1, 1, '2027-01-09 17:11:47.362591+00');
INSERT INTO public.unanimo_migrations VALUES ('journal', 1, 1, '2027-01-09 17:11:47.382491+00');
INSERT INTO public.unanimo_migrations VALUES ('journal', 2, 1, '2027-01-09 17:11:47.382491+00');
INSERT INTO public.unanimo_migrations VALUES ('tickets', 1, 1, '2027-01-09 17:11:47.439917+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 2, 1, '2027-01-09 17:11:47.457845+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 1, 1, '2027-01-09 17:11:47.457845+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 3, 1, '2027-01-09 17:11:47.457845+00');
INSERT INTO public.unanimo_migrations VALUES ('reservations', 1, 1, '2027-01-09 17:11:47.477434+00');
INSERT INTO public.unanimo_outbox VALUES ('414889a5-1f28-4b17-ad6d-d77ce939b00c', 'sales', 'ticket-marked', 'Sold', '\x00ff', 2, '2027-01-09 17:11:48.485486+00', NULL, '01a2fb6f-59f8-756a-8ffb-9821b0ca558d', '1024', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('a82cc9f5-fa11-42aa-8e8e-a607ed902c5a', 'sales', 'ticket-applied', 'Sold', '\x00ff', 8, '2027-01-09 17:11:49.959075+00', NULL, '01a2fb6f-5fb2-71c8-9816-7ea308ce83cc', '1108', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-1916798303964583712);
INSERT INTO public.unanimo_outbox_keys VALUES (1754000623601222264);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-agent/kind', 0, 0, 0, false, 'Postgres::reservation', NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-agent', 7300226714, 6, 1799514699010619, true, 'd76563b5c45ec86e1b4a0b67f7a68676', '01a2f634-0de0-7000-8000-000000000000', 0);
INSERT INTO public.unanimo_participants VALUES ('', 0, 0, 0, false, NULL, NULL, 0);
INSERT INTO public.unanimo_processes VALUES ('stored/postgres-agent', '6710d37e', '127.0.0.2:10912', '2027-01-09 17:11:49.55458+00');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-agent', '01a2fb6f-59f8-756a-8ffb-9821b0ca558d', 1, '\x3a85010a1001a2fb6f59f8756a8ffb9821b0ca558d120673746f7265641a250a04676174650a0d6d6172696164622d6167656e740a0e706f7374677265732d6167656e742220c2a47554ae8dd7d05d2ea91030fa6da60aa367ed254f11784b38558598d3ed6a2a0030968cbedbaf3438c2b4bddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-agent', '01a2fb6f-5a19-711c-8d1b-64b216252250', 2, '\x3a85010a1001a2fb6f5a19711c8d1b64b216252250120673746f7265641a250a04676174650a0d6d6172696164622d6167656e740a0e706f7374677265732d6167656e742220c2a47554ae8dd7d05d2ea91030fa6da6c7ed3e1b1dbb3fb1f5cd87dbacb741ca2a0030bf8cbedbaf3438e0b4bddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-agent', '01a2fb6f-5a4c-778f-bc0c-82ae944689fa', 3, '\x3a85010a1001a2fb6f5a4c778fbc0c82ae944689fa120673746f7265641a250a04676174650a0d6d6172696164622d6167656e740a0e706f7374677265732d6167656e742220c2a47554ae8dd7d05d2ea91030fa6da66e081f66cf9d1515053a1b3f1607a0812a0030828dbedbaf34389cb5bddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-agent', '01a2fb6f-5a86-7b04-9ad3-408b96a3ee7f', 4, '\x3a85010a1001a2fb6f5a867b049ad3408b96a3ee7f120673746f7265641a250a04676174650a0d6d6172696164622d6167656e740a0e706f7374677265732d6167656e742220c2a47554ae8dd7d05d2ea91030fa6da65ec2f423eb3d62e60c3685021e3f314f2a0030ed8dbedbaf3438a9b6bddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-agent', '01a2fb6f-59f8-756a-8ffb-9821b0ca558d', '6710d37e', '2027-01-09 17:11:48.528561+00', 'c2a47554ae8dd7d05d2ea91030fa6da60aa367ed254f11784b38558598d3ed6a', '\x7b22636c61696d223a5b2230316132666236662d353966382d373536612d386666622d3938323162306361353538642e313032342e333030303030225d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-agent', '01a2fb6f-5a19-711c-8d1b-64b216252250', '6710d37e', '2027-01-09 17:11:48.563806+00', 'c2a47554ae8dd7d05d2ea91030fa6da6c7ed3e1b1dbb3fb1f5cd87dbacb741ca', '\x7b22636c61696d223a5b2230316132666236662d356131392d373131632d386431622d3634623231363235323235302e313032362e333030303030225d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-agent', '01a2fb6f-5a4c-778f-bc0c-82ae944689fa', '6710d37e', '2027-01-09 17:11:48.626188+00', 'c2a47554ae8dd7d05d2ea91030fa6da66e081f66cf9d1515053a1b3f1607a081', '\x7b22636c61696d223a5b2230316132666236662d356134632d373738662d626330632d3832616539343436383966612e313033322e333030303030225d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-agent', '01a2fb6f-5a86-7b04-9ad3-408b96a3ee7f', '6710d37e', '2027-01-09 17:11:48.757413+00', 'c2a47554ae8dd7d05d2ea91030fa6da65ec2f423eb3d62e60c3685021e3f314f', '\x7b22636c61696d223a5b2230316132666236662d356138362d376230342d396164332d3430386239366133656537662e313033362e333030303030225d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-agent', '01a2fb6f-5fb2-71c8-9816-7ea308ce83cc', '6710d37e', '2027-01-09 17:11:49.982724+00', 'c2a47554ae8dd7d05d2ea91030fa6da6794d872b7fe2c23413f4cfab7dcb89db', NULL);
INSERT INTO public.unanimo_ticket_marks VALUES ('stored/postgres-agent', '01a2fb6f-59f8-756a-8ffb-9821b0ca558d.1024.300000');
SELECT pg_catalog.setval('public.unanimo_outbox_position_seq', 8, true);
ALTER TABLE ONLY public.unanimo_claims
    ADD CONSTRAINT unanimo_claims_pkey PRIMARY KEY (participant, ticket);
ALTER TABLE ONLY public.unanimo_marks
    ADD CONSTRAINT unanimo_marks_pkey PRIMARY KEY (participant, transaction);
ALTER TABLE ONLY public.unanimo_outbox_keys
    ADD CONSTRAINT unanimo_outbox_keys_pkey PRIMARY KEY (hash);
ALTER TABLE ONLY public.unanimo_outbox
    ADD CONSTRAINT unanimo_outbox_pkey PRIMARY KEY ("position");
ALTER TABLE ONLY public.unanimo_outbox_refused
    ADD CONSTRAINT unanimo_outbox_refused_pkey PRIMARY KEY (aggregatetype, aggregateid);
ALTER TABLE ONLY public.unanimo_participants
    ADD CONSTRAINT unanimo_participants_pkey PRIMARY KEY (participant, bucket);
ALTER TABLE ONLY public.unanimo_processes
    ADD CONSTRAINT unanimo_processes_pkey PRIMARY KEY (participant, process);
ALTER TABLE ONLY public.unanimo_promises
    ADD CONSTRAINT unanimo_promises_pkey PRIMARY KEY (participant, transaction);
ALTER TABLE ONLY public.unanimo_reservations
    ADD CONSTRAINT unanimo_reservations_pkey PRIMARY KEY (participant, transaction);
ALTER TABLE ONLY public.unanimo_ticket_marks
    ADD CONSTRAINT unanimo_ticket_marks_pkey PRIMARY KEY (participant, ticket);
CREATE INDEX unanimo_outbox_released ON public.unanimo_outbox_refused USING btree (is_released) WHERE is_released;
CREATE INDEX unanimo_outbox_written_by ON public.unanimo_outbox USING btree (written_by);
CREATE INDEX unanimo_reservations_waiting ON public.unanimo_reservations USING btree (participant, transaction) WHERE (operation IS NOT NULL);
GRANT SELECT,INSERT,UPDATE ON TABLE public.effects TO service;
GRANT SELECT,INSERT,UPDATE ON TABLE public.unanimo_claims TO service;
GRANT SELECT,INSERT,UPDATE ON TABLE public.unanimo_marks TO service;
GRANT SELECT,INSERT,UPDATE ON TABLE public.unanimo_migrations TO service;
GRANT SELECT ON TABLE public.unanimo_migrations TO PUBLIC;
GRANT SELECT,INSERT,UPDATE ON TABLE public.unanimo_outbox TO service;
GRANT SELECT,INSERT,UPDATE ON TABLE public.unanimo_outbox_keys TO service;
GRANT SELECT,INSERT,UPDATE ON TABLE public.unanimo_outbox_refused TO service;
GRANT SELECT,INSERT,UPDATE ON TABLE public.unanimo_participants TO service;
GRANT SELECT,INSERT,UPDATE ON TABLE public.unanimo_processes TO service;
GRANT SELECT,INSERT,UPDATE ON TABLE public.unanimo_promises TO service;
GRANT SELECT,INSERT,UPDATE ON TABLE public.unanimo_reservations TO service;
GRANT SELECT,INSERT,UPDATE ON TABLE public.unanimo_ticket_marks TO service;
ALTER DEFAULT PRIVILEGES FOR ROLE agent GRANT SELECT,INSERT,UPDATE ON TABLES  TO service;
-- new session
-- as postgres@stock
update unanimo_processes set seen = seen + interval '365000 days';
-- new session
do $$ begin while pg_current_xact_id()::text::bigint < 1026 - 1 loop commit; end loop; end $$;
-- new session
-- as service@stock
begin;
select unanimo_join('1;stored;01a2fb6f-5a19-711c-8d1b-64b216252250;1799515008505;300000;1e2a6f60cc900af8', 'postgres-agent');
insert into effects values ('ticket-decided');
select unanimo_send('sales', 'ticket-decided', 'Sold', '\x00ff');
close unanimo_guard; prepare transaction 'ticket/stored/postgres-agent/01a2fb6f-5a19-711c-8d1b-64b216252250.1026.300000';
-- new session
do $$ begin while pg_current_xact_id()::text::bigint < 1032 - 1 loop commit; end loop; end $$;
-- new session
-- as service@stock
begin;
select unanimo_join('1;stored;01a2fb6f-5a4c-778f-bc0c-82ae944689fa;1799515008556;300000;3373f7597d43ecf7', 'postgres-agent');
insert into effects values ('ticket-prepared');
select unanimo_send('sales', 'ticket-prepared', 'Sold', '\x00ff');
close unanimo_guard; prepare transaction 'ticket/stored/postgres-agent/01a2fb6f-5a4c-778f-bc0c-82ae944689fa.1032.300000';
-- new session
do $$ begin while pg_current_xact_id()::text::bigint < 1036 - 1 loop commit; end loop; end $$;
-- new session
-- as service@stock
begin;
select unanimo_join('1;stored;01a2fb6f-5a86-7b04-9ad3-408b96a3ee7f;1799515008614;300000;8d69ce5d3a191a08', 'postgres-agent');
insert into effects values ('ticket-unvoted');
select unanimo_send('sales', 'ticket-unvoted', 'Sold', '\x00ff');
close unanimo_guard; prepare transaction 'ticket/stored/postgres-agent/01a2fb6f-5a86-7b04-9ad3-408b96a3ee7f.1036.300000';
-- new session
do $$ begin while pg_current_xact_id()::text::bigint < 1041 - 1 loop commit; end loop; end $$;
-- new session
-- as service@stock
begin;
select unanimo_join('1;stored;01a2fb6f-5ad3-7ae1-ae2d-4e1d252ce92d;1799515008691;300000;65df01278d2ade73', 'postgres-agent');
insert into effects values ('ticket-unclaimed');
select unanimo_send('sales', 'ticket-unclaimed', 'Sold', '\x00ff');
close unanimo_guard; prepare transaction 'ticket/stored/postgres-agent/01a2fb6f-5ad3-7ae1-ae2d-4e1d252ce92d.1041.300000';
-- new session
do $$ begin while pg_current_xact_id()::text::bigint < 1047 - 1 loop commit; end loop; end $$;
-- new session
-- as service@stock
begin;
select unanimo_join('1;stored;01a2fb6f-5a19-711c-8d1b-64b216252250;1799515008505;300000;1e2a6f60cc900af8', 'postgres-agent');
insert into effects values ('ticket-repeated');
select unanimo_send('sales', 'ticket-repeated', 'Sold', '\x00ff');
close unanimo_guard; prepare transaction 'ticket/stored/postgres-agent/01a2fb6f-5a19-711c-8d1b-64b216252250.1047.300000';
-- new session
-- as postgres@stock
update unanimo_processes set seen = seen - interval '365000 days';
-- new session
SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE public.accounts (
    name character varying(64) NOT NULL,
    cents bigint NOT NULL,
    pending_debits bigint DEFAULT 0 NOT NULL,
    pending_credits bigint DEFAULT 0 NOT NULL
);
ALTER TABLE public.accounts OWNER TO postgres;
CREATE TABLE public.effects (
    effect character varying(200) NOT NULL
);
ALTER TABLE public.effects OWNER TO postgres;
CREATE TABLE public.entries (
    transaction_id character varying(36) NOT NULL,
    name character varying(64) NOT NULL,
    cents bigint NOT NULL
);
ALTER TABLE public.entries OWNER TO postgres;
CREATE TABLE public.unanimo_bindings (
    participant text NOT NULL COLLATE pg_catalog."C",
    folder bigint NOT NULL,
    version bigint NOT NULL
);
ALTER TABLE public.unanimo_bindings OWNER TO postgres;
CREATE TABLE public.unanimo_blocked_keys (
    consumer text NOT NULL COLLATE pg_catalog."C",
    lane text NOT NULL COLLATE pg_catalog."C",
    attempts bigint NOT NULL,
    error text NOT NULL,
    since bigint NOT NULL,
    due bigint NOT NULL
);
ALTER TABLE public.unanimo_blocked_keys OWNER TO postgres;
CREATE TABLE public.unanimo_dead_letters (
    number bigint NOT NULL,
    consumer text NOT NULL COLLATE pg_catalog."C",
    lane text NOT NULL COLLATE pg_catalog."C",
    mark text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL,
    source text NOT NULL,
    topic text NOT NULL,
    message_key text NOT NULL,
    kind text NOT NULL,
    made_at bigint NOT NULL,
    trace_parent text,
    transaction text,
    payload bytea NOT NULL,
    unreadable text,
    headers text
);
ALTER TABLE public.unanimo_dead_letters OWNER TO postgres;
ALTER TABLE public.unanimo_dead_letters ALTER COLUMN number ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.unanimo_dead_letters_number_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.unanimo_holds (
    participant text NOT NULL COLLATE pg_catalog."C",
    hold text NOT NULL COLLATE pg_catalog."C",
    operation bytea NOT NULL,
    expires timestamp with time zone NOT NULL,
    transaction uuid
);
ALTER TABLE public.unanimo_holds OWNER TO postgres;
CREATE TABLE public.unanimo_http_responses (
    id_high bigint NOT NULL,
    id_low bigint NOT NULL,
    created timestamp with time zone DEFAULT now() NOT NULL,
    response bytea NOT NULL
);
ALTER TABLE public.unanimo_http_responses OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_00 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_00 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_01 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_01 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_02 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_02 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_03 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_03 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_04 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_04 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_05 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_05 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_06 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_06 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_07 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_07 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_08 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_08 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_09 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_09 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_10 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_10 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_11 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_11 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_12 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_12 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_13 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_13 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_14 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_14 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_15 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_15 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_16 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_16 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_17 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_17 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_18 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_18 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_19 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_19 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_20 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_20 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_21 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_21 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_22 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_22 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_23 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_23 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_24 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_24 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_25 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_25 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_26 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_26 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_27 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_27 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_28 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_28 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_29 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_29 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_30 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_30 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_31 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_31 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_32 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_32 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_33 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_33 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_34 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_34 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_35 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_35 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_36 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_36 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_37 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_37 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_38 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_38 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_39 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_inbox_39 OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_offsets (
    consumer text NOT NULL COLLATE pg_catalog."C",
    log text NOT NULL COLLATE pg_catalog."C",
    next_offset bigint NOT NULL,
    from_offset bigint NOT NULL
);
ALTER TABLE public.unanimo_inbox_offsets OWNER TO postgres;
CREATE TABLE public.unanimo_inbox_windows (
    consumer text NOT NULL COLLATE pg_catalog."C",
    days bigint NOT NULL,
    last_day bigint NOT NULL
);
ALTER TABLE public.unanimo_inbox_windows OWNER TO postgres;
CREATE TABLE public.unanimo_marks (
    participant text NOT NULL COLLATE pg_catalog."C",
    transaction uuid NOT NULL,
    prepared_by text NOT NULL,
    request text
);
ALTER TABLE public.unanimo_marks OWNER TO postgres;
CREATE TABLE public.unanimo_migrations (
    table_group text NOT NULL,
    version integer NOT NULL,
    min_version integer DEFAULT 1 NOT NULL,
    recorded timestamp with time zone DEFAULT now() NOT NULL
);
ALTER TABLE public.unanimo_migrations OWNER TO postgres;
CREATE TABLE public.unanimo_outbox (
    id uuid NOT NULL,
    aggregatetype character varying(255) NOT NULL,
    aggregateid character varying(255) NOT NULL,
    type character varying(255) NOT NULL,
    payload bytea,
    "position" bigint NOT NULL,
    "time" timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    trace_parent character varying(255),
    transaction uuid,
    written_by xid8 DEFAULT pg_current_xact_id() NOT NULL,
    content_type character varying(255),
    headers text
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='20000', autovacuum_vacuum_cost_delay='0');
ALTER TABLE public.unanimo_outbox OWNER TO postgres;
CREATE TABLE public.unanimo_outbox_keys (
    hash bigint NOT NULL
);
ALTER TABLE public.unanimo_outbox_keys OWNER TO postgres;
ALTER TABLE public.unanimo_outbox ALTER COLUMN "position" ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.unanimo_outbox_position_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.unanimo_outbox_refused (
    aggregatetype character varying(255) NOT NULL,
    aggregateid character varying(255) NOT NULL,
    "position" bigint NOT NULL,
    reason text NOT NULL,
    "time" timestamp with time zone DEFAULT now() NOT NULL,
    is_released boolean DEFAULT false NOT NULL
);
ALTER TABLE public.unanimo_outbox_refused OWNER TO postgres;
CREATE TABLE public.unanimo_participants (
    participant text NOT NULL COLLATE pg_catalog."C",
    generation bigint NOT NULL,
    "position" bigint NOT NULL,
    server_run bigint NOT NULL,
    is_confirmed boolean NOT NULL,
    cluster_identity text,
    closed_below uuid,
    bucket bigint DEFAULT 0 NOT NULL
);
ALTER TABLE public.unanimo_participants OWNER TO postgres;
CREATE TABLE public.unanimo_processes (
    participant text NOT NULL COLLATE pg_catalog."C",
    process text NOT NULL,
    address text NOT NULL,
    seen timestamp with time zone NOT NULL
);
ALTER TABLE public.unanimo_processes OWNER TO postgres;
CREATE TABLE public.unanimo_promises (
    participant text NOT NULL COLLATE pg_catalog."C",
    transaction uuid NOT NULL,
    "position" bigint NOT NULL,
    record bytea NOT NULL
);
ALTER TABLE public.unanimo_promises OWNER TO postgres;
CREATE TABLE public.unanimo_reservations (
    participant text NOT NULL COLLATE pg_catalog."C",
    transaction uuid NOT NULL,
    reserved_by text NOT NULL,
    reserved timestamp with time zone NOT NULL,
    request text,
    operation bytea
);
ALTER TABLE public.unanimo_reservations OWNER TO postgres;
CREATE TABLE public.unanimo_sagas (
    saga text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL COLLATE pg_catalog."C",
    step text NOT NULL,
    since bigint NOT NULL,
    revision bigint NOT NULL,
    effects text NOT NULL,
    reason text,
    state bytea NOT NULL,
    due bigint NOT NULL,
    begun bigint DEFAULT 1 NOT NULL
);
ALTER TABLE public.unanimo_sagas OWNER TO postgres;
INSERT INTO public.accounts VALUES ('ann', 6000, 321, 0);
INSERT INTO public.accounts VALUES ('bob', 4000, 0, 321);
INSERT INTO public.effects VALUES ('ordered lamp');
INSERT INTO public.effects VALUES ('saga finished reserved');
INSERT INTO public.effects VALUES ('saga finished delivered');
INSERT INTO public.effects VALUES ('saga waiting reserved');
INSERT INTO public.effects VALUES ('saga charging reserved');
INSERT INTO public.effects VALUES ('saga refunding reserved');
INSERT INTO public.effects VALUES ('postgres-prepared applied sold');
INSERT INTO public.effects VALUES ('postgres-prepared-folder applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving applied reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder applied reserved');
INSERT INTO public.effects VALUES ('postgres-reserving applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving-folder applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving-folder open reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder expired reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder held-decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder held-prepared reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder held-unvoted reserved');
INSERT INTO public.effects VALUES ('postgres-reserving open reserved');
INSERT INTO public.effects VALUES ('postgres-reserving expired reserved');
INSERT INTO public.effects VALUES ('postgres-reserving held-decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving held-prepared reserved');
INSERT INTO public.effects VALUES ('postgres-reserving held-unvoted reserved');
INSERT INTO public.effects VALUES ('postgres-reserving result-prepared reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder result-prepared reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder unvoted reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder result-decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving unvoted reserved');
INSERT INTO public.effects VALUES ('postgres-reserving result-decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder result-unvoted reserved');
INSERT INTO public.effects VALUES ('postgres-reserving result-unvoted reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder prepared reserved');
INSERT INTO public.effects VALUES ('postgres-reserving prepared reserved');
INSERT INTO public.effects VALUES ('gate ticket-applied sold');
INSERT INTO public.effects VALUES ('gate result-applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving result-applied reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder result-applied reserved');
INSERT INTO public.effects VALUES ('postgres-prepared result-applied sold');
INSERT INTO public.effects VALUES ('postgres-prepared-folder result-applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving-folder result-applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving result-applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving last reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder last reserved');
INSERT INTO public.effects VALUES ('postgres-prepared last sold');
INSERT INTO public.effects VALUES ('postgres-prepared-folder last sold');
INSERT INTO public.effects VALUES ('postgres-reserving-folder last sold');
INSERT INTO public.effects VALUES ('postgres-reserving last sold');
INSERT INTO public.effects VALUES ('gate result-decided sold');
INSERT INTO public.effects VALUES ('gate ticket-decided sold');
INSERT INTO public.effects VALUES ('gate decided sold');
INSERT INTO public.effects VALUES ('gate held-decided sold');
INSERT INTO public.effects VALUES ('gate ticket-marked sold');
INSERT INTO public.effects VALUES ('gate flaky-retried sold');
INSERT INTO public.entries VALUES ('01a2fb6f-601d-767a-b707-89b74f6424b1', 'ann', -4000);
INSERT INTO public.entries VALUES ('01a2fb6f-601d-767a-b707-89b74f6424b1', 'bob', 4000);
INSERT INTO public.unanimo_bindings VALUES ('stored/postgres-prepared-folder', 4364196951397519240, 2);
INSERT INTO public.unanimo_bindings VALUES ('stored/postgres-reserving-folder', 5246694464198184462, 2);
INSERT INTO public.unanimo_bindings VALUES ('stored/gate', 8312061702293764516, 6);
INSERT INTO public.unanimo_blocked_keys VALUES ('billing', 'key Käufer 7', 1, 'the printer is on fire', 1799514703974065, 9223372036854775807);
INSERT INTO public.unanimo_blocked_keys VALUES ('billing', 'unreadable orders position 9', 0, 'the message is unreadable: it has no id', 1799514704016411, 9223372036854775807);
INSERT INTO public.unanimo_blocked_keys VALUES ('checkout', 'saga charging', 1, 'the provider is down, key checkout/charge/01a2fb6f4a077019b9ce9021a0a34d14/charging', 1799514704479514, 9223372036854775807);
INSERT INTO public.unanimo_blocked_keys VALUES ('checkout', 'saga refunding', 1, 'the provider is down, key checkout/charge:compensation/01a2fb6f4a6977e3978c8e773eebb9ac/refunding', 1799514704648558, 9223372036854775807);
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 'billing', 'key Käufer 7', 'shop dead 1', 'dead 1', 'shop', 'orders', 'Käufer 7', 'OrderPlaced', 1700000000000000, '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01', '01890a5d-ac96-774b-bcce-b302099a8057', '\x00ff275c0a', NULL, '{"ce-dataschema":"urn:shop:2","content-type":"text/plain; charset=utf-8","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 'billing', 'key Käufer 7', 'shop dead 2', 'dead 2', 'shop', 'orders', 'Käufer 7', 'OrderPlaced', 1700000000000000, '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01', '01890a5d-ac96-774b-bcce-b302099a8057', '\x00ff275c0a', NULL, '{"ce-dataschema":"urn:shop:2","content-type":"text/plain; charset=utf-8","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (3, 'billing', 'unreadable orders position 9', 'position 9', 'position 9', '', 'orders', '', '', 0, NULL, NULL, '\xfe', 'it has no id', '{"ce-dataschema":"urn:shop:2","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (4, 'checkout', 'saga charging', '01a2fb6f-4a46-74cc-b7aa-f6ce53dc0eb0.4d9001d32c6a', '01a2fb6f-4a46-74cc-b7aa-f6ce53dc0eb0', 'shop', 'checkout', 'charging', 'unanimo.saga.run', 1799514704454552, NULL, NULL, '\x3333353534343332', NULL, NULL);
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (5, 'checkout', 'saga refunding', '01a2fb6f-4ac0-76ba-94f9-5976a500c5b3.4d9001d32c6a', '01a2fb6f-4ac0-76ba-94f9-5976a500c5b3', 'shop', 'checkout', 'refunding', 'unanimo.saga.run', 1799514704577553, NULL, NULL, '\x313030363633323936', NULL, NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'open', '\x7b226974656d223a226f70656e222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2200-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'open', '\x7b226974656d223a226f70656e222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2200-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'held-unvoted', '\x7b226974656d223a2268656c642d756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2200-01-01 00:00:00+00', '01a2fb6f-5bb2-7349-a9a4-e461fb19aa8a');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'held-unvoted', '\x7b226974656d223a2268656c642d756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2200-01-01 00:00:00+00', '01a2fb6f-5bb2-7349-a9a4-e461fb19aa8a');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'expired', '\x7b226974656d223a2265787069726564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2020-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'expired', '\x7b226974656d223a2265787069726564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2020-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'held-prepared', '\x7b226974656d223a2268656c642d7072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2fb6f-5bb2-7349-a9a4-e45dde185543');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'held-decided', '\x7b226974656d223a2268656c642d64656369646564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2fb6f-5bb2-7349-a9a4-e45eaa041962');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'held-prepared', '\x7b226974656d223a2268656c642d7072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2fb6f-5bb2-7349-a9a4-e45dde185543');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'held-decided', '\x7b226974656d223a2268656c642d64656369646564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2fb6f-5bb2-7349-a9a4-e45eaa041962');
INSERT INTO public.unanimo_http_responses VALUES (-2634019528129975762, -565786034203046901, '2027-01-09 17:11:44.076744+00', '\x012191726a5a09f210e9138f26e04a9789ce36310e730b4d935a66409685436f38fae397d32ae7b721c2d9f36df39c25a8f161c606549408f68c959040750989ad95d320e7cba4262e354371559cc7f31be74bee5a237df668462fbbb7af6b422c36d68e49cc84a7cbd5f957da0ffa1f383ca03dbc008c1aaaee516afbbe3d0362cd1113ae4b6fb955557b3d43de7e1f695de174741a6df0d725a4061eff05f837e172b1dc7474949b8c22177e6adfa91ee788fd5493ea65e7a7536b6e59a0a69af3f529727ebc0397284894b61808277de295fa3357139465cd0830a82617479d800721bf3d839320a4801e27d3c21539b5a994638e1bdb1be081052fe80c7d53ed105722cc');
INSERT INTO public.unanimo_http_responses VALUES (3030345608914541376, -8878317473917458184, '2027-01-09 17:11:44.101177+00', '\x0184d719096c7542602d27d8e10105f5da7db0dd062f6f87873e1f1b73b29e2d06f13dbf07fe49f7429c9d57e2b22d44d99e51e8c49a71c6a808cc381b38f9c142ad2a978014c5d88e79bd44f197585c924eea7d978cdc2df34c79f2217dcb6f8387f247668f7eed23cc268442be06956a2a4161e55c65862ae706b2af96e8894b2a0f26321563e57a25a7ea0fc32d84877d671173a9aa676c800f67110f9687d43d4fd7c114b1a4dc5afeb894b2d048ffdc220b90f7c3ea6b471d41aa3a9d021c11822cc52ba41e4cfc0df7787f78a655b8b611504b03d6a63263eff00890ca82d460b1445c2bbe64b5102b7792af6b8bed1b52639786d6dc1818d02beae7a9d8b373d6f0f5');
INSERT INTO public.unanimo_inbox_00 VALUES ('billing', 'shop undated', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', '8e03978e-40d5-43e8-bc93-6e3a0b3b8c0f', -1000000000);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', '8e03978e-40d5-43e8-bc93-6e3a0b3b8c0f.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'shop current', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'sha256:b85a2cbd41a49ef140c3675cd9b46ae6e4065a1e3a4b12ac9596b855ab25fb02', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'sha256:ab33edb39b5d4aefce0424c566a1b5946766bed20f9bc170bd50b2dfeda9adf5', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'shop old', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'shop undated', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'shop offset 5', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'shop offset 6', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'shop offset 8', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop ticket-applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop last', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop last', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop ticket-decided', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop held-decided', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop ticket-marked', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop flaky-retried', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', '01a2fb6f-4498-7000-8000-000000000001', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', '01a2fb6f-4498-7000-8000-000000000001.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', '8e03978e-40d5-43e8-bc93-6e3a0b3b8c0f', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', '8e03978e-40d5-43e8-bc93-6e3a0b3b8c0f.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', 'shop current', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', 'sha256:b85a2cbd41a49ef140c3675cd9b46ae6e4065a1e3a4b12ac9596b855ab25fb02', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', 'sha256:ab33edb39b5d4aefce0424c566a1b5946766bed20f9bc170bd50b2dfeda9adf5', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4924-72bb-af45-b630f5f40267', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4924-72bb-af45-b630f5f40267.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4971-746a-bc37-f9a984d1bdb4', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4971-746a-bc37-f9a984d1bdb4.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4995-77f6-b597-b002b5839b81', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4995-77f6-b597-b002b5839b81.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-49ae-7441-8305-0009e0ac1736', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-49ae-7441-8305-0009e0ac1736.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-49e9-7390-bc9f-38ec445b6e3b', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-49e9-7390-bc9f-38ec445b6e3b.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-49f7-763e-91ae-8d00e99118b2', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-49f7-763e-91ae-8d00e99118b2.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4a09-76a0-8f21-406fb9127038', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4a09-76a0-8f21-406fb9127038.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4a6b-7700-b150-fd4023275b27', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4a6b-7700-b150-fd4023275b27.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4a9c-737f-bb8e-6d3431c61a8f', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4a9c-737f-bb8e-6d3431c61a8f.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4aa4-7142-91f2-6ae06acb3d5e', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6f-4aa4-7142-91f2-6ae06acb3d5e.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', '8e03978e-40d5-43e8-bc93-6e3a0b3b8c0f', -1000000000);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', '8e03978e-40d5-43e8-bc93-6e3a0b3b8c0f.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'shop current', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'sha256:b85a2cbd41a49ef140c3675cd9b46ae6e4065a1e3a4b12ac9596b855ab25fb02', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'sha256:ab33edb39b5d4aefce0424c566a1b5946766bed20f9bc170bd50b2dfeda9adf5', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'shop old', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'shop undated', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'shop offset 5', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'shop offset 6', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'shop offset 8', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop ticket-applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop last', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop last', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop ticket-marked', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop held-decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop ticket-decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop flaky-retried', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop old', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop offset 5', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop offset 6', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop offset 8', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop ticket-applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop last', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop last', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop ticket-decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop held-decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop ticket-marked', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop flaky-retried', 1);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', -1, 5);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', 6, 5);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', 7, 6);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', 9, 8);
INSERT INTO public.unanimo_inbox_windows VALUES ('billing', 7, 20827);
INSERT INTO public.unanimo_inbox_windows VALUES ('checkout', 7, 20827);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-56d6-73c2-95a0-b90e6b5e676f', '8ed641c1', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-56d6-73c2-95a0-b90e6b5e676f', '00000000', '1d5b0271ee48a4a7b2285b9093ff40c9e654d7827d273abeb646cf87993228ed');
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-5fb2-71c8-9816-7ea308ce83cc', 'ec43bf33', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-601d-767a-b707-89b74f6424b1', 'ec43bf33', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-601d-767a-b707-89b74f6424b1', '00000000', '4710e100641e57e48b92e6ec17d18b9ed6e4469cb98601f2e769392ee9031f58');
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-601d-767a-b707-89b74f6424b1', '8ed641c1', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-61c2-758c-825d-866df97eea64', '00000000', '7699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb2');
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-61c2-758c-825d-866df97eea64', '8ed641c1', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-59f8-756a-8ffb-9821b0ca558d', 'ec43bf33', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', 'ec43bf33', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-5a19-711c-8d1b-64b216252250', 'ec43bf33', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-5bb1-772c-9850-98981729f353', 'ec43bf33', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-5bb2-7349-a9a4-e45eaa041962', 'ec43bf33', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-6515-7206-b69c-0ee2da410bbc', 'ec43bf33', NULL);
INSERT INTO public.unanimo_migrations VALUES ('http', 1, 1, '2027-01-09 17:11:43.643873+00');
INSERT INTO public.unanimo_migrations VALUES ('consumer', 2, 1, '2027-01-09 17:11:43.76555+00');
INSERT INTO public.unanimo_migrations VALUES ('consumer', 1, 1, '2027-01-09 17:11:43.76555+00');
INSERT INTO public.unanimo_migrations VALUES ('sagas', 1, 1, '2027-01-09 17:11:43.773871+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 2, 1, '2027-01-09 17:11:43.790829+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 1, 1, '2027-01-09 17:11:43.790829+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 3, 1, '2027-01-09 17:11:43.790829+00');
INSERT INTO public.unanimo_migrations VALUES ('branches', 1, 1, '2027-01-09 17:11:46.290118+00');
INSERT INTO public.unanimo_migrations VALUES ('bindings', 1, 1, '2027-01-09 17:11:46.335701+00');
INSERT INTO public.unanimo_migrations VALUES ('journal', 1, 1, '2027-01-09 17:11:46.518846+00');
INSERT INTO public.unanimo_migrations VALUES ('journal', 2, 1, '2027-01-09 17:11:46.518846+00');
INSERT INTO public.unanimo_migrations VALUES ('holds', 1, 1, '2027-01-09 17:11:46.562803+00');
INSERT INTO public.unanimo_migrations VALUES ('reservations', 1, 1, '2027-01-09 17:11:46.687799+00');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-4b18-7486-b589-4729fb7bd06a', 'letters', 'blocked', 'Sent', '\x72656675736564', 13, '2027-01-09 17:11:44.667006+00', NULL, NULL, '893', 'text/plain; charset=utf-8', '{"ce-dataschema":"urn:shop:2","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-4b20-74c5-98b1-fa2657ea26a3', 'letters', 'blocked', 'Sent', '\x626568696e64', 14, '2027-01-09 17:11:44.674318+00', NULL, NULL, '894', 'text/plain; charset=utf-8', '{"ce-dataschema":"urn:shop:2","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-4b52-765d-b914-9bb29e4b2645', 'checkout', 'begun', 'unanimo.saga.run', '\x30', 15, '2027-01-09 17:11:44.723186+00', NULL, NULL, '896', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-4b58-762c-b541-29c4d143ce89', 'letters', 'free', 'Sent', '\x6669727374', 16, '2027-01-09 17:11:44.730202+00', NULL, NULL, '897', 'text/plain; charset=utf-8', '{"ce-dataschema":"urn:shop:2","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-4b5e-77b9-b1ce-3932a9fe41a9', 'letters', 'free', 'Sent', '\x7365636f6e64', 17, '2027-01-09 17:11:44.736136+00', NULL, NULL, '898', 'text/plain; charset=utf-8', '{"ce-dataschema":"urn:shop:2","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5734-7520-b804-c94ab7920fb9', 'postgres-prepared', 'applied', 'Sold', '\x', 18, '2027-01-09 17:11:47.769028+00', NULL, '01a2fb6f-56d6-73c2-95a0-b90e6b5e676f', '997', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5735-755c-803f-e300d2f017a6', 'postgres-prepared-folder', 'applied', 'Sold', '\x', 19, '2027-01-09 17:11:47.7702+00', NULL, '01a2fb6f-56d6-73c2-95a0-b90e6b5e676f', '998', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5ff3-741c-b50f-a2bb33f83eef', 'gate', 'ticket-applied', 'Sold', '\x', 32, '2027-01-09 17:11:50.006748+00', NULL, '01a2fb6f-5fb2-71c8-9816-7ea308ce83cc', '1110', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-602d-70f5-a1a4-2f1469b7ccf0', 'gate', 'result-applied', 'Sold', '\x', 33, '2027-01-09 17:11:50.062271+00', NULL, '01a2fb6f-601d-767a-b707-89b74f6424b1', '1112', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-6057-777d-aa32-2718e662718a', 'postgres-prepared', 'result-applied', 'Sold', '\x', 34, '2027-01-09 17:11:50.103343+00', NULL, '01a2fb6f-601d-767a-b707-89b74f6424b1', '1118', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-605c-742e-8a3c-7b5d284aac82', 'postgres-prepared-folder', 'result-applied', 'Sold', '\x', 35, '2027-01-09 17:11:50.108978+00', NULL, '01a2fb6f-601d-767a-b707-89b74f6424b1', '1120', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-61e8-7332-8efc-707ef28b89b9', 'postgres-prepared', 'last', 'Sold', '\x', 36, '2027-01-09 17:11:50.505101+00', NULL, '01a2fb6f-61c2-758c-825d-866df97eea64', '1140', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-61ef-767c-8c14-f21b4d59929a', 'postgres-prepared-folder', 'last', 'Sold', '\x', 37, '2027-01-09 17:11:50.511902+00', NULL, '01a2fb6f-61c2-758c-825d-866df97eea64', '1142', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-627a-73d3-9a1e-fd02b187914d', 'gate', 'ticket-marked', 'Sold', '\x', 38, '2027-01-09 17:11:50.656318+00', NULL, '01a2fb6f-59f8-756a-8ffb-9821b0ca558d', '1150', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-627d-75e8-9aeb-6bd1e8faa864', 'gate', 'ticket-decided', 'Sold', '\x', 39, '2027-01-09 17:11:50.657741+00', NULL, '01a2fb6f-5a19-711c-8d1b-64b216252250', '1147', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-627c-7532-99e7-3e97f3386ee7', 'gate', 'result-decided', 'Sold', '\x', 40, '2027-01-09 17:11:50.660232+00', NULL, '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', '1146', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-627d-75e8-9aeb-6bd22c7bcb00', 'gate', 'decided', 'Sold', '\x', 41, '2027-01-09 17:11:50.660745+00', NULL, '01a2fb6f-5bb1-772c-9850-98981729f353', '1148', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-6281-7499-b260-c397ebcb9b9f', 'gate', 'held-decided', 'Sold', '\x', 42, '2027-01-09 17:11:50.665591+00', NULL, '01a2fb6f-5bb2-7349-a9a4-e45eaa041962', '1149', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-651b-72a4-b5f5-dbc32885e69d', 'gate', 'flaky-retried', 'Sold', '\x', 43, '2027-01-09 17:11:51.323351+00', NULL, '01a2fb6f-6515-7206-b69c-0ee2da410bbc', '1153', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (8726506361209705269);
INSERT INTO public.unanimo_outbox_keys VALUES (494700255589860760);
INSERT INTO public.unanimo_outbox_keys VALUES (8283278621846633325);
INSERT INTO public.unanimo_outbox_keys VALUES (-6522185590269683165);
INSERT INTO public.unanimo_outbox_keys VALUES (-5852390294973760481);
INSERT INTO public.unanimo_outbox_keys VALUES (-4621982730840857969);
INSERT INTO public.unanimo_outbox_keys VALUES (8224946194080132068);
INSERT INTO public.unanimo_outbox_keys VALUES (-8302150267304045195);
INSERT INTO public.unanimo_outbox_keys VALUES (-8092500807512196701);
INSERT INTO public.unanimo_outbox_keys VALUES (4796669582631491285);
INSERT INTO public.unanimo_outbox_keys VALUES (8853977197734064454);
INSERT INTO public.unanimo_outbox_keys VALUES (-1746451356661838290);
INSERT INTO public.unanimo_outbox_keys VALUES (4587225872946754529);
INSERT INTO public.unanimo_outbox_keys VALUES (409411396068189524);
INSERT INTO public.unanimo_outbox_keys VALUES (-3017486166753789424);
INSERT INTO public.unanimo_outbox_keys VALUES (-6016800187119000453);
INSERT INTO public.unanimo_outbox_keys VALUES (2873288459403574886);
INSERT INTO public.unanimo_outbox_keys VALUES (9051944035024615587);
INSERT INTO public.unanimo_outbox_keys VALUES (-6378258551891532890);
INSERT INTO public.unanimo_outbox_keys VALUES (3470210649648211729);
INSERT INTO public.unanimo_outbox_keys VALUES (-8572346569429116150);
INSERT INTO public.unanimo_outbox_refused VALUES ('letters', 'blocked', 13, 'too large', '2027-01-09 17:11:44.7134+00', false);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-prepared/kind', 0, 0, 0, false, 'Postgres::operation', NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-reserving/kind', 0, 0, 0, false, 'Postgres::reservation', NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-escrow/kind', 0, 0, 0, false, 'Postgres::reservation', NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('', 0, 0, 0, false, NULL, NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-escrow', 6680870734, 5, 1799514699010619, true, 'd76563b5c45ec86e1b4a0b67f7a68676', '01a2f634-0de0-7000-8000-000000000000', 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-reserving', 6680870734, 14, 1799514699010619, true, 'd76563b5c45ec86e1b4a0b67f7a68676', '01a2f634-0de0-7000-8000-000000000000', 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-prepared', 6680870734, 11, 1799514699010619, true, 'd76563b5c45ec86e1b4a0b67f7a68676', '01a2f634-0de0-7000-8000-000000000000', 0);
INSERT INTO public.unanimo_processes VALUES ('stored/postgres-reserving', '4b915d82', '127.0.0.2:10906', '2027-01-09 17:11:49.724465+00');
INSERT INTO public.unanimo_processes VALUES ('stored/postgres-prepared', '22fb526a', '127.0.0.2:10904', '2027-01-09 17:11:49.726022+00');
INSERT INTO public.unanimo_processes VALUES ('stored/postgres-escrow', 'c615ae60', '127.0.0.2:10910', '2027-01-09 17:11:50.54857+00');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e461fb19aa8a', 3, '\x3ac2010a1001a2fb6f5bb27349a9a4e461fb19aa8a120673746f7265641a620a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220a489e8b2f1f7f6ca9de9037e92fdaad3f917cad5a070cc814c6486fd2a24f91e2a0030b88cc1dbaf3438a1b8bddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-5bb1-772c-9850-98958e4c1fda', 3, '\x3ad2020a1001a2fb6f5bb1772c985098958e4c1fda120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222016ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee2a0030b18cc1dbaf3438adb8bddbaf344210d76563b5c45ec86e1b4a0b67f7a686764a2c22706f7374677265732d707265706172656420726573756c742d70726570617265642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-5bb1-772c-9850-98958e4c1fda', 4, '\x3ad3020a1001a2fb6f5bb1772c985098958e4c1fda120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222016ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee2a0030af8cc1dbaf343888b9bddbaf344210d76563b5c45ec86e1b4a0b67f7a686764a2d22706f7374677265732d726573657276696e6720726573756c742d70726570617265642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-escrow', '01a2fb6f-5bb1-772c-9850-98958e4c1fda', 1, '\x3aa4020a1001a2fb6f5bb1772c985098958e4c1fda120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222016ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee2a0030cc8cc1dbaf3438d4b8bddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e45dde185543', 5, '\x3ac2010a1001a2fb6f5bb27349a9a4e45dde185543120673746f7265641a620a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c64657222200b73f15a7d9fe88b825cba48e3457ad796238fc542ee6849496e9511606de6fa2a0030b48cc1dbaf34388bb9bddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e45eaa041962', 6, '\x3ac2010a1001a2fb6f5bb27349a9a4e45eaa041962120673746f7265641a620a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220f73a41f4e98ceaee06490235d07a03bd4d110c9fda8dd7735b4c78b3396c17392a0030b88cc1dbaf343890b9bddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e45f359ba75b', 7, '\x3a83020a1001a2fb6f5bb27349a9a4e45f359ba75b120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222000a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c2a0030b58cc1dbaf3438ecbabddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-5bb1-772c-9850-98981729f353', 8, '\x3a83020a1001a2fb6f5bb1772c985098981729f353120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222009c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d82512a0030b08cc1dbaf3438f9babddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-5bb1-772c-9850-989789bed41e', 9, '\x3ad2020a1001a2fb6f5bb1772c9850989789bed41e120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c702a0030b08cc1dbaf343888bbbddbaf344210d76563b5c45ec86e1b4a0b67f7a686764a2c22706f7374677265732d726573657276696e6720726573756c742d756e766f7465642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', 10, '\x3ad2020a1001a2fb6f5bb27349a9a4e463048e3d51120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d28912a0030b38cc1dbaf343893bbbddbaf344210d76563b5c45ec86e1b4a0b67f7a686764a2c22706f7374677265732d726573657276696e6720726573756c742d646563696465642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-escrow', '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', 2, '\x3aa4020a1001a2fb6f5bb27349a9a4e463048e3d51120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d28912a0030b48cc1dbaf3438c5bbbddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-escrow', '01a2fb6f-5bb1-772c-9850-989789bed41e', 3, '\x3aa4020a1001a2fb6f5bb1772c9850989789bed41e120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c702a0030b08cc1dbaf3438c5bbbddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb', 11, '\x3a83020a1001a2fb6f5bb27349a9a4e4603f0bdceb120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220d7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce52a0030b58cc1dbaf3438b3bcbddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', 4, '\x3ad1020a1001a2fb6f5bb27349a9a4e463048e3d51120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d28912a0030aa8cc1dbaf343899bebddbaf344210d76563b5c45ec86e1b4a0b67f7a686764a2b22706f7374677265732d707265706172656420726573756c742d646563696465642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-5bb2-7349-a9a4-e45f359ba75b', 5, '\x3a83020a1001a2fb6f5bb27349a9a4e45f359ba75b120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222000a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c2a00309d8cc1dbaf3438bdbebddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb', 6, '\x3a83020a1001a2fb6f5bb27349a9a4e4603f0bdceb120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220d7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce52a00309d8cc1dbaf3438f1bebddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-5bb1-772c-9850-989789bed41e', 7, '\x3ad1020a1001a2fb6f5bb1772c9850989789bed41e120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c702a00309c8cc1dbaf3438f3bebddbaf344210d76563b5c45ec86e1b4a0b67f7a686764a2b22706f7374677265732d707265706172656420726573756c742d756e766f7465642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-5bb1-772c-9850-98981729f353', 8, '\x3a83020a1001a2fb6f5bb1772c985098981729f353120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222009c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d82512a00309c8cc1dbaf343882bfbddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-61c2-758c-825d-866df97eea64', 14, '\x3afd010a1001a2fb6f61c2758c825d866df97eea64120673746f7265641a9c010a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c64657222207699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb22a0030aa98c1dbaf3438dbc3bddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-61c2-758c-825d-866df97eea64', 11, '\x3afd010a1001a2fb6f61c2758c825d866df97eea64120673746f7265641a9c010a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c64657222207699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb22a0030a998c1dbaf3438e9c3bddbaf344210d76563b5c45ec86e1b4a0b67f7a68676');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-61c2-758c-825d-866df97eea64', '66878f4a', '2027-01-09 17:11:50.481869+00', NULL, NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-56d6-73c2-95a0-b90e6b5e676f', '4b915d82', '2027-01-09 17:11:47.719498+00', '1d5b0271ee48a4a7b2285b9093ff40c9e654d7827d273abeb646cf87993228ed', NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-56d6-73c2-95a0-b90e6b5e676f', '66878f4a', '2027-01-09 17:11:47.720201+00', NULL, NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-5bb2-7349-a9a4-e461fb19aa8a', '66878f4a', '2027-01-09 17:11:48.98056+00', NULL, '\x756e616e696d6f2d686f6c64732068656c642d756e766f746564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e461fb19aa8a', '4b915d82', '2027-01-09 17:11:48.980358+00', 'a489e8b2f1f7f6ca9de9037e92fdaad3f917cad5a070cc814c6486fd2a24f91e', '\x756e616e696d6f2d686f6c64732068656c642d756e766f746564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-escrow', '01a2fb6f-5bb1-772c-9850-98958e4c1fda', 'c615ae60', '2027-01-09 17:11:49.026762+00', '16ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee', '\x7b22656e7472696573223a5b7b226465626974223a7b22616d6f756e74223a32302c226b6579223a22616e6e227d7d2c7b22637265646974223a7b22616d6f756e74223a32302c226b6579223a22626f62227d7d5d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-5bb1-772c-9850-98958e4c1fda', '4b915d82', '2027-01-09 17:11:49.048597+00', '16ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee', '\x7b226974656d223a22726573756c742d7072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e45dde185543', '4b915d82', '2027-01-09 17:11:49.04576+00', '0b73f15a7d9fe88b825cba48e3457ad796238fc542ee6849496e9511606de6fa', '\x756e616e696d6f2d686f6c64732068656c642d7072657061726564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e45eaa041962', '4b915d82', '2027-01-09 17:11:49.044074+00', 'f73a41f4e98ceaee06490235d07a03bd4d110c9fda8dd7735b4c78b3396c1739', '\x756e616e696d6f2d686f6c64732068656c642d64656369646564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-5bb2-7349-a9a4-e45dde185543', '66878f4a', '2027-01-09 17:11:49.052187+00', NULL, '\x756e616e696d6f2d686f6c64732068656c642d7072657061726564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-5bb2-7349-a9a4-e45eaa041962', '66878f4a', '2027-01-09 17:11:49.044851+00', NULL, '\x756e616e696d6f2d686f6c64732068656c642d64656369646564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-5bb1-772c-9850-98958e4c1fda', '66878f4a', '2027-01-09 17:11:49.059343+00', NULL, '\x7b226974656d223a22726573756c742d7072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-5bb2-7349-a9a4-e45f359ba75b', '66878f4a', '2027-01-09 17:11:49.291793+00', NULL, '\x7b226974656d223a22756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', '66878f4a', '2027-01-09 17:11:49.288805+00', NULL, '\x7b226974656d223a22726573756c742d64656369646564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-5bb1-772c-9850-98981729f353', '4b915d82', '2027-01-09 17:11:49.292202+00', '09c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d8251', '\x7b226974656d223a2264656369646564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e45f359ba75b', '4b915d82', '2027-01-09 17:11:49.293304+00', '00a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c', '\x7b226974656d223a22756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-5bb1-772c-9850-989789bed41e', '4b915d82', '2027-01-09 17:11:49.293131+00', 'f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c70', '\x7b226974656d223a22726573756c742d756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', '4b915d82', '2027-01-09 17:11:49.292139+00', '219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d2891', '\x7b226974656d223a22726573756c742d64656369646564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-5bb1-772c-9850-989789bed41e', '66878f4a', '2027-01-09 17:11:49.29013+00', NULL, '\x7b226974656d223a22726573756c742d756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-5bb1-772c-9850-98981729f353', '66878f4a', '2027-01-09 17:11:49.291949+00', NULL, '\x7b226974656d223a2264656369646564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-escrow', '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', 'c615ae60', '2027-01-09 17:11:49.353305+00', '219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d2891', '\x7b22656e7472696573223a5b7b226465626974223a7b22616d6f756e74223a312c226b6579223a22616e6e227d7d2c7b22637265646974223a7b22616d6f756e74223a312c226b6579223a22626f62227d7d5d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-escrow', '01a2fb6f-5bb1-772c-9850-989789bed41e', 'c615ae60', '2027-01-09 17:11:49.353305+00', 'f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c70', '\x7b22656e7472696573223a5b7b226465626974223a7b22616d6f756e74223a3330302c226b6579223a22616e6e227d7d2c7b22637265646974223a7b22616d6f756e74223a3330302c226b6579223a22626f62227d7d5d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb', '66878f4a', '2027-01-09 17:11:49.404529+00', NULL, '\x7b226974656d223a227072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb', '4b915d82', '2027-01-09 17:11:49.391032+00', 'd7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce5', '\x7b226974656d223a227072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-601d-767a-b707-89b74f6424b1', '66878f4a', '2027-01-09 17:11:50.056782+00', NULL, NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-601d-767a-b707-89b74f6424b1', '4b915d82', '2027-01-09 17:11:50.056754+00', '4710e100641e57e48b92e6ec17d18b9ed6e4469cb98601f2e769392ee9031f58', NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-escrow', '01a2fb6f-601d-767a-b707-89b74f6424b1', 'c615ae60', '2027-01-09 17:11:50.064955+00', '4710e100641e57e48b92e6ec17d18b9ed6e4469cb98601f2e769392ee9031f58', NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-61c2-758c-825d-866df97eea64', '4b915d82', '2027-01-09 17:11:50.481043+00', '7699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb2', NULL);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'finished', 'finished', '', 1799514704288049, 100663296, '{"effects":["reserve","charge","deliver"],"manifest":{"nonce":"01a2fb6f492276ac9df6f58f5db8d715","ahead":[],"compensations":["charge","reserve"]}}', NULL, '\x7b226964223a2266696e6973686564222c2269735f64656c697665726564223a747275652c226b657973223a5b22636865636b6f75742f6368617267652f30316132666236663439323237366163396466366635386635646238643731352f66696e6973686564225d7d', 4953114704288049, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'waiting', 'running', 'deliver', 1799514704374121, 100663296, '{"effects":["reserve","charge","deliver"],"manifest":{"nonce":"01a2fb6f49ac743a910364003e969598","ahead":["deliver"],"compensations":["charge","reserve"]}}', NULL, '\x7b226964223a2277616974696e67222c2269735f64656c697665726564223a66616c73652c226b657973223a5b22636865636b6f75742f6368617267652f30316132666236663439616337343361393130333634303033653936393539382f77616974696e67225d7d', 9223372036854775807, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'charging', 'running', 'charge', 1799514704453936, 33554432, '{"effects":["reserve"],"manifest":{"nonce":"01a2fb6f4a077019b9ce9021a0a34d14","ahead":["charge","deliver"],"compensations":["charge","reserve"]}}', NULL, '\x7b226964223a226368617267696e67222c2269735f64656c697665726564223a747275652c226b657973223a5b5d7d', 1799557904453952, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'refunding', 'compensating', 'charge', 1799514704575493, 100663296, '{"effects":["reserve","charge"],"manifest":{"nonce":"01a2fb6f4a6977e3978c8e773eebb9ac","ahead":[],"compensations":["charge","reserve"]}}', 'no such address', '\x7b226964223a22726566756e64696e67222c2269735f64656c697665726564223a747275652c226b657973223a5b22636865636b6f75742f6368617267652f30316132666236663461363937376533393738633865373733656562623961632f726566756e64696e67225d7d', 1799557904575508, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'begun', 'running', 'reserve', 1799514704720908, 0, '{"effects":[],"manifest":{"nonce":"01a2fb6f4b507323b32a56ba7e5737ab","ahead":["reserve","charge","deliver"],"compensations":["charge","reserve"]}}', NULL, '\x7b226964223a22626567756e222c2269735f64656c697665726564223a747275652c226b657973223a5b5d7d', 1799557904720908, 1);
SELECT pg_catalog.setval('public.unanimo_dead_letters_number_seq', 5, true);
SELECT pg_catalog.setval('public.unanimo_outbox_position_seq', 47, true);
ALTER TABLE ONLY public.accounts
    ADD CONSTRAINT accounts_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.unanimo_bindings
    ADD CONSTRAINT unanimo_bindings_pkey PRIMARY KEY (participant);
ALTER TABLE ONLY public.unanimo_blocked_keys
    ADD CONSTRAINT unanimo_blocked_keys_pkey PRIMARY KEY (consumer, lane);
ALTER TABLE ONLY public.unanimo_dead_letters
    ADD CONSTRAINT unanimo_dead_letters_consumer_lane_mark_key UNIQUE (consumer, lane, mark);
ALTER TABLE ONLY public.unanimo_dead_letters
    ADD CONSTRAINT unanimo_dead_letters_number_key UNIQUE (number);
ALTER TABLE ONLY public.unanimo_dead_letters
    ADD CONSTRAINT unanimo_dead_letters_pkey PRIMARY KEY (consumer, lane, number);
ALTER TABLE ONLY public.unanimo_holds
    ADD CONSTRAINT unanimo_holds_pkey PRIMARY KEY (participant, hold);
ALTER TABLE ONLY public.unanimo_http_responses
    ADD CONSTRAINT unanimo_http_responses_pkey PRIMARY KEY (id_high, id_low);
ALTER TABLE ONLY public.unanimo_inbox_00
    ADD CONSTRAINT unanimo_inbox_00_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_01
    ADD CONSTRAINT unanimo_inbox_01_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_02
    ADD CONSTRAINT unanimo_inbox_02_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_03
    ADD CONSTRAINT unanimo_inbox_03_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_04
    ADD CONSTRAINT unanimo_inbox_04_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_05
    ADD CONSTRAINT unanimo_inbox_05_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_06
    ADD CONSTRAINT unanimo_inbox_06_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_07
    ADD CONSTRAINT unanimo_inbox_07_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_08
    ADD CONSTRAINT unanimo_inbox_08_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_09
    ADD CONSTRAINT unanimo_inbox_09_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_10
    ADD CONSTRAINT unanimo_inbox_10_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_11
    ADD CONSTRAINT unanimo_inbox_11_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_12
    ADD CONSTRAINT unanimo_inbox_12_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_13
    ADD CONSTRAINT unanimo_inbox_13_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_14
    ADD CONSTRAINT unanimo_inbox_14_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_15
    ADD CONSTRAINT unanimo_inbox_15_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_16
    ADD CONSTRAINT unanimo_inbox_16_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_17
    ADD CONSTRAINT unanimo_inbox_17_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_18
    ADD CONSTRAINT unanimo_inbox_18_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_19
    ADD CONSTRAINT unanimo_inbox_19_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_20
    ADD CONSTRAINT unanimo_inbox_20_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_21
    ADD CONSTRAINT unanimo_inbox_21_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_22
    ADD CONSTRAINT unanimo_inbox_22_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_23
    ADD CONSTRAINT unanimo_inbox_23_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_24
    ADD CONSTRAINT unanimo_inbox_24_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_25
    ADD CONSTRAINT unanimo_inbox_25_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_26
    ADD CONSTRAINT unanimo_inbox_26_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_27
    ADD CONSTRAINT unanimo_inbox_27_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_28
    ADD CONSTRAINT unanimo_inbox_28_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_29
    ADD CONSTRAINT unanimo_inbox_29_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_30
    ADD CONSTRAINT unanimo_inbox_30_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_31
    ADD CONSTRAINT unanimo_inbox_31_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_32
    ADD CONSTRAINT unanimo_inbox_32_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_33
    ADD CONSTRAINT unanimo_inbox_33_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_34
    ADD CONSTRAINT unanimo_inbox_34_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_35
    ADD CONSTRAINT unanimo_inbox_35_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_36
    ADD CONSTRAINT unanimo_inbox_36_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_37
    ADD CONSTRAINT unanimo_inbox_37_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_38
    ADD CONSTRAINT unanimo_inbox_38_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_39
    ADD CONSTRAINT unanimo_inbox_39_pkey PRIMARY KEY (consumer, message);
ALTER TABLE ONLY public.unanimo_inbox_offsets
    ADD CONSTRAINT unanimo_inbox_offsets_pkey PRIMARY KEY (consumer, log, next_offset);
ALTER TABLE ONLY public.unanimo_inbox_windows
    ADD CONSTRAINT unanimo_inbox_windows_pkey PRIMARY KEY (consumer, days);
ALTER TABLE ONLY public.unanimo_marks
    ADD CONSTRAINT unanimo_marks_pkey PRIMARY KEY (participant, transaction);
ALTER TABLE ONLY public.unanimo_outbox_keys
    ADD CONSTRAINT unanimo_outbox_keys_pkey PRIMARY KEY (hash);
ALTER TABLE ONLY public.unanimo_outbox
    ADD CONSTRAINT unanimo_outbox_pkey PRIMARY KEY ("position");
ALTER TABLE ONLY public.unanimo_outbox_refused
    ADD CONSTRAINT unanimo_outbox_refused_pkey PRIMARY KEY (aggregatetype, aggregateid);
ALTER TABLE ONLY public.unanimo_participants
    ADD CONSTRAINT unanimo_participants_pkey PRIMARY KEY (participant, bucket);
ALTER TABLE ONLY public.unanimo_processes
    ADD CONSTRAINT unanimo_processes_pkey PRIMARY KEY (participant, process);
ALTER TABLE ONLY public.unanimo_promises
    ADD CONSTRAINT unanimo_promises_pkey PRIMARY KEY (participant, transaction);
ALTER TABLE ONLY public.unanimo_reservations
    ADD CONSTRAINT unanimo_reservations_pkey PRIMARY KEY (participant, transaction);
ALTER TABLE ONLY public.unanimo_sagas
    ADD CONSTRAINT unanimo_sagas_pkey PRIMARY KEY (saga, id);
CREATE INDEX unanimo_blocked_keys_due ON public.unanimo_blocked_keys USING btree (consumer, due);
CREATE INDEX unanimo_holds_expires ON public.unanimo_holds USING btree (participant, expires) WHERE (expires IS NOT NULL);
CREATE INDEX unanimo_http_responses_created ON public.unanimo_http_responses USING btree (created);
CREATE INDEX unanimo_outbox_released ON public.unanimo_outbox_refused USING btree (is_released) WHERE is_released;
CREATE INDEX unanimo_outbox_written_by ON public.unanimo_outbox USING btree (written_by);
CREATE INDEX unanimo_reservations_waiting ON public.unanimo_reservations USING btree (participant, transaction) WHERE (operation IS NOT NULL);
CREATE INDEX unanimo_sagas_due ON public.unanimo_sagas USING btree (saga, due);
CREATE INDEX unanimo_sagas_status ON public.unanimo_sagas USING btree (saga, status, id);
GRANT SELECT ON TABLE public.unanimo_migrations TO PUBLIC;
-- new session
begin;
INSERT INTO public.effects VALUES ('gate ticket-prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop ticket-prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop ticket-prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop ticket-prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-5a4c-778f-bc0c-82ae944689fa', 'ec43bf33', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-66b7-74e8-9270-e5bf5361732e', 'gate', 'ticket-prepared', 'Sold', '\x', 47, '2027-01-09 17:11:51.739437+00', NULL, '01a2fb6f-5a4c-778f-bc0c-82ae944689fa', '1155', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (2877922390142296623);
prepare transaction 'unanimo/stored/gate/01a2fb6f-5a4c-778f-bc0c-82ae944689fa/ec43bf33';
-- new session
begin;
INSERT INTO public.effects VALUES ('gate result-prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop result-prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-5bb1-772c-9850-98958e4c1fda', 'ec43bf33', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-66b6-70cc-a028-4ab2e698188a', 'gate', 'result-prepared', 'Sold', '\x', 46, '2027-01-09 17:11:51.737697+00', NULL, '01a2fb6f-5bb1-772c-9850-98958e4c1fda', '1157', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-8509595584637206518);
prepare transaction 'unanimo/stored/gate/01a2fb6f-5bb1-772c-9850-98958e4c1fda/ec43bf33';
-- new session
begin;
INSERT INTO public.effects VALUES ('gate held-prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop held-prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop held-prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop held-prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-5bb2-7349-a9a4-e45dde185543', 'ec43bf33', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-66b6-70cc-a028-4ab10af7c813', 'gate', 'held-prepared', 'Sold', '\x', 45, '2027-01-09 17:11:51.736986+00', NULL, '01a2fb6f-5bb2-7349-a9a4-e45dde185543', '1156', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (5001111385654885926);
prepare transaction 'unanimo/stored/gate/01a2fb6f-5bb2-7349-a9a4-e45dde185543/ec43bf33';
-- new session
begin;
INSERT INTO public.effects VALUES ('gate prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb', 'ec43bf33', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-66b1-739d-a881-5ac2faee0253', 'gate', 'prepared', 'Sold', '\x', 44, '2027-01-09 17:11:51.73211+00', NULL, '01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb', '1154', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-3038023818260281235);
prepare transaction 'unanimo/stored/gate/01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb/ec43bf33';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder result-prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop result-prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-5bb1-772c-9850-98958e4c1fda', '8ed641c1', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5c22-7610-b622-f80436107946', 'postgres-prepared-folder', 'result-prepared', 'Sold', '\x', 20, '2027-01-09 17:11:49.02722+00', NULL, '01a2fb6f-5bb1-772c-9850-98958e4c1fda', '1051', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (3954049439337021763);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-5bb1-772c-9850-98958e4c1fda/8ed641c1';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder result-unvoted sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-5bb1-772c-9850-989789bed41e', '8ed641c1', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5fa0-7549-a058-69deeb7944de', 'postgres-prepared-folder', 'result-unvoted', 'Sold', '\x', 30, '2027-01-09 17:11:49.921743+00', NULL, '01a2fb6f-5bb1-772c-9850-989789bed41e', '1106', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (4877784844937640849);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-5bb1-772c-9850-989789bed41e/8ed641c1';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder decided sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop decided', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-5bb1-772c-9850-98981729f353', '8ed641c1', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5fa1-737f-aeb1-d9ec21471728', 'postgres-prepared-folder', 'decided', 'Sold', '\x', 31, '2027-01-09 17:11:49.929339+00', NULL, '01a2fb6f-5bb1-772c-9850-98981729f353', '1107', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-6187987714232831493);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-5bb1-772c-9850-98981729f353/8ed641c1';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder unvoted sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop unvoted', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-5bb2-7349-a9a4-e45f359ba75b', '8ed641c1', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5f60-711e-b2f6-188c224bf6a5', 'postgres-prepared-folder', 'unvoted', 'Sold', '\x', 25, '2027-01-09 17:11:49.861391+00', NULL, '01a2fb6f-5bb2-7349-a9a4-e45f359ba75b', '1098', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (383406067822190326);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-5bb2-7349-a9a4-e45f359ba75b/8ed641c1';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb', '8ed641c1', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5f8b-7203-9106-5fb95ef3a079', 'postgres-prepared-folder', 'prepared', 'Sold', '\x', 29, '2027-01-09 17:11:49.90022+00', NULL, '01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb', '1104', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (4184201107057099605);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb/8ed641c1';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder result-decided sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop result-decided', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', '8ed641c1', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5f30-75ae-aaf0-885aebe1f7b8', 'postgres-prepared-folder', 'result-decided', 'Sold', '\x', 23, '2027-01-09 17:11:49.808735+00', NULL, '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', '1094', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-432156436703214971);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-5bb2-7349-a9a4-e463048e3d51/8ed641c1';
-- new session
begin;
select pg_advisory_xact_lock(1157185770239389424);
INSERT INTO public.effects VALUES ('postgres-prepared result-prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop result-prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-5bb1-772c-9850-98958e4c1fda', '00000000', '16ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5c29-7439-a219-9470adf15fc1', 'postgres-prepared', 'result-prepared', 'Sold', '\x', 21, '2027-01-09 17:11:49.03375+00', NULL, '01a2fb6f-5bb1-772c-9850-98958e4c1fda', '1052', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (2651831625084303197);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-5bb1-772c-9850-98958e4c1fda/00000000';
-- new session
begin;
select pg_advisory_xact_lock(1157185761573053748);
INSERT INTO public.effects VALUES ('postgres-prepared result-unvoted sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-5bb1-772c-9850-989789bed41e', '00000000', 'f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c70');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5f6b-751b-aa2a-28e1e868c7e3', 'postgres-prepared', 'result-unvoted', 'Sold', '\x', 27, '2027-01-09 17:11:49.872115+00', NULL, '01a2fb6f-5bb1-772c-9850-989789bed41e', '1099', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (960653905025597273);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-5bb1-772c-9850-989789bed41e/00000000';
-- new session
begin;
select pg_advisory_xact_lock(1157185815217209977);
INSERT INTO public.effects VALUES ('postgres-prepared decided sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop decided', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-5bb1-772c-9850-98981729f353', '00000000', '09c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d8251');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5f75-7544-a3ba-ce826a9b8c8a', 'postgres-prepared', 'decided', 'Sold', '\x', 28, '2027-01-09 17:11:49.889684+00', NULL, '01a2fb6f-5bb1-772c-9850-98981729f353', '1101', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (4856499765450568058);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-5bb1-772c-9850-98981729f353/00000000';
-- new session
begin;
select pg_advisory_xact_lock(2448650435810481777);
INSERT INTO public.effects VALUES ('postgres-prepared unvoted sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop unvoted', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-5bb2-7349-a9a4-e45f359ba75b', '00000000', '00a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5f3c-770e-b5ae-2cbb8c93a3c3', 'postgres-prepared', 'unvoted', 'Sold', '\x', 24, '2027-01-09 17:11:49.821234+00', NULL, '01a2fb6f-5bb2-7349-a9a4-e45f359ba75b', '1095', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-3168174220491760142);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-5bb2-7349-a9a4-e45f359ba75b/00000000';
-- new session
begin;
select pg_advisory_xact_lock(2448650491534945729);
INSERT INTO public.effects VALUES ('postgres-prepared prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb', '00000000', 'd7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce5');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5f6d-72c5-b833-e7ff177f013a', 'postgres-prepared', 'prepared', 'Sold', '\x', 26, '2027-01-09 17:11:49.8716+00', NULL, '01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb', '1100', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (2224747676010259377);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-5bb2-7349-a9a4-e4603f0bdceb/00000000';
-- new session
begin;
select pg_advisory_xact_lock(2448650488137337979);
INSERT INTO public.effects VALUES ('postgres-prepared result-decided sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop result-decided', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', '00000000', '219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d2891');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-5f18-7057-b03f-7412596e1efa', 'postgres-prepared', 'result-decided', 'Sold', '\x', 22, '2027-01-09 17:11:49.785254+00', NULL, '01a2fb6f-5bb2-7349-a9a4-e463048e3d51', '1092', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-8903265390707063087);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-5bb2-7349-a9a4-e463048e3d51/00000000';
