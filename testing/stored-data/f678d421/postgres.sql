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
CREATE TABLE public.effects (
    effect character varying(200) NOT NULL
);
CREATE TABLE public.unanimo_bindings (
    participant text NOT NULL COLLATE pg_catalog."C",
    folder bigint NOT NULL,
    version bigint NOT NULL
);
CREATE TABLE public.unanimo_blocked_keys (
    consumer text NOT NULL COLLATE pg_catalog."C",
    lane text NOT NULL COLLATE pg_catalog."C",
    attempts bigint NOT NULL,
    error text NOT NULL,
    since bigint NOT NULL,
    due bigint NOT NULL
);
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
    unreadable text
);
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
CREATE TABLE public.unanimo_http_responses (
    id_high bigint NOT NULL,
    id_low bigint NOT NULL,
    created timestamp with time zone DEFAULT now() NOT NULL,
    response bytea NOT NULL
);
CREATE TABLE public.unanimo_inbox_00 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_01 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_02 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_03 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_04 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_05 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_06 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_07 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_08 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_09 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_10 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_11 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_12 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_13 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_14 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_15 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_16 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_17 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_18 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_19 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_20 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_21 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_22 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_23 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_24 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_25 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_26 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_27 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_28 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_29 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_30 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_31 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_32 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_33 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_34 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_35 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_36 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_37 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_38 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_39 (
    consumer text NOT NULL COLLATE pg_catalog."C",
    message text NOT NULL COLLATE pg_catalog."C",
    deliveries integer DEFAULT 1 NOT NULL
);
CREATE TABLE public.unanimo_inbox_offsets (
    consumer text NOT NULL COLLATE pg_catalog."C",
    log text NOT NULL COLLATE pg_catalog."C",
    next_offset bigint NOT NULL,
    from_offset bigint NOT NULL
);
CREATE TABLE public.unanimo_inbox_windows (
    consumer text NOT NULL COLLATE pg_catalog."C",
    days bigint NOT NULL,
    last_day bigint NOT NULL
);
CREATE TABLE public.unanimo_marks (
    participant text NOT NULL COLLATE pg_catalog."C",
    transaction uuid NOT NULL,
    prepared_by text NOT NULL,
    request text
);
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
    written_by xid8 DEFAULT pg_current_xact_id() NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='20000', autovacuum_vacuum_cost_delay='0');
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
CREATE TABLE public.unanimo_processes (
    participant text NOT NULL COLLATE pg_catalog."C",
    process text NOT NULL,
    address text NOT NULL,
    seen timestamp with time zone NOT NULL
);
CREATE TABLE public.unanimo_promises (
    participant text NOT NULL COLLATE pg_catalog."C",
    transaction uuid NOT NULL,
    "position" bigint NOT NULL,
    record bytea NOT NULL
);
CREATE TABLE public.unanimo_reservations (
    participant text NOT NULL COLLATE pg_catalog."C",
    transaction uuid NOT NULL,
    reserved_by text NOT NULL,
    reserved timestamp with time zone NOT NULL,
    request text,
    operation bytea
);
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
INSERT INTO public.effects VALUES ('ordered lamp');
INSERT INTO public.effects VALUES ('saga finished reserved');
INSERT INTO public.effects VALUES ('saga finished delivered');
INSERT INTO public.effects VALUES ('saga waiting reserved');
INSERT INTO public.effects VALUES ('saga charging reserved');
INSERT INTO public.effects VALUES ('saga refunding reserved');
INSERT INTO public.effects VALUES ('postgres-prepared-folder applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving-folder applied reserved');
INSERT INTO public.effects VALUES ('postgres-prepared applied sold');
INSERT INTO public.effects VALUES ('postgres-reserving applied reserved');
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
INSERT INTO public.effects VALUES ('postgres-reserving-folder decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder unvoted reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder prepared reserved');
INSERT INTO public.effects VALUES ('postgres-reserving decided reserved');
INSERT INTO public.effects VALUES ('postgres-reserving unvoted reserved');
INSERT INTO public.effects VALUES ('postgres-reserving prepared reserved');
INSERT INTO public.effects VALUES ('postgres-reserving-folder last reserved');
INSERT INTO public.effects VALUES ('postgres-reserving last reserved');
INSERT INTO public.effects VALUES ('gate held-decided sold');
INSERT INTO public.effects VALUES ('gate decided sold');
INSERT INTO public.unanimo_bindings VALUES ('stored/gate', 8051215324085986506, 1);
INSERT INTO public.unanimo_bindings VALUES ('stored/postgres-prepared-folder', 7583253158729758932, 1);
INSERT INTO public.unanimo_bindings VALUES ('stored/postgres-reserving-folder', 3147838913542542269, 1);
INSERT INTO public.unanimo_blocked_keys VALUES ('billing', 'key Käufer 7', 1, 'the printer is on fire', 1799121552753715, 9223372036854775807);
INSERT INTO public.unanimo_blocked_keys VALUES ('billing', 'unreadable orders position 9', 0, 'the message is unreadable: it has no id', 1799121552846837, 9223372036854775807);
INSERT INTO public.unanimo_blocked_keys VALUES ('checkout', 'saga charging', 1, 'the provider is down, key checkout/charge/charging', 1799121553183024, 9223372036854775807);
INSERT INTO public.unanimo_blocked_keys VALUES ('checkout', 'saga refunding', 1, 'the provider is down, key checkout/charge:compensation/refunding', 1799121553286412, 9223372036854775807);
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 'billing', 'key Käufer 7', 'shop dead 1', 'dead 1', 'shop', 'orders', 'Käufer 7', 'OrderPlaced', 1700000000000000, '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01', '01890a5d-ac96-774b-bcce-b302099a8057', '\x00ff275c0a', NULL);
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 'billing', 'key Käufer 7', 'shop dead 2', 'dead 2', 'shop', 'orders', 'Käufer 7', 'OrderPlaced', 1700000000000000, '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01', '01890a5d-ac96-774b-bcce-b302099a8057', '\x00ff275c0a', NULL);
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (3, 'billing', 'unreadable orders position 9', 'position 9', 'position 9', '', 'orders', '', '', 0, NULL, NULL, '\xfe', 'it has no id');
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (4, 'checkout', 'saga charging', '01a2e400-4712-7590-aa35-0708284e539c', '01a2e400-4712-7590-aa35-0708284e539c', 'shop', 'checkout', 'charging', 'unanimo.saga.run', 1799121553170569, NULL, NULL, '\x3333353534343332', NULL);
INSERT INTO public.unanimo_dead_letters OVERRIDING SYSTEM VALUE VALUES (5, 'checkout', 'saga refunding', '01a2e400-4779-71d6-aefa-3fa3994b5c91', '01a2e400-4779-71d6-aefa-3fa3994b5c91', 'shop', 'checkout', 'refunding', 'unanimo.saga.run', 1799121553273476, NULL, NULL, '\x313030363633323936', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'open', '\x7b226974656d223a226f70656e222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2200-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'open', '\x7b226974656d223a226f70656e222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2200-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'held-unvoted', '\x7b226974656d223a2268656c642d756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2200-01-01 00:00:00+00', '01a2e400-4ddb-74d3-acbd-7662e6eccce7');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'held-unvoted', '\x7b226974656d223a2268656c642d756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2200-01-01 00:00:00+00', '01a2e400-4ddb-74d3-acbd-7662e6eccce7');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'expired', '\x7b226974656d223a2265787069726564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2020-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'expired', '\x7b226974656d223a2265787069726564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2020-01-01 00:00:00+00', NULL);
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'held-prepared', '\x7b226974656d223a2268656c642d7072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2e400-4ddb-74d3-acbd-766452b7d1d4');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'held-prepared', '\x7b226974656d223a2268656c642d7072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2e400-4ddb-74d3-acbd-766452b7d1d4');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving-folder', 'held-decided', '\x7b226974656d223a2268656c642d64656369646564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2e400-4ddb-74d3-acbd-7661705c9020');
INSERT INTO public.unanimo_holds VALUES ('stored/postgres-reserving', 'held-decided', '\x7b226974656d223a2268656c642d64656369646564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d', '2020-01-01 00:00:00+00', '01a2e400-4ddb-74d3-acbd-7661705c9020');
INSERT INTO public.unanimo_http_responses VALUES (-2634019528129975762, -565786034203046901, '2027-01-05 03:59:12.908655+00', '\x0170146360fa6fb57f49c731a1de5603db7c3cb64db4f5e54c7eac333f93d90d8d8dd96422e3e0ec50903677b1984839b2d48a5a26d0967fbd923c237fcebfe8e35eee09b03111d0639b33f6150ec57c7735bc31c9049d9011a9dda434088c08b65510f4a1bd868f1f662226947d7fe51f566d3566825d125144fc76bf0ea9c05a18fd64df6427037fdda5cdd224afaffd5601c4b869f2776ad5db06afa712235968248787c423d1cfb02515d6782fec16');
INSERT INTO public.unanimo_http_responses VALUES (3030345608914541376, -8878317473917458184, '2027-01-05 03:59:12.910545+00', '\x016caf4a9a1df8638f61bd727b01b2d97cb574b143b63440cb176839e28218ac4aa762a31168f02093240823792b438032bd0ac64943086b18fe6f64da4da7389e664a77a5ee4a1237073840f6e1328e13c5c0d8cc1bb30e7ed040628d163070b4c3cf4f4b57ee74deaffaebc9d8a809fc7856b346989a48a852feacff9b83e20e64525bb012c33998e15f585c2cb4db99c761102e5817c80697ff7482e00cb77b3e97180fc150ed4df19143a72fab9b4c');
INSERT INTO public.unanimo_inbox_00 VALUES ('billing', 'shop undated', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'shop old', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'shop undated', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'shop offset 5', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'shop offset 6', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('billing', 'shop offset 8', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop held-decided', 1);
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('billing', '01a2e400-4280-7000-8000-000000000001', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('billing', '8e03978e-40d5-43e8-bc93-6e3a0b3b8c0f', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('billing', 'shop current', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('billing', 'sha256:b85a2cbd41a49ef140c3675cd9b46ae6e4065a1e3a4b12ac9596b855ab25fb02', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('billing', 'sha256:ab33edb39b5d4aefce0424c566a1b5946766bed20f9bc170bd50b2dfeda9adf5', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('checkout', '01a2e400-461d-73de-bebf-d2a26bf342b2', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('checkout', '01a2e400-465e-7613-a74d-31d6f4de3919', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('checkout', '01a2e400-466b-722e-b54f-abc6229652b5', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('checkout', '01a2e400-4693-70fe-b7f3-22f2ad16e87c', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('checkout', '01a2e400-46bc-708c-ba92-84196a855422', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('checkout', '01a2e400-46cb-74af-9186-10af3553c354', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('checkout', '01a2e400-4700-74ed-820f-0f91f6e8bac7', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('checkout', '01a2e400-473e-7394-a760-1f9dadbb66bf', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('checkout', '01a2e400-4762-70e3-8daa-36a4296acea9', 1);
INSERT INTO public.unanimo_inbox_23 VALUES ('checkout', '01a2e400-476e-7522-8ad5-58c1c222512a', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'shop old', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'shop undated', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'shop offset 5', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'shop offset 6', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('billing', 'shop offset 8', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop held-decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop old', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop offset 5', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop offset 6', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('billing', 'shop offset 8', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop applied', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop held-decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', -1, 5);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', 6, 5);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', 7, 6);
INSERT INTO public.unanimo_inbox_offsets VALUES ('billing', 'orders/0', 9, 8);
INSERT INTO public.unanimo_inbox_windows VALUES ('billing', 7, 20823);
INSERT INTO public.unanimo_inbox_windows VALUES ('checkout', 7, 20823);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2e400-4c31-765c-a969-0cfbacecb8a4', '635520f8', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2e400-4c31-765c-a969-0cfbacecb8a4', '00000000', '1d5b0271ee48a4a7b2285b9093ff40c9e654d7827d273abeb646cf87993228ed');
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2e400-4ddb-74d3-acbd-7661705c9020', '0a92137f', NULL);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2e400-4ddb-74d3-acbd-765f736a43d7', '0a92137f', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-47b4-7216-98c9-ec94709e8a53', 'letters', 'blocked', 'Sent', '\x72656675736564', 13, '2027-01-05 03:59:13.332569+00', NULL, NULL, '786');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-47b7-75e0-aab7-fb7df143d79a', 'letters', 'blocked', 'Sent', '\x626568696e64', 14, '2027-01-05 03:59:13.336254+00', NULL, NULL, '787');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-47f7-77a6-a321-6b33393c3e38', 'checkout', 'begun', 'unanimo.saga.run', '\x30', 15, '2027-01-05 03:59:13.399497+00', NULL, NULL, '789');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-47fb-765c-9c3b-d156c29dd47f', 'letters', 'free', 'Sent', '\x6669727374', 16, '2027-01-05 03:59:13.403974+00', NULL, NULL, '790');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-47ff-755e-b014-7ca59448eac4', 'letters', 'free', 'Sent', '\x7365636f6e64', 17, '2027-01-05 03:59:13.40838+00', NULL, NULL, '791');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4c3f-7617-9d4e-c0e3eb3215d9', 'postgres-prepared-folder', 'applied', 'Sold', '\x', 18, '2027-01-05 03:59:14.495736+00', NULL, '01a2e400-4c31-765c-a969-0cfbacecb8a4', '818');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4c42-7027-85a9-7bff9566020e', 'postgres-prepared', 'applied', 'Sold', '\x', 19, '2027-01-05 03:59:14.499591+00', NULL, '01a2e400-4c31-765c-a969-0cfbacecb8a4', '821');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e7e-7308-a693-1177e4d2187d', 'gate', 'held-decided', 'Sold', '\x', 28, '2027-01-05 03:59:15.07066+00', NULL, '01a2e400-4ddb-74d3-acbd-7661705c9020', '880');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e81-7617-bfbe-e31f3f5e1cba', 'gate', 'decided', 'Sold', '\x', 29, '2027-01-05 03:59:15.073864+00', NULL, '01a2e400-4ddb-74d3-acbd-765f736a43d7', '881');
INSERT INTO public.unanimo_outbox_refused VALUES ('letters', 'blocked', 13, 'too large', '2027-01-05 03:59:13.360064+00', false);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-prepared/kind', 0, 0, 0, false, 'Postgres::operation', NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-reserving/kind', 0, 0, 0, false, 'Postgres::reservation', NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('', 0, 0, 0, false, NULL, NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-reserving', 6088113470, 9, 1799121549690281, true, '1c7aeaed1a51f7eee5a2388f7e680d61', NULL, 0);
INSERT INTO public.unanimo_participants VALUES ('stored/postgres-prepared', 6088113470, 9, 1799121549690281, true, '1c7aeaed1a51f7eee5a2388f7e680d61', NULL, 0);
INSERT INTO public.unanimo_processes VALUES ('stored/postgres-prepared', '07d43fe0', '127.0.0.2:20779', '2027-01-05 03:59:14.383193+00');
INSERT INTO public.unanimo_processes VALUES ('stored/postgres-reserving', '7239660f', '127.0.0.2:20781', '2027-01-05 03:59:14.395633+00');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-766452b7d1d4', 3, '\x3ac2010a1001a2e4004ddb74d3acbd766452b7d1d4120673746f7265641a620a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c64657222200b73f15a7d9fe88b825cba48e3457ad796238fc542ee6849496e9511606de6fa2a0030c0f084a0ae3438839c81a0ae3442101c7aeaed1a51f7eee5a2388f7e680d61');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2e400-4ddb-74d3-acbd-765f736a43d7', 6, '\x3a83020a1001a2e4004ddb74d3acbd765f736a43d7120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222009c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d82512a0030c0f084a0ae3438a29c81a0ae3442101c7aeaed1a51f7eee5a2388f7e680d61');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-765f736a43d7', 4, '\x3a83020a1001a2e4004ddb74d3acbd765f736a43d7120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222009c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d82512a0030c0f084a0ae3438b39c81a0ae3442101c7aeaed1a51f7eee5a2388f7e680d61');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-76637052be7a', 5, '\x3a83020a1001a2e4004ddb74d3acbd76637052be7a120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220d7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce52a0030c4f084a0ae3438b49c81a0ae3442101c7aeaed1a51f7eee5a2388f7e680d61');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-7662e6eccce7', 6, '\x3ac2010a1001a2e4004ddb74d3acbd7662e6eccce7120673746f7265641a620a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220a489e8b2f1f7f6ca9de9037e92fdaad3f917cad5a070cc814c6486fd2a24f91e2a0030c4f084a0ae3438b49c81a0ae3442101c7aeaed1a51f7eee5a2388f7e680d61');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-7660e6b783d9', 7, '\x3a83020a1001a2e4004ddb74d3acbd7660e6b783d9120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222000a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c2a0030c4f084a0ae3438b59c81a0ae3442101c7aeaed1a51f7eee5a2388f7e680d61');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-7661705c9020', 8, '\x3ac2010a1001a2e4004ddb74d3acbd7661705c9020120673746f7265641a620a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220f73a41f4e98ceaee06490235d07a03bd4d110c9fda8dd7735b4c78b3396c17392a0030c4f084a0ae3438b79c81a0ae3442101c7aeaed1a51f7eee5a2388f7e680d61');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2e400-4ddb-74d3-acbd-7660e6b783d9', 7, '\x3a83020a1001a2e4004ddb74d3acbd7660e6b783d9120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c646572222000a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c2a0030c0f084a0ae3438ba9c81a0ae3442101c7aeaed1a51f7eee5a2388f7e680d61');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2e400-4ddb-74d3-acbd-76637052be7a', 8, '\x3a83020a1001a2e4004ddb74d3acbd76637052be7a120673746f7265641aa2010a04676174650a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c6465722220d7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce52a0030c0f084a0ae3438bc9c81a0ae3442101c7aeaed1a51f7eee5a2388f7e680d61');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-reserving', '01a2e400-4e4d-75b0-9781-1fac1ca23fc9', 9, '\x3afd010a1001a2e4004e4d75b097811fac1ca23fc9120673746f7265641a9c010a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c64657222207699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb22a0030aef184a0ae3438d29c81a0ae3442101c7aeaed1a51f7eee5a2388f7e680d61');
INSERT INTO public.unanimo_promises VALUES ('stored/postgres-prepared', '01a2e400-4e4d-75b0-9781-1fac1ca23fc9', 9, '\x3afd010a1001a2e4004e4d75b097811fac1ca23fc9120673746f7265641a9c010a116d6172696164622d726573657276696e670a186d6172696164622d726573657276696e672d666f6c6465720a116d6172696164622d78612d666f6c6465720a11706f7374677265732d70726570617265640a18706f7374677265732d70726570617265642d666f6c6465720a12706f7374677265732d726573657276696e670a19706f7374677265732d726573657276696e672d666f6c64657222207699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb22a0030aef184a0ae3438d49c81a0ae3442101c7aeaed1a51f7eee5a2388f7e680d61');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2e400-4c31-765c-a969-0cfbacecb8a4', '7239660f', '2027-01-05 03:59:14.490982+00', '1d5b0271ee48a4a7b2285b9093ff40c9e654d7827d273abeb646cf87993228ed', NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2e400-4c31-765c-a969-0cfbacecb8a4', '9d5dfdbb', '2027-01-05 03:59:14.490182+00', NULL, NULL);
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2e400-4ddb-74d3-acbd-766452b7d1d4', '9d5dfdbb', '2027-01-05 03:59:14.916647+00', NULL, '\x756e616e696d6f2d686f6c64732068656c642d7072657061726564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-766452b7d1d4', '7239660f', '2027-01-05 03:59:14.916545+00', '0b73f15a7d9fe88b825cba48e3457ad796238fc542ee6849496e9511606de6fa', '\x756e616e696d6f2d686f6c64732068656c642d7072657061726564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2e400-4ddb-74d3-acbd-765f736a43d7', '9d5dfdbb', '2027-01-05 03:59:14.943665+00', NULL, '\x7b226974656d223a2264656369646564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2e400-4ddb-74d3-acbd-7660e6b783d9', '9d5dfdbb', '2027-01-05 03:59:14.947474+00', NULL, '\x7b226974656d223a22756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2e400-4ddb-74d3-acbd-7662e6eccce7', '9d5dfdbb', '2027-01-05 03:59:14.947026+00', NULL, '\x756e616e696d6f2d686f6c64732068656c642d756e766f746564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2e400-4ddb-74d3-acbd-7661705c9020', '9d5dfdbb', '2027-01-05 03:59:14.948973+00', NULL, '\x756e616e696d6f2d686f6c64732068656c642d64656369646564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2e400-4ddb-74d3-acbd-76637052be7a', '9d5dfdbb', '2027-01-05 03:59:14.960457+00', NULL, '\x7b226974656d223a227072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-765f736a43d7', '7239660f', '2027-01-05 03:59:14.987075+00', '09c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d8251', '\x7b226974656d223a2264656369646564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-76637052be7a', '7239660f', '2027-01-05 03:59:14.988471+00', 'd7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce5', '\x7b226974656d223a227072657061726564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-7662e6eccce7', '7239660f', '2027-01-05 03:59:14.987652+00', 'a489e8b2f1f7f6ca9de9037e92fdaad3f917cad5a070cc814c6486fd2a24f91e', '\x756e616e696d6f2d686f6c64732068656c642d756e766f746564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-7660e6b783d9', '7239660f', '2027-01-05 03:59:14.987117+00', '00a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c', '\x7b226974656d223a22756e766f746564222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2e400-4ddb-74d3-acbd-7661705c9020', '7239660f', '2027-01-05 03:59:14.990533+00', 'f73a41f4e98ceaee06490235d07a03bd4d110c9fda8dd7735b4c78b3396c1739', '\x756e616e696d6f2d686f6c64732068656c642d64656369646564');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving-folder', '01a2e400-4e4d-75b0-9781-1fac1ca23fc9', '9d5dfdbb', '2027-01-05 03:59:15.023492+00', NULL, '\x7b226974656d223a226c617374222c226d656d626572223a22706f7374677265732d726573657276696e672d666f6c646572222c227374616765223a307d');
INSERT INTO public.unanimo_reservations VALUES ('stored/postgres-reserving', '01a2e400-4e4d-75b0-9781-1fac1ca23fc9', '7239660f', '2027-01-05 03:59:15.023567+00', '7699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb2', '\x7b226974656d223a226c617374222c226d656d626572223a22706f7374677265732d726573657276696e67222c227374616765223a307d');
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'finished', 'finished', '', 1799121553009018, 100663296, '["reserve","charge","deliver"]', NULL, '\x7b226964223a2266696e6973686564222c2269735f64656c697665726564223a747275652c226b657973223a5b22636865636b6f75742f6368617267652f66696e6973686564225d7d', 4952721553009018, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'waiting', 'running', 'deliver', 1799121553098874, 100663296, '["reserve","charge","deliver"]', NULL, '\x7b226964223a2277616974696e67222c2269735f64656c697665726564223a66616c73652c226b657973223a5b22636865636b6f75742f6368617267652f77616974696e67225d7d', 9223372036854775807, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'charging', 'running', 'charge', 1799121553169857, 33554432, '["reserve"]', NULL, '\x7b226964223a226368617267696e67222c2269735f64656c697665726564223a747275652c226b657973223a5b5d7d', 1799164753169860, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'refunding', 'compensating', 'charge', 1799121553272972, 100663296, '["reserve","charge"]', 'no such address', '\x7b226964223a22726566756e64696e67222c2269735f64656c697665726564223a747275652c226b657973223a5b22636865636b6f75742f6368617267652f726566756e64696e67225d7d', 1799164753272974, 1);
INSERT INTO public.unanimo_sagas VALUES ('checkout', 'begun', 'running', 'reserve', 1799121553398724, 0, '[]', NULL, '\x7b226964223a22626567756e222c2269735f64656c697665726564223a747275652c226b657973223a5b5d7d', 1799164753398724, 1);
SELECT pg_catalog.setval('public.unanimo_dead_letters_number_seq', 5, true);
SELECT pg_catalog.setval('public.unanimo_outbox_position_seq', 31, true);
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
-- new session
begin;
select pg_advisory_xact_lock(-1120365632950422301);
INSERT INTO public.effects VALUES ('gate prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2e400-4ddb-74d3-acbd-76637052be7a', '0a92137f', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e8e-70e8-a54c-bac4df6b2aa3', 'gate', 'prepared', 'Sold', '\x', 30, '2027-01-05 03:59:15.087341+00', NULL, '01a2e400-4ddb-74d3-acbd-76637052be7a', '882');
prepare transaction 'unanimo/stored/gate/01a2e400-4ddb-74d3-acbd-76637052be7a/0a92137f';
-- new session
begin;
select pg_advisory_xact_lock(-8130975768929387216);
INSERT INTO public.effects VALUES ('gate held-prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('gate', 'shop held-prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('gate', 'shop held-prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('gate', 'shop held-prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/gate', '01a2e400-4ddb-74d3-acbd-766452b7d1d4', '0a92137f', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e8f-76a0-9dff-e3c4fa5ff894', 'gate', 'held-prepared', 'Sold', '\x', 31, '2027-01-05 03:59:15.087778+00', NULL, '01a2e400-4ddb-74d3-acbd-766452b7d1d4', '883');
prepare transaction 'unanimo/stored/gate/01a2e400-4ddb-74d3-acbd-766452b7d1d4/0a92137f';
-- new session
begin;
select pg_advisory_xact_lock(8963421157374164219);
INSERT INTO public.effects VALUES ('postgres-prepared-folder decided sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop decided', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2e400-4ddb-74d3-acbd-765f736a43d7', '635520f8', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e03-73e1-9c26-2d2a348332ee', 'postgres-prepared-folder', 'decided', 'Sold', '\x', 20, '2027-01-05 03:59:14.947372+00', NULL, '01a2e400-4ddb-74d3-acbd-765f736a43d7', '845');
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2e400-4ddb-74d3-acbd-765f736a43d7/635520f8';
-- new session
begin;
select pg_advisory_xact_lock(1678844329801370128);
INSERT INTO public.effects VALUES ('postgres-prepared-folder unvoted sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop unvoted', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2e400-4ddb-74d3-acbd-7660e6b783d9', '635520f8', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e2e-72a2-b59b-93bd5e2d7aa3', 'postgres-prepared-folder', 'unvoted', 'Sold', '\x', 22, '2027-01-05 03:59:14.993867+00', NULL, '01a2e400-4ddb-74d3-acbd-7660e6b783d9', '847');
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2e400-4ddb-74d3-acbd-7660e6b783d9/635520f8';
-- new session
begin;
select pg_advisory_xact_lock(2232290729868352854);
INSERT INTO public.effects VALUES ('postgres-prepared-folder prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2e400-4ddb-74d3-acbd-76637052be7a', '635520f8', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e34-7244-848f-b29c6079c163', 'postgres-prepared-folder', 'prepared', 'Sold', '\x', 23, '2027-01-05 03:59:14.999034+00', NULL, '01a2e400-4ddb-74d3-acbd-76637052be7a', '851');
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2e400-4ddb-74d3-acbd-76637052be7a/635520f8';
-- new session
begin;
select pg_advisory_xact_lock(2569755943909036811);
INSERT INTO public.effects VALUES ('postgres-prepared-folder last sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared-folder', 'shop last', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared-folder', 'shop last', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared-folder', 'shop last', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared-folder', '01a2e400-4e4d-75b0-9781-1fac1ca23fc9', '635520f8', NULL);
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e53-75a5-8a93-3ee1a0a461f7', 'postgres-prepared-folder', 'last', 'Sold', '\x', 26, '2027-01-05 03:59:15.027317+00', NULL, '01a2e400-4e4d-75b0-9781-1fac1ca23fc9', '874');
prepare transaction 'unanimo/stored/postgres-prepared-folder/01a2e400-4e4d-75b0-9781-1fac1ca23fc9/635520f8';
-- new session
begin;
select pg_advisory_xact_lock(-7466142561712584281);
select pg_advisory_xact_lock(2657907290822619901);
INSERT INTO public.effects VALUES ('postgres-prepared decided sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop decided', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop decided', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2e400-4ddb-74d3-acbd-765f736a43d7', '00000000', '09c2bcbdf1d8d5fcd463412964c6b41a91b918db1c2fb47b4454be22345d8251');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e0d-73f0-a676-ae27a88a52a5', 'postgres-prepared', 'decided', 'Sold', '\x', 21, '2027-01-05 03:59:14.960767+00', NULL, '01a2e400-4ddb-74d3-acbd-765f736a43d7', '843');
prepare transaction 'unanimo/stored/postgres-prepared/01a2e400-4ddb-74d3-acbd-765f736a43d7/00000000';
-- new session
begin;
select pg_advisory_xact_lock(2657907349128934131);
select pg_advisory_xact_lock(633128389398409619);
INSERT INTO public.effects VALUES ('postgres-prepared unvoted sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop unvoted', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop unvoted', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2e400-4ddb-74d3-acbd-7660e6b783d9', '00000000', '00a8f432b22c2450d097220234a0f9e0be654d818c0301cfb8e584872a84ad8c');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e38-7501-bb91-765e0e1a186f', 'postgres-prepared', 'unvoted', 'Sold', '\x', 24, '2027-01-05 03:59:15.001013+00', NULL, '01a2e400-4ddb-74d3-acbd-7660e6b783d9', '859');
prepare transaction 'unanimo/stored/postgres-prepared/01a2e400-4ddb-74d3-acbd-7660e6b783d9/00000000';
-- new session
begin;
select pg_advisory_xact_lock(2657907342311411536);
select pg_advisory_xact_lock(5553118255853404938);
INSERT INTO public.effects VALUES ('postgres-prepared prepared sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop prepared', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop prepared', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2e400-4ddb-74d3-acbd-76637052be7a', '00000000', 'd7b4fc49bb29eb877d557a1cddbc422c656462a0df4c522bdc6fb3367f6bcce5');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e3a-7447-a13a-7c9e3c61bf0c', 'postgres-prepared', 'prepared', 'Sold', '\x', 25, '2027-01-05 03:59:15.004121+00', NULL, '01a2e400-4ddb-74d3-acbd-76637052be7a', '858');
prepare transaction 'unanimo/stored/postgres-prepared/01a2e400-4ddb-74d3-acbd-76637052be7a/00000000';
-- new session
begin;
select pg_advisory_xact_lock(-6611686224300515085);
select pg_advisory_xact_lock(2296450337259605731);
INSERT INTO public.effects VALUES ('postgres-prepared last sold');
INSERT INTO public.unanimo_inbox_16 VALUES ('postgres-prepared', 'shop last', 1);
INSERT INTO public.unanimo_inbox_32 VALUES ('postgres-prepared', 'shop last', 1);
INSERT INTO public.unanimo_inbox_35 VALUES ('postgres-prepared', 'shop last', 1);
INSERT INTO public.unanimo_marks VALUES ('stored/postgres-prepared', '01a2e400-4e4d-75b0-9781-1fac1ca23fc9', '00000000', '7699d5faa68ab4fbbb98db5416a707119d7d2a2ba25199b62d544e53c9c8cfb2');
INSERT INTO public.unanimo_outbox VALUES ('01a2e400-4e53-75a5-8a93-3ee2fa60ade4', 'postgres-prepared', 'last', 'Sold', '\x', 27, '2027-01-05 03:59:15.027904+00', NULL, '01a2e400-4e4d-75b0-9781-1fac1ca23fc9', '875');
prepare transaction 'unanimo/stored/postgres-prepared/01a2e400-4e4d-75b0-9781-1fac1ca23fc9/00000000';
