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
INSERT INTO public.unanimo_claims VALUES ('stored/postgres-agent', '01a2fb6f-036f-76e6-ab4a-f4ed990f3432.1025.300000', true);
INSERT INTO public.unanimo_claims VALUES ('stored/postgres-agent', '01a2fb6f-03ca-7fdd-96ab-dab9c34d1da7.1027.300000', false);
INSERT INTO public.unanimo_claims VALUES ('stored/postgres-agent', '01a2fb6f-03f2-7d3f-b4b5-efb38981c7ba.1029.300000', false);
INSERT INTO public.unanimo_claims VALUES ('stored/postgres-agent', '01a2fb6f-042b-7883-84fe-964d62f494fd.1035.300000', false);
INSERT INTO public.unanimo_claims VALUES ('stored/postgres-agent', '01a2fb6f-047e-7bff-baa2-529737133a16.1042.300000', false);
INSERT INTO public.unanimo_migrations VALUES ('branches', 1, 1, '2027-01-09 17:11:24.922849+00');
INSERT INTO public.unanimo_migrations VALUES ('journal', 1, 1, '2027-01-09 17:11:24.964779+00');
INSERT INTO public.unanimo_migrations VALUES ('journal', 2, 1, '2027-01-09 17:11:24.964779+00');
INSERT INTO public.unanimo_migrations VALUES ('tickets', 1, 1, '2027-01-09 17:11:25.077805+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 2, 1, '2027-01-09 17:11:25.10691+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 1, 1, '2027-01-09 17:11:25.10691+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 3, 1, '2027-01-09 17:11:25.10691+00');
INSERT INTO public.unanimo_migrations VALUES ('reservations', 1, 1, '2027-01-09 17:11:25.170939+00');
INSERT INTO public.unanimo_outbox VALUES ('f885f81d-36b3-4808-beac-e5369b1970a5', 'sales', 'ticket-marked', 'Sold', '\x00ff', 2, '2027-01-09 17:11:26.425064+00', NULL, '01a2fb6f-03ca-7fdd-96ab-dab9c34d1da7', '1027', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('2422322f-f82b-41a7-85c5-9fed048c6232', 'sales', 'ticket-applied', 'Sold', '\x00ff', 8, '2027-01-09 17:11:28.653499+00', NULL, '01a2fb6f-0c6c-74a3-976f-334650f502dd', '1113', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-1916798303964583712);
INSERT INTO public.unanimo_outbox_keys VALUES (1754000623601222264);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-agent/kind', 0, 0, 0, false, 'Postgres::reservation', NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-agent', 4682773871, 6, 1799514680716777, true, '92dbaa95d7a7bf4b9534bed27f6dd244', '01a2f633-b688-7000-8000-000000000000', 0);
INSERT INTO public.unanimo_participants VALUES ('', 0, 0, 0, false, NULL, NULL, 0);
INSERT INTO public.unanimo_processes VALUES ('stored/postgres-agent', 'e02b5e49', '127.0.0.2:10912', '2027-01-09 17:11:28.617872+00');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-agent', '01a2fb6f-03ca-7fdd-96ab-dab9c34d1da7', 1, '\x3a85010a1001a2fb6f03ca7fdd96abdab9c34d1da7120673746f7265641a250a04676174650a0d6d6172696164622d6167656e740a0e706f7374677265732d6167656e742220c2a47554ae8dd7d05d2ea91030fa6da6ca2f36fe06b1b079109c98059909ee402a0030eadfbcdbaf34389088bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-agent', '01a2fb6f-03f2-7d3f-b4b5-efb38981c7ba', 2, '\x3a85010a1001a2fb6f03f27d3fb4b5efb38981c7ba120673746f7265641a250a04676174650a0d6d6172696164622d6167656e740a0e706f7374677265732d6167656e742220c2a47554ae8dd7d05d2ea91030fa6da6de6cb20849ba83909f192fce5edaadb32a0030a0e0bcdbaf3438ba88bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-agent', '01a2fb6f-042b-7883-84fe-964d62f494fd', 3, '\x3a85010a1001a2fb6f042b788384fe964d62f494fd120673746f7265641a250a04676174650a0d6d6172696164622d6167656e740a0e706f7374677265732d6167656e742220c2a47554ae8dd7d05d2ea91030fa6da654bb1a7d13fe4985bb32ea448a31d5772a0030f4e0bcdbaf34389589bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-agent', '01a2fb6f-047e-7bff-baa2-529737133a16', 4, '\x3a85010a1001a2fb6f047e7bffbaa2529737133a16120673746f7265641a250a04676174650a0d6d6172696164622d6167656e740a0e706f7374677265732d6167656e742220c2a47554ae8dd7d05d2ea91030fa6da68cebb2282b7db9c5867b33e0c5d71aed2a0030cee1bcdbaf3438eb89bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-agent', '01a2fb6f-03ca-7fdd-96ab-dab9c34d1da7', 'e02b5e49', '2027-01-09 17:11:26.463075+00', 'c2a47554ae8dd7d05d2ea91030fa6da6ca2f36fe06b1b079109c98059909ee40', '\x7b22636c61696d223a5b2230316132666236662d303363612d376664642d393661622d6461623963333464316461372e313032372e333030303030225d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-agent', '01a2fb6f-03f2-7d3f-b4b5-efb38981c7ba', 'e02b5e49', '2027-01-09 17:11:26.514265+00', 'c2a47554ae8dd7d05d2ea91030fa6da6de6cb20849ba83909f192fce5edaadb3', '\x7b22636c61696d223a5b2230316132666236662d303366322d376433662d623462352d6566623338393831633762612e313032392e333030303030225d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-agent', '01a2fb6f-042b-7883-84fe-964d62f494fd', 'e02b5e49', '2027-01-09 17:11:26.598602+00', 'c2a47554ae8dd7d05d2ea91030fa6da654bb1a7d13fe4985bb32ea448a31d577', '\x7b22636c61696d223a5b2230316132666236662d303432622d373838332d383466652d3936346436326634393466642e313033352e333030303030225d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-agent', '01a2fb6f-047e-7bff-baa2-529737133a16', 'e02b5e49', '2027-01-09 17:11:26.68658+00', 'c2a47554ae8dd7d05d2ea91030fa6da68cebb2282b7db9c5867b33e0c5d71aed', '\x7b22636c61696d223a5b2230316132666236662d303437652d376266662d626161322d3532393733373133336131362e313034322e333030303030225d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-agent', '01a2fb6f-0c6c-74a3-976f-334650f502dd', 'e02b5e49', '2027-01-09 17:11:28.695813+00', 'c2a47554ae8dd7d05d2ea91030fa6da60cc2256c5c7b5ea7ad7803441659982a', NULL);
INSERT INTO public.unanimo_ticket_marks VALUES ('stored/postgres-agent', '01a2fb6f-03ca-7fdd-96ab-dab9c34d1da7.1027.300000');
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
do $$ begin while pg_current_xact_id()::text::bigint < 1029 - 1 loop commit; end loop; end $$;
-- new session
-- as service@stock
begin;
select unanimo_join('1;stored;01a2fb6f-03f2-7d3f-b4b5-efb38981c7ba;1799514986450;300000;6eae89ce5d3dcbb9', 'postgres-agent');
insert into effects values ('ticket-decided');
select unanimo_send('sales', 'ticket-decided', 'Sold', '\x00ff');
close unanimo_guard; prepare transaction 'ticket/stored/postgres-agent/01a2fb6f-03f2-7d3f-b4b5-efb38981c7ba.1029.300000';
-- new session
do $$ begin while pg_current_xact_id()::text::bigint < 1035 - 1 loop commit; end loop; end $$;
-- new session
-- as service@stock
begin;
select unanimo_join('1;stored;01a2fb6f-042b-7883-84fe-964d62f494fd;1799514986507;300000;7c1a7ec04a869d79', 'postgres-agent');
insert into effects values ('ticket-prepared');
select unanimo_send('sales', 'ticket-prepared', 'Sold', '\x00ff');
close unanimo_guard; prepare transaction 'ticket/stored/postgres-agent/01a2fb6f-042b-7883-84fe-964d62f494fd.1035.300000';
-- new session
do $$ begin while pg_current_xact_id()::text::bigint < 1042 - 1 loop commit; end loop; end $$;
-- new session
-- as service@stock
begin;
select unanimo_join('1;stored;01a2fb6f-047e-7bff-baa2-529737133a16;1799514986590;300000;728038672606a76c', 'postgres-agent');
insert into effects values ('ticket-unvoted');
select unanimo_send('sales', 'ticket-unvoted', 'Sold', '\x00ff');
close unanimo_guard; prepare transaction 'ticket/stored/postgres-agent/01a2fb6f-047e-7bff-baa2-529737133a16.1042.300000';
-- new session
do $$ begin while pg_current_xact_id()::text::bigint < 1045 - 1 loop commit; end loop; end $$;
-- new session
-- as service@stock
begin;
select unanimo_join('1;stored;01a2fb6f-04c6-7350-96d7-ed8e90941e1a;1799514986662;300000;005405ca820150c4', 'postgres-agent');
insert into effects values ('ticket-unclaimed');
select unanimo_send('sales', 'ticket-unclaimed', 'Sold', '\x00ff');
close unanimo_guard; prepare transaction 'ticket/stored/postgres-agent/01a2fb6f-04c6-7350-96d7-ed8e90941e1a.1045.300000';
-- new session
do $$ begin while pg_current_xact_id()::text::bigint < 1049 - 1 loop commit; end loop; end $$;
-- new session
-- as service@stock
begin;
select unanimo_join('1;stored;01a2fb6f-03f2-7d3f-b4b5-efb38981c7ba;1799514986450;300000;6eae89ce5d3dcbb9', 'postgres-agent');
insert into effects values ('ticket-repeated');
select unanimo_send('sales', 'ticket-repeated', 'Sold', '\x00ff');
close unanimo_guard; prepare transaction 'ticket/stored/postgres-agent/01a2fb6f-03f2-7d3f-b4b5-efb38981c7ba.1049.300000';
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
INSERT INTO public.effects VALUES ('postgres-reserving-folder applied reserved');
INSERT INTO public.effects VALUES ('postgres-reserving applied reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving applied sold');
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
INSERT INTO public.effects VALUES ('postgres-reserving-folder result-decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving result-decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder prepared reserved');
INSERT INTO public.effects VALUES ('postgres-reserving prepared reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder unvoted reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder result-prepared reserved');
INSERT INTO public.effects VALUES ('postgres-reserving unvoted reserved');
INSERT INTO public.effects VALUES ('postgres-reserving result-unvoted reserved');
INSERT INTO public.effects VALUES ('postgres-reserving result-prepared reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder result-unvoted reserved');
INSERT INTO public.effects VALUES ('gate ticket-applied sold');
INSERT INTO public.effects VALUES ('gate result-applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving result-applied reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder result-applied reserved');
INSERT INTO public.effects VALUES ('postgres-prepared result-applied sold');
INSERT INTO public.effects VALUES ('postgres-prepared-folder result-applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving result-applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving-folder result-applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving-folder last reserved');
INSERT INTO public.effects VALUES ('postgres-reserving last reserved');
INSERT INTO public.effects VALUES ('postgres-prepared last sold');
INSERT INTO public.effects VALUES ('postgres-prepared-folder last sold');
INSERT INTO public.effects VALUES ('postgres-reserving last sold');
INSERT INTO public.effects VALUES ('postgres-reserving-folder last sold');
INSERT INTO public.effects VALUES ('gate decided sold');
INSERT INTO public.effects VALUES ('gate held-decided sold');
INSERT INTO public.effects VALUES ('gate ticket-decided sold');
INSERT INTO public.effects VALUES ('gate ticket-marked sold');
INSERT INTO public.effects VALUES ('gate result-decided sold');
INSERT INTO public.effects VALUES ('gate flaky-retried sold');
INSERT INTO public.entries VALUES ('01a2fb6f-0d37-72b0-937e-17107e1c78c0', 'ann', -4000);
INSERT INTO public.entries VALUES ('01a2fb6f-0d37-72b0-937e-17107e1c78c0', 'bob', 4000);
INSERT INTO public.unanimo_bindings VALUES ('stored/postgres-prepared-folder', 3783057545044334760, 2);
INSERT INTO public.unanimo_bindings VALUES ('stored/postgres-reserving-folder', 4129020075245087610, 3);
INSERT INTO public.unanimo_bindings VALUES ('stored/gate', 1430624545380726179, 5);
INSERT INTO public.unanimo_blocked_keys VALUES ('billing', 'key Käufer 7', 1, 'the printer is on fire', 1799514681505872, 9223372036854775807);
INSERT INTO public.unanimo_blocked_keys VALUES ('billing', 'unreadable orders position 9', 0, 'the message is unreadable: it has no id', 1799514681551639, 9223372036854775807);
INSERT INTO public.unanimo_blocked_keys VALUES ('checkout', 'saga charging', 1, 'the provider is down, key checkout/charge/01a2fb6ef21c750ab90f614b135bdb52/charging', 1799514681932043, 9223372036854775807);
INSERT INTO public.unanimo_blocked_keys VALUES ('checkout', 'saga refunding', 1, 'the provider is down, key checkout/charge:compensation/01a2fb6ef25671338afae83db96588a8/refunding', 1799514682086598, 9223372036854775807);
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 'billing', 'key Käufer 7', 'shop dead 1', 'dead 1', 'shop', 'orders', 'Käufer 7', 'OrderPlaced', 1700000000000000, '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01', '01890a5d-ac96-774b-bcce-b302099a8057', '\x00ff275c0a', NULL, '{"ce-dataschema":"urn:shop:2","content-type":"text/plain; charset=utf-8","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 'billing', 'key Käufer 7', 'shop dead 2', 'dead 2', 'shop', 'orders', 'Käufer 7', 'OrderPlaced', 1700000000000000, '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01', '01890a5d-ac96-774b-bcce-b302099a8057', '\x00ff275c0a', NULL, '{"ce-dataschema":"urn:shop:2","content-type":"text/plain; charset=utf-8","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (3, 'billing', 'unreadable orders position 9', 'position 9', 'position 9', '', 'orders', '', '', 0, NULL, NULL, '\xfe', 'it has no id', '{"ce-dataschema":"urn:shop:2","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (4, 'checkout', 'saga charging', '01a2fb6e-f225-7234-beb2-8c332c8192ef.4d9001d32c6a', '01a2fb6e-f225-7234-beb2-8c332c8192ef', 'shop', 'checkout', 'charging', 'unanimo.saga.run', 1799514681893872, NULL, NULL, '\x3333353534343332', NULL, NULL);
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (5, 'checkout', 'saga refunding', '01a2fb6e-f2a3-7109-8ae7-0f5da44fe906.4d9001d32c6a', '01a2fb6e-f2a3-7109-8ae7-0f5da44fe906', 'shop', 'checkout', 'refunding', 'unanimo.saga.run', 1799514682020977, NULL, NULL, '\x313030363633323936', NULL, NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'open', '\x7b226974656d223a226f70656e222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2200-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'open', '\x7b226974656d223a226f70656e222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2200-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'held-unvoted', '\x7b226974656d223a2268656c642d756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2200-01-01 00:00:00+00', '01a2fb6f-058f-72fd-a36f-021b361b0c61');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'held-unvoted', '\x7b226974656d223a2268656c642d756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2200-01-01 00:00:00+00', '01a2fb6f-058f-72fd-a36f-021b361b0c61');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'expired', '\x7b226974656d223a2265787069726564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2020-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'expired', '\x7b226974656d223a2265787069726564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2020-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'held-prepared', '\x7b226974656d223a2268656c642d7072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2fb6f-058f-72fd-a36f-021c8dac96e2');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'held-prepared', '\x7b226974656d223a2268656c642d7072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2fb6f-058f-72fd-a36f-021c8dac96e2');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'held-decided', '\x7b226974656d223a2268656c642d64656369646564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2fb6f-058e-7574-bdcb-641c4b35b335');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'held-decided', '\x7b226974656d223a2268656c642d64656369646564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2fb6f-058e-7574-bdcb-641c4b35b335');
INSERT INTO public.unanimo_http_responses VALUES (-2634019528129975762, -565786034203046901, '2027-01-09 17:11:21.589407+00', '\x0114b1a1bebc4eed7e6026a1ac12f96493059a193649cd78269ef52b9ea51f71f6063b94cada141bb7cce576bb8a269a35eabab78dd7c0a1e5513da014424db0992cae8e87ec54661e724db51c7c9f5143f76dc6bd7155e5c63e1355da355cd6ed3d276e7283e3ccad1dc5e2454816c192f78aa3bef8fe54eb426b996c0dab93199fb301b09479aac7ef3f8b754276f8b451ef1f511828e459babd838dc5582f1267dbe6ad67d0d8497e15a8a48edc829c26ccf704cd755e2b19f6bd54c67dece6691a13c47590308b403b1771526c6f783b2f7760467c3507015e9f13e210e4a0b7e767e5a64d0d3cab5067a9b69e9c45c5583f636038d29044b02a78a2219a64e6d5b556d11d');
INSERT INTO public.unanimo_http_responses VALUES (3030345608914541376, -8878317473917458184, '2027-01-09 17:11:21.617346+00', '\x012f7f42a3037a98888cf18cd8f26cbfe3af588359e65886f11681aa892822394080c512b292a7b77187f2f6597fc8e10b97e030a638251bcfec53eef7e9bb702e9971cb3698219e7b4b0fb3ecce275b8b93381bc0fcae5770d1778b4e5615efd3f15096c82221a6f21426befec72aa15e1880a47bd7ad155e5a5703dcf8beb972e33f0227a0c404bd5e0e163a11aa7a54cb22baa93956c9d90df67018bdbeae6f9514716edbc0a21cf2452f428ec4565a8a56c429aec05809329b61b21053c9c6b35fdd77f0cc68e44f5bb385e791dad5107f35c25b368bbf0f2d81fff9d68c8e85d733fdaaa033bf6043487f84122c31e7d0ed26892eb3060ee9c5803f79002b2e96c9802705');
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
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop ticket-applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop last', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop last', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop held-decided', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop ticket-marked', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop ticket-decided', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop flaky-retried', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', '01a2fb6e-eea8-7000-8000-000000000001', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', '01a2fb6e-eea8-7000-8000-000000000001.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', '8e03978e-40d5-43e8-bc93-6e3a0b3b8c0f', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', '8e03978e-40d5-43e8-bc93-6e3a0b3b8c0f.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', 'shop current', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', 'sha256:b85a2cbd41a49ef140c3675cd9b46ae6e4065a1e3a4b12ac9596b855ab25fb02', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('billing', 'sha256:ab33edb39b5d4aefce0424c566a1b5946766bed20f9bc170bd50b2dfeda9adf5', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f14a-7757-9101-9da2082e94a6', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f14a-7757-9101-9da2082e94a6.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f188-77cb-aa49-6c066a606ed3', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f188-77cb-aa49-6c066a606ed3.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f1b3-77bd-83bb-f0428f262fb1', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f1b3-77bd-83bb-f0428f262fb1.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f1d2-73ef-aa6c-4c08ef7189a8', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f1d2-73ef-aa6c-4c08ef7189a8.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f205-71b0-b55e-2d62fe3172f6', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f205-71b0-b55e-2d62fe3172f6.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f20f-73f6-bd6b-2c803aa269b7', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f20f-73f6-bd6b-2c803aa269b7.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f21d-7600-96c2-ddf5a440e0cd', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f21d-7600-96c2-ddf5a440e0cd.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f258-7638-9e46-701af01313c6', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f258-7638-9e46-701af01313c6.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f279-75c6-93a5-73ace34ce5b7', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f279-75c6-93a5-73ace34ce5b7.4d9001d32c6a', 1);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f286-7090-a83f-bce05a769789', -1000000000);
INSERT INTO public.unanimo_inbox_27 VALUES ('checkout', '01a2fb6e-f286-7090-a83f-bce05a769789.4d9001d32c6a', 1);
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
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop ticket-applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop last', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop last', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop held-decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop ticket-decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop ticket-marked', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop flaky-retried', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop old', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop offset 5', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop offset 6', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop offset 8', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop ticket-applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop result-applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop last', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop last', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop held-decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop ticket-decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop ticket-marked', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop flaky-retried', 1);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', -1, 5);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', 6, 5);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', 7, 6);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', 9, 8);
INSERT INTO public.unanimo_inbox_windows VALUES ('billing', 7, 20827);
INSERT INTO public.unanimo_inbox_windows VALUES ('checkout', 7, 20827);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-002a-74d2-9354-2c0b3118f4ea', '0f6eaeb2', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-002a-74d2-9354-2c0b3118f4ea', '00000000', '1d5b0271ee48a4a7b2285b9093ff40c9e654d7827d273abeb646cf87993228ed');
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-0c6c-74a3-976f-334650f502dd', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-0d37-72b0-937e-17107e1c78c0', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-0d37-72b0-937e-17107e1c78c0', '00000000', '4710e100641e57e48b92e6ec17d18b9ed6e4469cb98601f2e769392ee9031f58');
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-0d37-72b0-937e-17107e1c78c0', '0f6eaeb2', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-0f4d-739d-a9c9-a0188054ffef', '00000000', '7699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb2');
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-0f4d-739d-a9c9-a0188054ffef', '0f6eaeb2', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-058e-7574-bdcb-641b82330c49', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-058d-7779-b987-4b3a4e3ce018', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-03f2-7d3f-b4b5-efb38981c7ba', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-058e-7574-bdcb-641c4b35b335', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-03ca-7fdd-96ab-dab9c34d1da7', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-10d2-77d3-94fb-15b2e24314cd', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_migrations VALUES ('http', 1, 1, '2027-01-09 17:11:21.158662+00');
INSERT INTO public.unanimo_migrations VALUES ('consumer', 2, 1, '2027-01-09 17:11:21.275144+00');
INSERT INTO public.unanimo_migrations VALUES ('consumer', 1, 1, '2027-01-09 17:11:21.275144+00');
INSERT INTO public.unanimo_migrations VALUES ('sagas', 1, 1, '2027-01-09 17:11:21.282782+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 2, 1, '2027-01-09 17:11:21.297981+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 1, 1, '2027-01-09 17:11:21.297981+00');
INSERT INTO public.unanimo_migrations VALUES ('outbox', 3, 1, '2027-01-09 17:11:21.297981+00');
INSERT INTO public.unanimo_migrations VALUES ('branches', 1, 1, '2027-01-09 17:11:23.89948+00');
INSERT INTO public.unanimo_migrations VALUES ('bindings', 1, 1, '2027-01-09 17:11:23.987117+00');
INSERT INTO public.unanimo_migrations VALUES ('journal', 1, 1, '2027-01-09 17:11:24.164186+00');
INSERT INTO public.unanimo_migrations VALUES ('journal', 2, 1, '2027-01-09 17:11:24.164186+00');
INSERT INTO public.unanimo_migrations VALUES ('holds', 1, 1, '2027-01-09 17:11:24.283585+00');
INSERT INTO public.unanimo_migrations VALUES ('reservations', 1, 1, '2027-01-09 17:11:24.405737+00');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6e-f306-75f2-86a3-8632fc09c61a', 'letters', 'blocked', 'Sent', '\x72656675736564', 13, '2027-01-09 17:11:22.12114+00', NULL, NULL, '893', 'text/plain; charset=utf-8', '{"ce-dataschema":"urn:shop:2","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6e-f310-71f0-80f1-fdb67b9d22bc', 'letters', 'blocked', 'Sent', '\x626568696e64', 14, '2027-01-09 17:11:22.130518+00', NULL, NULL, '894', 'text/plain; charset=utf-8', '{"ce-dataschema":"urn:shop:2","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6e-f337-703b-b146-88b61adb7ced', 'checkout', 'begun', 'unanimo.saga.run', '\x30', 15, '2027-01-09 17:11:22.168531+00', NULL, NULL, '896', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6e-f340-754b-b106-d990ed0a0b57', 'letters', 'free', 'Sent', '\x6669727374', 16, '2027-01-09 17:11:22.178243+00', NULL, NULL, '897', 'text/plain; charset=utf-8', '{"ce-dataschema":"urn:shop:2","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6e-f349-74b6-b997-aa5cad647019', 'letters', 'free', 'Sent', '\x7365636f6e64', 17, '2027-01-09 17:11:22.186772+00', NULL, NULL, '898', 'text/plain; charset=utf-8', '{"ce-dataschema":"urn:shop:2","tenant":"Käufer \"7\" \\ 8"}');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0094-70e7-8a0c-9d808422b634', 'postgres-prepared-folder', 'applied', 'Sold', '\x', 18, '2027-01-09 17:11:25.596729+00', NULL, '01a2fb6f-002a-74d2-9354-2c0b3118f4ea', '1000', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-00a1-7673-8653-b2bca78eee88', 'postgres-prepared', 'applied', 'Sold', '\x', 19, '2027-01-09 17:11:25.61433+00', NULL, '01a2fb6f-002a-74d2-9354-2c0b3118f4ea', '999', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0cd4-73c4-8389-ae14cf158886', 'gate', 'ticket-applied', 'Sold', '\x', 32, '2027-01-09 17:11:28.727558+00', NULL, '01a2fb6f-0c6c-74a3-976f-334650f502dd', '1117', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0d54-71e9-a89f-e10c5fd5e82a', 'gate', 'result-applied', 'Sold', '\x', 33, '2027-01-09 17:11:28.852609+00', NULL, '01a2fb6f-0d37-72b0-937e-17107e1c78c0', '1120', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0dc6-72e8-8909-5f6817ee0223', 'postgres-prepared', 'result-applied', 'Sold', '\x', 34, '2027-01-09 17:11:28.96648+00', NULL, '01a2fb6f-0d37-72b0-937e-17107e1c78c0', '1126', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0dcf-7176-b35c-18ec6badbbf5', 'postgres-prepared-folder', 'result-applied', 'Sold', '\x', 35, '2027-01-09 17:11:28.976013+00', NULL, '01a2fb6f-0d37-72b0-937e-17107e1c78c0', '1128', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0f8a-717b-b3cf-c494b7fcb99e', 'postgres-prepared', 'last', 'Sold', '\x', 36, '2027-01-09 17:11:29.419315+00', NULL, '01a2fb6f-0f4d-739d-a9c9-a0188054ffef', '1149', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0f9a-7547-aff0-bcc0e47837d0', 'postgres-prepared-folder', 'last', 'Sold', '\x', 37, '2027-01-09 17:11:29.434555+00', NULL, '01a2fb6f-0f4d-739d-a9c9-a0188054ffef', '1151', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-1035-7274-963e-d27836a15d6a', 'gate', 'decided', 'Sold', '\x', 38, '2027-01-09 17:11:29.591357+00', NULL, '01a2fb6f-058e-7574-bdcb-641b82330c49', '1154', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-1036-7185-b5c4-9273281a55c0', 'gate', 'held-decided', 'Sold', '\x', 39, '2027-01-09 17:11:29.592916+00', NULL, '01a2fb6f-058e-7574-bdcb-641c4b35b335', '1155', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-1038-75b8-99eb-ad7d8839fa38', 'gate', 'ticket-decided', 'Sold', '\x', 40, '2027-01-09 17:11:29.595734+00', NULL, '01a2fb6f-03f2-7d3f-b4b5-efb38981c7ba', '1156', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-1036-7185-b5c4-9272d7fb7619', 'gate', 'result-decided', 'Sold', '\x', 41, '2027-01-09 17:11:29.59614+00', NULL, '01a2fb6f-058d-7779-b987-4b3a4e3ce018', '1158', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-1038-75b8-99eb-ad7c29e1a335', 'gate', 'ticket-marked', 'Sold', '\x', 42, '2027-01-09 17:11:29.599152+00', NULL, '01a2fb6f-03ca-7fdd-96ab-dab9c34d1da7', '1157', NULL, NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-10d7-75b3-adba-cd31af0b3d9b', 'gate', 'flaky-retried', 'Sold', '\x', 43, '2027-01-09 17:11:29.751531+00', NULL, '01a2fb6f-10d2-77d3-94fb-15b2e24314cd', '1159', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (8726506361209705269);
INSERT INTO public.unanimo_outbox_keys VALUES (494700255589860760);
INSERT INTO public.unanimo_outbox_keys VALUES (8283278621846633325);
INSERT INTO public.unanimo_outbox_keys VALUES (-6522185590269683165);
INSERT INTO public.unanimo_outbox_keys VALUES (-5852390294973760481);
INSERT INTO public.unanimo_outbox_keys VALUES (-4621982730840857969);
INSERT INTO public.unanimo_outbox_keys VALUES (8224946194080132068);
INSERT INTO public.unanimo_outbox_keys VALUES (-8092500807512196701);
INSERT INTO public.unanimo_outbox_keys VALUES (-8302150267304045195);
INSERT INTO public.unanimo_outbox_keys VALUES (4796669582631491285);
INSERT INTO public.unanimo_outbox_keys VALUES (8853977197734064454);
INSERT INTO public.unanimo_outbox_keys VALUES (-1746451356661838290);
INSERT INTO public.unanimo_outbox_keys VALUES (4587225872946754529);
INSERT INTO public.unanimo_outbox_keys VALUES (409411396068189524);
INSERT INTO public.unanimo_outbox_keys VALUES (-3017486166753789424);
INSERT INTO public.unanimo_outbox_keys VALUES (-6378258551891532890);
INSERT INTO public.unanimo_outbox_keys VALUES (3470210649648211729);
INSERT INTO public.unanimo_outbox_keys VALUES (2873288459403574886);
INSERT INTO public.unanimo_outbox_keys VALUES (9051944035024615587);
INSERT INTO public.unanimo_outbox_keys VALUES (-6016800187119000453);
INSERT INTO public.unanimo_outbox_keys VALUES (-8572346569429116150);
INSERT INTO public.unanimo_outbox_refused VALUES ('letters', 'blocked', 13, 'too large', '2027-01-09 17:11:22.150453+00', false);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-prepared/kind', 0, 0, 0, false, 'Postgres::operation', NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-reserving/kind', 0, 0, 0, false, 'Postgres::reservation', NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-escrow/kind', 0, 0, 0, false, 'Postgres::reservation', NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('', 0, 0, 0, false, NULL, NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-escrow', 8065936100, 5, 1799514680716777, true, '92dbaa95d7a7bf4b9534bed27f6dd244', '01a2f633-b688-7000-8000-000000000000', 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-reserving', 8065936100, 14, 1799514680716777, true, '92dbaa95d7a7bf4b9534bed27f6dd244', '01a2f633-b688-7000-8000-000000000000', 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-prepared', 8065936100, 11, 1799514680716777, true, '92dbaa95d7a7bf4b9534bed27f6dd244', '01a2f633-b688-7000-8000-000000000000', 0);
INSERT INTO public.unanimo_processes VALUES ('stored/postgres-escrow', '3df51b1c', '127.0.0.2:10910', '2027-01-09 17:11:28.691723+00');
INSERT INTO public.unanimo_processes VALUES ('stored/postgres-reserving', '96489c8f', '127.0.0.2:10906', '2027-01-09 17:11:28.691797+00');
INSERT INTO public.unanimo_processes VALUES ('stored/postgres-prepared', '68e63f51', '127.0.0.2:10904', '2027-01-09 17:11:28.779171+00');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-058f-72fd-a36f-021c8dac96e2', 3, '\x3ac2010a1001a2fb6f058f72fda36f021c8dac96e2120673746f7265641a620a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c64657222200b73f15a7d9fe88b825cba48e3457ad796238fc542ee6849496e9511606de6fa2a003081e0bfdbaf3438eb8bbcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-058d-7779-b987-4b3a4e3ce018', 3, '\x3ad1020a1001a2fb6f058d7779b9874b3a4e3ce018120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d28912a003091e0bfdbaf3438ff8bbcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd2444a2b22706f7374677265732d707265706172656420726573756c742d646563696465642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-escrow', '01a2fb6f-058d-7779-b987-4b3a4e3ce018', 1, '\x3aa4020a1001a2fb6f058d7779b9874b3a4e3ce018120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d28912a0030fddfbfdbaf3438ed8bbcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-058e-7574-bdcb-641c4b35b335', 4, '\x3ac2010a1001a2fb6f058e7574bdcb641c4b35b335120673746f7265641a620a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220f73a41f4e98ceaee06490235d07a03bd4d110c9fda8dd7735b4c78b3396c17392a003082e0bfdbaf3438c98dbcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-058d-7779-b987-4b3a4e3ce018', 5, '\x3ad2020a1001a2fb6f058d7779b9874b3a4e3ce018120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d28912a003082e0bfdbaf3438f28dbcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd2444a2c22706f7374677265732d726573657276696e6720726573756c742d646563696465642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-058f-72fd-a36f-021b361b0c61', 6, '\x3ac2010a1001a2fb6f058f72fda36f021b361b0c61120673746f7265641a620a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220a489e8b2f1f7f6ca9de9037e92fdaad3f917cad5a070cc814c6486fd2a24f91e2a003082e0bfdbaf3438a78ebcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-058f-72fd-a36f-021ac22ba7b7', 7, '\x3a83020a1001a2fb6f058f72fda36f021ac22ba7b7120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220d7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce52a00309ae0bfdbaf3438c790bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-058e-7574-bdcb-641b82330c49', 8, '\x3a83020a1001a2fb6f058e7574bdcb641b82330c49120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222009c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d82512a00309ce0bfdbaf3438bf91bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-escrow', '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', 2, '\x3aa4020a1001a2fb6f058d7779b9874b3cf8a08e7a120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222016ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee2a003095e0bfdbaf3438be92bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-escrow', '01a2fb6f-058e-7574-bdcb-641a70e36f2f', 3, '\x3aa4020a1001a2fb6f058e7574bdcb641a70e36f2f120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c702a003092e0bfdbaf3438be92bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-058e-7574-bdcb-641dcb6ad6f4', 9, '\x3a83020a1001a2fb6f058e7574bdcb641dcb6ad6f4120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222000a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c2a00309ae0bfdbaf3438ba93bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-058e-7574-bdcb-641a70e36f2f', 10, '\x3ad2020a1001a2fb6f058e7574bdcb641a70e36f2f120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c702a0030abe0bfdbaf34388294bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd2444a2c22706f7374677265732d726573657276696e6720726573756c742d756e766f7465642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', 11, '\x3ad3020a1001a2fb6f058d7779b9874b3cf8a08e7a120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222016ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee2a0030aee0bfdbaf34388894bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd2444a2d22706f7374677265732d726573657276696e6720726573756c742d70726570617265642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-058e-7574-bdcb-641b82330c49', 4, '\x3a83020a1001a2fb6f058e7574bdcb641b82330c49120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222009c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d82512a0030f8dfbfdbaf3438aa97bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', 5, '\x3ad2020a1001a2fb6f058d7779b9874b3cf8a08e7a120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222016ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee2a0030f6dfbfdbaf3438da97bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd2444a2c22706f7374677265732d707265706172656420726573756c742d70726570617265642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-058e-7574-bdcb-641dcb6ad6f4', 6, '\x3a83020a1001a2fb6f058e7574bdcb641dcb6ad6f4120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222000a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c2a003090e0bfdbaf3438e397bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-058f-72fd-a36f-021ac22ba7b7', 7, '\x3a83020a1001a2fb6f058f72fda36f021ac22ba7b7120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220d7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce52a00308fe0bfdbaf3438e397bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-058e-7574-bdcb-641a70e36f2f', 8, '\x3ad1020a1001a2fb6f058e7574bdcb641a70e36f2f120673746f7265641ac3010a04676174650a0e6d6172696164622d657363726f770a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a0f706f7374677265732d657363726f770a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c702a0030f4dfbfdbaf3438f097bcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd2444a2b22706f7374677265732d707265706172656420726573756c742d756e766f7465642070726f6d6973656422');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2fb6f-0f4d-739d-a9c9-a0188054ffef', 14, '\x3afd010a1001a2fb6f0f4d739da9c9a0188054ffef120673746f7265641a9c010a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c64657222207699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb22a0030b4f3bfdbaf3438e69ebcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2fb6f-0f4d-739d-a9c9-a0188054ffef', 11, '\x3afd010a1001a2fb6f0f4d739da9c9a0188054ffef120673746f7265641a9c010a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c64657222207699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb22a0030b2f3bfdbaf34388b9fbcdbaf34421092dbaa95d7a7bf4b9534bed27f6dd244');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-0f4d-739d-a9c9-a0188054ffef', '96489c8f', '2027-01-09 17:11:29.37141+00', '7699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb2', NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-002a-74d2-9354-2c0b3118f4ea', '873db232', '2027-01-09 17:11:25.555141+00', NULL, NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-002a-74d2-9354-2c0b3118f4ea', '96489c8f', '2027-01-09 17:11:25.557601+00', '1d5b0271ee48a4a7b2285b9093ff40c9e654d7827d273abeb646cf87993228ed', NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-058f-72fd-a36f-021c8dac96e2', '96489c8f', '2027-01-09 17:11:26.916639+00', '0b73f15a7d9fe88b825cba48e3457ad796238fc542ee6849496e9511606de6fa', '\x756e616e696d6f2d686f6c64732068656c642d7072657061726564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-escrow', '01a2fb6f-058d-7779-b987-4b3a4e3ce018', '3df51b1c', '2027-01-09 17:11:26.917476+00', '219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d2891', '\x7b22656e7472696573223a5b7b226465626974223a7b22616d6f756e74223a312c226b6579223a22616e6e227d7d2c7b22637265646974223a7b22616d6f756e74223a312c226b6579223a22626f62227d7d5d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-058f-72fd-a36f-021c8dac96e2', '873db232', '2027-01-09 17:11:26.914292+00', NULL, '\x756e616e696d6f2d686f6c64732068656c642d7072657061726564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-058e-7574-bdcb-641c4b35b335', '873db232', '2027-01-09 17:11:26.9912+00', NULL, '\x756e616e696d6f2d686f6c64732068656c642d64656369646564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-058d-7779-b987-4b3a4e3ce018', '873db232', '2027-01-09 17:11:26.972989+00', NULL, '\x7b226974656d223a22726573756c742d64656369646564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-058f-72fd-a36f-021b361b0c61', '873db232', '2027-01-09 17:11:27.010579+00', NULL, '\x756e616e696d6f2d686f6c64732068656c642d756e766f746564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-058e-7574-bdcb-641c4b35b335', '96489c8f', '2027-01-09 17:11:27.042281+00', 'f73a41f4e98ceaee06490235d07a03bd4d110c9fda8dd7735b4c78b3396c1739', '\x756e616e696d6f2d686f6c64732068656c642d64656369646564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-058d-7779-b987-4b3a4e3ce018', '96489c8f', '2027-01-09 17:11:27.034649+00', '219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d2891', '\x7b226974656d223a22726573756c742d64656369646564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-058f-72fd-a36f-021b361b0c61', '96489c8f', '2027-01-09 17:11:27.053193+00', 'a489e8b2f1f7f6ca9de9037e92fdaad3f917cad5a070cc814c6486fd2a24f91e', '\x756e616e696d6f2d686f6c64732068656c642d756e766f746564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-058f-72fd-a36f-021ac22ba7b7', '873db232', '2027-01-09 17:11:27.248852+00', NULL, '\x7b226974656d223a227072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-058f-72fd-a36f-021ac22ba7b7', '96489c8f', '2027-01-09 17:11:27.253182+00', 'd7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce5', '\x7b226974656d223a227072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-058e-7574-bdcb-641dcb6ad6f4', '873db232', '2027-01-09 17:11:27.24874+00', NULL, '\x7b226974656d223a22756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', '873db232', '2027-01-09 17:11:27.324758+00', NULL, '\x7b226974656d223a22726573756c742d7072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-058e-7574-bdcb-641b82330c49', '873db232', '2027-01-09 17:11:27.248665+00', NULL, '\x7b226974656d223a2264656369646564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-058e-7574-bdcb-641b82330c49', '96489c8f', '2027-01-09 17:11:27.250509+00', '09c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d8251', '\x7b226974656d223a2264656369646564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-escrow', '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', '3df51b1c', '2027-01-09 17:11:27.489592+00', '16ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee', '\x7b22656e7472696573223a5b7b226465626974223a7b22616d6f756e74223a32302c226b6579223a22616e6e227d7d2c7b22637265646974223a7b22616d6f756e74223a32302c226b6579223a22626f62227d7d5d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-escrow', '01a2fb6f-058e-7574-bdcb-641a70e36f2f', '3df51b1c', '2027-01-09 17:11:27.489592+00', 'f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c70', '\x7b22656e7472696573223a5b7b226465626974223a7b22616d6f756e74223a3330302c226b6579223a22616e6e227d7d2c7b22637265646974223a7b22616d6f756e74223a3330302c226b6579223a22626f62227d7d5d7d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-058e-7574-bdcb-641dcb6ad6f4', '96489c8f', '2027-01-09 17:11:27.682687+00', '00a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c', '\x7b226974656d223a22756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-058e-7574-bdcb-641a70e36f2f', '96489c8f', '2027-01-09 17:11:27.783479+00', 'f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c70', '\x7b226974656d223a22726573756c742d756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', '96489c8f', '2027-01-09 17:11:27.784556+00', '16ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee', '\x7b226974656d223a22726573756c742d7072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-058e-7574-bdcb-641a70e36f2f', '873db232', '2027-01-09 17:11:27.78159+00', NULL, '\x7b226974656d223a22726573756c742d756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2fb6f-0d37-72b0-937e-17107e1c78c0', '96489c8f', '2027-01-09 17:11:28.849337+00', '4710e100641e57e48b92e6ec17d18b9ed6e4469cb98601f2e769392ee9031f58', NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-0d37-72b0-937e-17107e1c78c0', '873db232', '2027-01-09 17:11:28.854608+00', NULL, NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-escrow', '01a2fb6f-0d37-72b0-937e-17107e1c78c0', '3df51b1c', '2027-01-09 17:11:28.855159+00', '4710e100641e57e48b92e6ec17d18b9ed6e4469cb98601f2e769392ee9031f58', NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2fb6f-0f4d-739d-a9c9-a0188054ffef', '873db232', '2027-01-09 17:11:29.36743+00', NULL, NULL);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'finished', 'finished', '', 1799514681789619, 100663296, '{"effects":["reserve","charge","deliver"],"manifest":{"nonce":"01a2fb6ef1487287a540e0dae43257d8","ahead":[],"compensations":["charge","reserve"]}}', NULL, '\x7b226964223a2266696e6973686564222c2269735f64656c697665726564223a747275652c226b657973223a5b22636865636b6f75742f6368617267652f30316132666236656631343837323837613534306530646165343332353764382f66696e6973686564225d7d', 4953114681789619, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'waiting', 'running', 'deliver', 1799514681871400, 100663296, '{"effects":["reserve","charge","deliver"],"manifest":{"nonce":"01a2fb6ef1d07404a0865d369f16125e","ahead":["deliver"],"compensations":["charge","reserve"]}}', NULL, '\x7b226964223a2277616974696e67222c2269735f64656c697665726564223a66616c73652c226b657973223a5b22636865636b6f75742f6368617267652f30316132666236656631643037343034613038363564333639663136313235652f77616974696e67225d7d', 9223372036854775807, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'charging', 'running', 'charge', 1799514681893408, 33554432, '{"effects":["reserve"],"manifest":{"nonce":"01a2fb6ef21c750ab90f614b135bdb52","ahead":["charge","deliver"],"compensations":["charge","reserve"]}}', NULL, '\x7b226964223a226368617267696e67222c2269735f64656c697665726564223a747275652c226b657973223a5b5d7d', 1799557881893421, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'refunding', 'compensating', 'charge', 1799514682017644, 100663296, '{"effects":["reserve","charge"],"manifest":{"nonce":"01a2fb6ef25671338afae83db96588a8","ahead":[],"compensations":["charge","reserve"]}}', 'no such address', '\x7b226964223a22726566756e64696e67222c2269735f64656c697665726564223a747275652c226b657973223a5b22636865636b6f75742f6368617267652f30316132666236656632353637313333386166616538336462393635383861382f726566756e64696e67225d7d', 1799557882017655, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'begun', 'running', 'reserve', 1799514682165376, 0, '{"effects":[],"manifest":{"nonce":"01a2fb6ef33575b0aa503f598269dd13","ahead":["reserve","charge","deliver"],"compensations":["charge","reserve"]}}', NULL, '\x7b226964223a22626567756e222c2269735f64656c697665726564223a747275652c226b657973223a5b5d7d', 1799557882165376, 1);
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
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-042b-7883-84fe-964d62f494fd', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-1465-72fa-af3e-97bb429a755f', 'gate', 'ticket-prepared', 'Sold', '\x', 45, '2027-01-09 17:11:30.664354+00', NULL, '01a2fb6f-042b-7883-84fe-964d62f494fd', '1163', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (2877922390142296623);
prepare transaction 'unanimo/stored/gate/01a2fb6f-042b-7883-84fe-964d62f494fd/d7d62c4a';
-- new session
begin;
INSERT INTO public.effects VALUES ('gate result-prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop result-prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-1466-726b-8a2e-fa733c29cb7f', 'gate', 'result-prepared', 'Sold', '\x', 46, '2027-01-09 17:11:30.668215+00', NULL, '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', '1161', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-8509595584637206518);
prepare transaction 'unanimo/stored/gate/01a2fb6f-058d-7779-b987-4b3cf8a08e7a/d7d62c4a';
-- new session
begin;
INSERT INTO public.effects VALUES ('gate prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-058f-72fd-a36f-021ac22ba7b7', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-1468-7096-9fe0-a2d8bcfb8a7c', 'gate', 'prepared', 'Sold', '\x', 47, '2027-01-09 17:11:30.668898+00', NULL, '01a2fb6f-058f-72fd-a36f-021ac22ba7b7', '1162', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-3038023818260281235);
prepare transaction 'unanimo/stored/gate/01a2fb6f-058f-72fd-a36f-021ac22ba7b7/d7d62c4a';
-- new session
begin;
INSERT INTO public.effects VALUES ('gate held-prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop held-prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop held-prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop held-prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2fb6f-058f-72fd-a36f-021c8dac96e2', 'd7d62c4a', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-1466-726b-8a2e-fa7420a73a22', 'gate', 'held-prepared', 'Sold', '\x', 44, '2027-01-09 17:11:30.664296+00', NULL, '01a2fb6f-058f-72fd-a36f-021c8dac96e2', '1160', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (5001111385654885926);
prepare transaction 'unanimo/stored/gate/01a2fb6f-058f-72fd-a36f-021c8dac96e2/d7d62c4a';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder result-decided sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop result-decided', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-058d-7779-b987-4b3a4e3ce018', '0f6eaeb2', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-05f0-7610-a700-007764d83e2c', 'postgres-prepared-folder', 'result-decided', 'Sold', '\x', 21, '2027-01-09 17:11:26.961141+00', NULL, '01a2fb6f-058d-7779-b987-4b3a4e3ce018', '1053', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-432156436703214971);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-058d-7779-b987-4b3a4e3ce018/0f6eaeb2';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder result-prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop result-prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', '0f6eaeb2', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0bfa-7094-9a0c-a538a39f4f26', 'postgres-prepared-folder', 'result-prepared', 'Sold', '\x', 28, '2027-01-09 17:11:28.508654+00', NULL, '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', '1107', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (3954049439337021763);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-058d-7779-b987-4b3cf8a08e7a/0f6eaeb2';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder result-unvoted sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-058e-7574-bdcb-641a70e36f2f', '0f6eaeb2', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0c2c-760d-9afa-861b8307d36c', 'postgres-prepared-folder', 'result-unvoted', 'Sold', '\x', 31, '2027-01-09 17:11:28.557757+00', NULL, '01a2fb6f-058e-7574-bdcb-641a70e36f2f', '1111', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (4877784844937640849);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-058e-7574-bdcb-641a70e36f2f/0f6eaeb2';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder decided sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop decided', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-058e-7574-bdcb-641b82330c49', '0f6eaeb2', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0bd3-764a-bf54-7e4966e84de3', 'postgres-prepared-folder', 'decided', 'Sold', '\x', 23, '2027-01-09 17:11:28.469449+00', NULL, '01a2fb6f-058e-7574-bdcb-641b82330c49', '1100', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-6187987714232831493);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-058e-7574-bdcb-641b82330c49/0f6eaeb2';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder unvoted sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop unvoted', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-058e-7574-bdcb-641dcb6ad6f4', '0f6eaeb2', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0c21-7666-83f9-fe36eb461df0', 'postgres-prepared-folder', 'unvoted', 'Sold', '\x', 30, '2027-01-09 17:11:28.549463+00', NULL, '01a2fb6f-058e-7574-bdcb-641dcb6ad6f4', '1110', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (383406067822190326);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-058e-7574-bdcb-641dcb6ad6f4/0f6eaeb2';
-- new session
begin;
INSERT INTO public.effects VALUES ('postgres-prepared-folder prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2fb6f-058f-72fd-a36f-021ac22ba7b7', '0f6eaeb2', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0c0e-7544-a0e0-46c5553a5bd2', 'postgres-prepared-folder', 'prepared', 'Sold', '\x', 29, '2027-01-09 17:11:28.52859+00', NULL, '01a2fb6f-058f-72fd-a36f-021ac22ba7b7', '1109', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (4184201107057099605);
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2fb6f-058f-72fd-a36f-021ac22ba7b7/0f6eaeb2';
-- new session
begin;
select pg_advisory_xact_lock(3591891167491494194);
INSERT INTO public.effects VALUES ('postgres-prepared result-decided sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop result-decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop result-decided', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-058d-7779-b987-4b3a4e3ce018', '00000000', '219ad9f671852d283e395f9b4486599f2d9103a0f262cdef16388bef5c6d2891');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-05ee-769a-98f5-d59c6abb72f2', 'postgres-prepared', 'result-decided', 'Sold', '\x', 20, '2027-01-09 17:11:26.958793+00', NULL, '01a2fb6f-058d-7779-b987-4b3a4e3ce018', '1054', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-8903265390707063087);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-058d-7779-b987-4b3a4e3ce018/00000000';
-- new session
begin;
select pg_advisory_xact_lock(3591891160151228240);
INSERT INTO public.effects VALUES ('postgres-prepared result-prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop result-prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop result-prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', '00000000', '16ffe65ed4b323815fa2efbc7d5fcdfe44a5c0d9be94c231472768162927adee');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0bd7-763b-9440-92bb1a5b6a01', 'postgres-prepared', 'result-prepared', 'Sold', '\x', 24, '2027-01-09 17:11:28.47279+00', NULL, '01a2fb6f-058d-7779-b987-4b3cf8a08e7a', '1102', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (2651831625084303197);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-058d-7779-b987-4b3cf8a08e7a/00000000';
-- new session
begin;
select pg_advisory_xact_lock(3860951420214582789);
INSERT INTO public.effects VALUES ('postgres-prepared result-unvoted sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop result-unvoted', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-058e-7574-bdcb-641a70e36f2f', '00000000', 'f8d5d470252922b79e9c42b04ebdc842cce114cc65ecd1e6ffb4538e1c9e3c70');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0beb-7732-89d5-25f4d2e909b8', 'postgres-prepared', 'result-unvoted', 'Sold', '\x', 27, '2027-01-09 17:11:28.495883+00', NULL, '01a2fb6f-058e-7574-bdcb-641a70e36f2f', '1103', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (960653905025597273);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-058e-7574-bdcb-641a70e36f2f/00000000';
-- new session
begin;
select pg_advisory_xact_lock(3860951426410642787);
INSERT INTO public.effects VALUES ('postgres-prepared decided sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop decided', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-058e-7574-bdcb-641b82330c49', '00000000', '09c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d8251');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0ba9-70af-a7bf-07f9a24de635', 'postgres-prepared', 'decided', 'Sold', '\x', 22, '2027-01-09 17:11:28.425861+00', NULL, '01a2fb6f-058e-7574-bdcb-641b82330c49', '1097', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (4856499765450568058);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-058e-7574-bdcb-641b82330c49/00000000';
-- new session
begin;
select pg_advisory_xact_lock(3860951418779707358);
INSERT INTO public.effects VALUES ('postgres-prepared unvoted sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop unvoted', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-058e-7574-bdcb-641dcb6ad6f4', '00000000', '00a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0bd7-763b-9440-92bad77b491b', 'postgres-prepared', 'unvoted', 'Sold', '\x', 25, '2027-01-09 17:11:28.47568+00', NULL, '01a2fb6f-058e-7574-bdcb-641dcb6ad6f4', '1099', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (-3168174220491760142);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-058e-7574-bdcb-641dcb6ad6f4/00000000';
-- new session
begin;
select pg_advisory_xact_lock(3112194999788689053);
INSERT INTO public.effects VALUES ('postgres-prepared prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2fb6f-058f-72fd-a36f-021ac22ba7b7', '00000000', 'd7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce5');
INSERT INTO public.unanimo_outbox VALUES ('01a2fb6f-0bda-76a0-8f27-281e6c1fbb15', 'postgres-prepared', 'prepared', 'Sold', '\x', 26, '2027-01-09 17:11:28.477336+00', NULL, '01a2fb6f-058f-72fd-a36f-021ac22ba7b7', '1101', NULL, NULL);
INSERT INTO public.unanimo_outbox_keys VALUES (2224747676010259377);
prepare transaction 'unanimo/stored/postgres-prepared/01a2fb6f-058f-72fd-a36f-021ac22ba7b7/00000000';
