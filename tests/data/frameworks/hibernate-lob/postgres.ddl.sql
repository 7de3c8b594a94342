CREATE TABLE public.orders (
    total integer NOT NULL,
    id bigint NOT NULL,
    status character varying(255)
);

CREATE SEQUENCE public.orders_seq
    START WITH 1
    INCREMENT BY 50
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;

CREATE TABLE public.outboxevent (
    id uuid NOT NULL,
    aggregateid character varying(255) NOT NULL,
    aggregatetype character varying(255) NOT NULL,
    type character varying(255) NOT NULL,
    payload oid
);

ALTER TABLE ONLY public.orders
    ADD CONSTRAINT orders_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.outboxevent
    ADD CONSTRAINT outboxevent_pkey PRIMARY KEY (id);
