-- The objects of a database without the schemas $1 and the extensions $2, on PostgreSQL 12 and later. Of an
-- extension's members it has only the tables, because the others change with its version.
WITH parts (kind, relation, name) AS (
    SELECT 'constraint', conrelid, conname FROM pg_constraint WHERE contype <> 'n' AND conparentid = 0
    UNION ALL SELECT 'index', indrelid, relname FROM pg_index JOIN pg_class ON oid = indexrelid
    UNION ALL SELECT 'trigger', tgrelid, tgname FROM pg_trigger WHERE NOT tgisinternal
    UNION ALL SELECT 'policy', polrelid, polname FROM pg_policy
    UNION ALL SELECT 'rule', ev_class, rulename FROM pg_rewrite WHERE rulename <> '_RETURN'
    UNION ALL SELECT 'statistics', stxrelid, stxname FROM pg_statistic_ext
), objects (kind, catalog, oid, namespace, name) AS (
    SELECT CASE relkind WHEN 'S' THEN 'sequence' WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view'
                        ELSE 'table' END,
           tableoid, oid, relnamespace, relname::text FROM pg_class WHERE relkind NOT IN ('i', 'I', 'c')
    UNION ALL SELECT format('%s %s on', kind, name), c.tableoid, oid, relnamespace, relname
                FROM parts JOIN pg_class c ON oid = relation
    UNION ALL SELECT 'function', tableoid, oid, pronamespace, format('%s(%s)', proname, oidvectortypes(proargtypes))
                FROM pg_proc WHERE oid >= 16384
    UNION ALL SELECT 'type', tableoid, oid, typnamespace, typname FROM pg_type
               WHERE typtype IN ('d', 'e', 'r') OR typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c')
    UNION ALL SELECT 'operator', tableoid, oid, oprnamespace, oprname FROM pg_operator WHERE oprcode::oid <> 0
    UNION ALL SELECT 'text search configuration', tableoid, oid, cfgnamespace, cfgname FROM pg_ts_config
    UNION ALL SELECT 'extension', tableoid, oid, NULL, extname FROM pg_extension WHERE extname <> ALL ($2::text[])
    UNION ALL SELECT 'event trigger', tableoid, oid, NULL, evtname FROM pg_event_trigger
    UNION ALL SELECT 'server', tableoid, oid, NULL, srvname FROM pg_foreign_server
    UNION ALL SELECT 'publication', tableoid, oid, NULL, pubname FROM pg_publication
    UNION ALL SELECT 'subscription', NULL, 16384, NULL, subname FROM pg_subscription
               WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())
)
SELECT o.oid::int8, encode(convert_to(concat(kind, ' ', n.nspname || '.', o.name), encoding), 'base64') AS label,
       e.extname AS extension,
       (SELECT extversion FROM pg_extension WHERE kind = 'extension' AND oid = o.oid) AS version,
       (SELECT encode(convert_to(format('table %s.%s', nspname, relname), encoding), 'base64')
          FROM pg_class root JOIN pg_namespace s ON s.oid = relnamespace
         WHERE root.oid = coalesce(pg_partition_root(t.oid)::oid, t.oid)) AS counts_for,
       coalesce(has_table_privilege(t.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE')
                AND NOT row_security_active(t.oid), false) AS is_readable,
       CASE WHEN e.oid IS NOT NULL AND (t.oid = ANY (e.extconfig)) IS NOT TRUE
            THEN CASE WHEN pg_relation_size(t.oid) > 0 THEN ARRAY[n.nspname, t.relname] END END AS undumped,
       e.oid IS NOT NULL AND e.extcondition[array_position(e.extconfig, t.oid)] IS DISTINCT FROM '' AS has_standard_rows
  FROM objects o LEFT JOIN pg_namespace n ON n.oid = namespace
  LEFT JOIN pg_class t ON kind = 'table' AND t.oid = o.oid AND t.relkind = 'r'
  LEFT JOIN pg_depend ON classid = catalog AND objid = o.oid AND deptype = 'e'
  LEFT JOIN pg_extension e ON e.oid = refobjid,
       (SELECT CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END::name) shown (encoding)
 WHERE o.oid >= 16384 AND (e.oid IS NULL OR kind = 'table' AND e.extname <> ALL ($2::text[]))
   AND (n.nspname ~ '^pg_(toast|temp)' OR n.nspname = 'information_schema' OR n.nspname = ANY ($1::text[])) IS NOT TRUE
