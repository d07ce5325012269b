-- Runs after source.sql, and sets the server up as managed services do: the first superuser is the provider's, and
-- `postgres` is an administrator that may only create roles and databases.

CREATE ROLE helper SUPERUSER LOGIN;
\connect postgres helper
ALTER ROLE postgres RENAME TO provider;
\connect shop provider
DROP ROLE helper;
CREATE ROLE postgres LOGIN CREATEROLE CREATEDB;
GRANT shop, readers TO postgres WITH ADMIN OPTION;
ALTER TABLE public.administration OWNER TO postgres;
ALTER LARGE OBJECT 4711 OWNER TO postgres;
-- In a cluster, this membership would make a superuser.
CREATE ROLE deputy LOGIN IN ROLE postgres;

\connect postgres postgres
CREATE ROLE "Bob Jr." LOGIN PASSWORD 'the password of Bob';
GRANT readers TO "Bob Jr.";
