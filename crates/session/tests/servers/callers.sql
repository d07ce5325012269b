CREATE FUNCTION enter(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN SET app.a = 1; RETURN 1; END';
CREATE FUNCTION on_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM enter(1); END';
CREATE FUNCTION on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN PERFORM enter(1); END';
CREATE FUNCTION parsed() RETURNS int RETURN enter(1);

CREATE TABLE cascading (a int PRIMARY KEY);
CREATE TABLE partitioned (a int) PARTITION BY LIST (a);
CREATE TABLE with_trigger PARTITION OF partitioned (a REFERENCES cascading ON DELETE CASCADE) DEFAULT;
CREATE TRIGGER fires AFTER DELETE ON with_trigger FOR EACH ROW EXECUTE FUNCTION on_row();
CREATE VIEW updatable AS TABLE with_trigger;
CREATE TABLE with_default (a int DEFAULT enter(1));
CREATE TABLE with_check (a int CHECK (enter(a) > 0));
CREATE DOMAIN checked AS int CHECK (enter(VALUE) > 0);
CREATE TABLE with_domain (a checked);
CREATE TABLE with_domain_array (a checked[]);
CREATE FUNCTION mislabelled(int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN enter($1); END';
CREATE TABLE with_index (a int);
CREATE INDEX ON with_index (mislabelled(a));
CREATE TABLE with_rule ();
CREATE RULE also_enter AS ON DELETE TO with_rule DO SELECT enter(1);
CREATE TABLE with_policy ();
CREATE POLICY entered ON with_policy USING (enter(1) > 0);
CREATE VIEW inner_view AS SELECT parsed();
CREATE VIEW outer_view AS TABLE inner_view;

CREATE PROCEDURE fires_trigger() LANGUAGE sql AS 'DELETE FROM with_trigger';
CREATE FUNCTION only_reads() RETURNS int LANGUAGE sql AS 'TABLE with_trigger';
CREATE FUNCTION computes(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END';
CREATE FUNCTION executes_literal() RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE 'TABLE t'; END$$;

CREATE EXTENSION pgcrypto;
CREATE EXTENSION tablefunc;
CREATE EXTENSION "uuid-ossp";
CREATE TABLE with_uuid (id uuid DEFAULT uuid_generate_v4(), a int REFERENCES cascading);
CREATE FUNCTION größe() RETURNS void LANGUAGE plpgsql AS $$BEGIN LOAD 'a'; END$$;
ALTER EXTENSION pgcrypto ADD FUNCTION größe;

CREATE UNLOGGED TABLE staging (a serial);
CREATE VIEW staged AS TABLE staging;
CREATE FUNCTION stage() RETURNS void BEGIN ATOMIC INSERT INTO staged VALUES (1); END;
CREATE SEQUENCE counter;
CREATE VIEW counting AS SELECT nextval('counter');
