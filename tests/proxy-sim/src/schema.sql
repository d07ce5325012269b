CREATE ROLE auditor;
CREATE TABLE ledger (n int);
CREATE TABLE deferred (n int UNIQUE DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE shape AS SELECT 1 AS a;
CREATE FUNCTION note_visit() RETURNS int LANGUAGE sql AS 'INSERT INTO ledger VALUES (0) RETURNING n';
CREATE VIEW writing_view AS SELECT note_visit();
CREATE VIEW notifying_view AS SELECT pg_notify('news', '')::text;
CREATE VIEW setting_view AS SELECT set_config('app.entered', 'viewed', false);
CREATE VIEW state AS SELECT concat_ws('|',
  current_setting('work_mem'),
  current_setting('application_name'),
  coalesce(current_setting('app.tenant', true), ''),
  coalesce(current_setting('app.entered', true), ''),
  coalesce(current_setting('app.hidden', true), ''),
  current_setting('role'),
  EXISTS (SELECT FROM pg_class WHERE relnamespace = pg_my_temp_schema()),
  EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()),
  EXISTS (SELECT FROM pg_cursors WHERE is_holdable),
  EXISTS (SELECT FROM pg_listening_channels()),
  EXISTS (SELECT FROM pg_settings WHERE name = 'auto_explain.log_analyze'),
  (SELECT coalesce(string_agg(name, ',' ORDER BY name), '') FROM pg_prepared_statements WHERE from_sql));
GRANT ALL ON ALL TABLES IN SCHEMA public TO PUBLIC;
