WITH routine AS (
  SELECT oid, xmin, oid::int8 % 64 AS bucket, CASE WHEN oid IN (
      SELECT objid FROM pg_depend
      WHERE refclassid = 'pg_extension'::regclass AND classid = 'pg_proc'::regclass AND deptype = 'e')
    THEN 'extension' ELSE 'own' END AS kind
  FROM pg_proc WHERE oid >= 16384
), dependency AS MATERIALIZED (
  -- Subqueries take linear time with any statistics, which joins do not.
  SELECT classid, objid, refclassid, refobjid, CASE classid
      WHEN 'pg_trigger'::regclass THEN (SELECT tgrelid FROM pg_trigger WHERE oid = objid)
      WHEN 'pg_attrdef'::regclass THEN (SELECT adrelid FROM pg_attrdef WHERE oid = objid)
      WHEN 'pg_constraint'::regclass THEN (SELECT nullif(conrelid, 0) FROM pg_constraint WHERE oid = objid AND contype = 'c')
      WHEN 'pg_policy'::regclass THEN (SELECT polrelid FROM pg_policy WHERE oid = objid)
      WHEN 'pg_rewrite'::regclass THEN (SELECT ev_class FROM pg_rewrite WHERE oid = objid)
      WHEN 'pg_class'::regclass THEN CASE refclassid
        WHEN 'pg_type'::regclass THEN objid
        WHEN 'pg_proc'::regclass THEN coalesce((SELECT indrelid FROM pg_index WHERE indexrelid = objid), objid) END
    END AS relation, CASE refclassid
      WHEN 'pg_proc'::regclass THEN (SELECT proname FROM pg_proc WHERE oid = refobjid)
      WHEN 'pg_class'::regclass THEN (SELECT relname FROM pg_class WHERE oid = refobjid)
      ELSE (SELECT CASE WHEN typtype = 'd' THEN typname
        ELSE (SELECT typname FROM pg_type WHERE oid = t.typelem AND typtype = 'd') END FROM pg_type t WHERE oid = refobjid)
    END AS target
  FROM (
    SELECT DISTINCT classid, objid, refclassid, refobjid FROM pg_depend
    WHERE refclassid IN ('pg_proc'::regclass, 'pg_class'::regclass, 'pg_type'::regclass)
      AND refobjid >= 16384 AND deptype = 'n') d
), disposable AS (
  WITH RECURSIVE covered (relation, is_unlogged) AS (
    SELECT oid, relpersistence = 'u' FROM pg_class
    WHERE $2::text <> '' AND (relpersistence = 'u' OR relkind = 'p') AND concat(
        encode(convert_to((SELECT nspname FROM pg_namespace WHERE oid = relnamespace), getdatabaseencoding()), 'hex'),
        '.', encode(convert_to(relname, getdatabaseencoding()), 'hex')) = ANY (string_to_array($2::text, ' '))
    UNION
    -- A partition depends on its table, and a sequence on a column. The rows of a logged table outlast its sequence.
    SELECT objid, (SELECT relpersistence = 'u' FROM pg_class WHERE oid = objid)
    FROM covered JOIN pg_depend ON refclassid = 'pg_class'::regclass AND refobjid = relation
    WHERE classid = 'pg_class'::regclass AND deptype IN ('a', 'i') AND (refobjsubid = 0 OR is_unlogged))
  SELECT relation FROM covered
), fact (kind, name, target) AS (
  SELECT CASE
      WHEN classid = 'pg_proc'::regclass THEN
        (SELECT CASE WHEN provolatile = 'v' THEN 'body' ELSE 'always' END FROM pg_proc WHERE oid = objid)
      -- Reading a materialized view does not run its query.
      WHEN classid = 'pg_rewrite'::regclass THEN
        (SELECT CASE WHEN relkind = 'v' THEN 'always' ELSE 'on write' END FROM pg_class WHERE oid = relation)
      WHEN classid = 'pg_policy'::regclass OR relation IS NULL THEN 'always'
      ELSE 'on write'
    END, CASE
      WHEN relation IS NOT NULL THEN (SELECT relname FROM pg_class WHERE oid = relation AND relpersistence <> 't')
      WHEN classid = 'pg_proc'::regclass THEN (SELECT proname FROM pg_proc WHERE oid = objid)
      WHEN classid IN ('pg_type'::regclass, 'pg_constraint'::regclass) THEN (
        SELECT typname FROM pg_type WHERE typtype = 'd' AND oid = CASE WHEN classid = 'pg_type'::regclass
          THEN objid ELSE (SELECT contypid FROM pg_constraint WHERE oid = objid) END)
      WHEN classid = 'pg_event_trigger'::regclass THEN
        (SELECT ' ddl'::name FROM pg_event_trigger WHERE oid = objid AND evtevent <> 'login')
      WHEN classid IN ('pg_cast'::regclass, 'pg_operator'::regclass)
        AND refobjid IN (SELECT oid FROM routine WHERE kind = 'own') THEN ' any'
    END, target
  FROM dependency WHERE target IS NOT NULL
  UNION
  SELECT kind, (SELECT relname FROM pg_class WHERE oid = parent), (SELECT relname FROM pg_class WHERE oid = child)
  FROM (
    SELECT 'always', inhparent, inhrelid FROM pg_inherits
    UNION ALL
    SELECT 'on write', confrelid, conrelid FROM pg_constraint
    WHERE confupdtype IN ('c', 'n', 'd') OR confdeltype IN ('c', 'n', 'd')) pair (kind, parent, child)
  UNION
  SELECT CASE WHEN is_missed THEN 'unlogged' ELSE 'writes' END, relname, '' FROM (
    SELECT relname, relkind, relpersistence = 'u' AND oid NOT IN (TABLE disposable) AS is_missed FROM pg_class
    WHERE relpersistence = 'u' AND relkind IN ('r', 'S') OR relpersistence = 'p' AND relkind = 'S') stored
  WHERE is_missed OR relkind = 'S'
  UNION
  SELECT 'writes', proname, '' FROM pg_proc WHERE oid >= 16384 AND prosqlbody IS NOT NULL AND provolatile = 'v'
  UNION
  SELECT 'needs query', (SELECT relname FROM pg_class WHERE oid = relation), '' FROM (
    -- A subquery follows the name of its field, so this finds only an action that is itself a SELECT.
    SELECT ev_class FROM pg_rewrite
    WHERE CASE WHEN oid >= 16384 AND ev_type <> '1' THEN ev_action::text ~ '(^[(]|[}] )[{]QUERY :commandType 1 ' END
    UNION ALL
    SELECT tgrelid FROM pg_trigger
    WHERE CASE WHEN tgdeferrable THEN (SELECT prosrc ~* 'current_query' FROM pg_proc WHERE oid = tgfoid) END
  ) written (relation)
), stored AS NOT MATERIALIZED (
  -- No dependency records a call of a built-in function, so the parsed expressions themselves are searched.
  SELECT source, e.oid, e.xmin, tree, relation, 96 + e.oid::int8 % 64 AS bucket, CASE WHEN relation = 0 THEN name
      ELSE (SELECT relname FROM pg_class WHERE oid = relation AND relpersistence <> 't') END AS name,
    CASE WHEN in_reads THEN 'expression' ELSE 'expression on write' END AS kind
  FROM (
    SELECT 'rule', oid, xmin, ev_action, ev_class, NULL::name,
      ev_type = '1' AND (SELECT relkind FROM pg_class WHERE oid = ev_class) = 'v' FROM pg_rewrite
    UNION ALL SELECT 'rule condition', oid, xmin, ev_qual, ev_class, NULL, false FROM pg_rewrite WHERE ev_type <> '1'
    UNION ALL SELECT 'policy', oid, xmin, polqual, polrelid, NULL, true FROM pg_policy
    UNION ALL SELECT 'policy check', oid, xmin, polwithcheck, polrelid, NULL, false FROM pg_policy
    UNION ALL SELECT 'default', oid, xmin, adbin, adrelid, NULL, false FROM pg_attrdef
    UNION ALL SELECT 'trigger', oid, xmin, tgqual, tgrelid, NULL, false FROM pg_trigger
    UNION ALL SELECT 'check', oid, xmin, conbin, conrelid, (SELECT typname FROM pg_type WHERE oid = contypid), conrelid = 0
      FROM pg_constraint
    UNION ALL SELECT 'domain default', oid, xmin, typdefaultbin, 0::oid, typname, true FROM pg_type
    UNION ALL SELECT 'argument default', oid, xmin, proargdefaults, 0::oid, proname, true FROM pg_proc
  ) e (source, oid, xmin, tree, relation, name, in_reads)
  WHERE e.oid >= 16384 AND tree IS NOT NULL
), watched (pattern) AS (
  -- A row lock takes a transaction id, as the last two functions do, although they are declared stable.
  SELECT concat('hasForUpdate true|funcid (', string_agg(oid::text, '|'), ') ') FROM pg_proc
  WHERE provolatile = 'v' AND proname ~ '^set_config|^setseed|advisory|backup|replication|_to_xml|^ts_|^dblink|^pg_notify'
    OR proname IN ('txid_current', 'pg_current_xact_id')
), item AS (
  SELECT bucket, hashtextextended(concat_ws(' ', oid, xmin, kind), 0) AS hash, kind, oid, NULL::name AS name, NULL::name AS target
  FROM routine
  UNION ALL
  SELECT 64 + (hashtext(name) & 31), hashtextextended(concat_ws(' ', kind, name, target), 0), kind, NULL, name, target
  FROM fact WHERE name <> target
  UNION ALL
  SELECT bucket, bit_xor(hashtextextended(concat_ws(' ', source, oid, xmin, name), 0)), 'bucket', NULL, NULL, NULL
  FROM (SELECT bucket, source, oid, xmin, name FROM stored OFFSET 0) e WHERE name IS NOT NULL GROUP BY bucket
), marked AS (
  SELECT *, to_hex(bit_xor(hash) OVER (PARTITION BY bucket)) AS mark FROM item
), fresh AS MATERIALIZED (
  -- Only buckets with a new mark are read.
  SELECT * FROM marked WHERE mark NOT IN (SELECT unnest(string_to_array($1::text, ' ')))
), content AS (
  SELECT kind, mark, coalesce(name, proname) AS name, coalesce(target, language) AS target, body
  FROM fresh m LEFT JOIN LATERAL (
    SELECT proname, (SELECT lanname FROM pg_language WHERE oid = prolang) AS language, CASE
        -- The body of a volatile function in the language `internal` or `c` is its library.
        WHEN prolang IN (12, 13) THEN CASE WHEN provolatile = 'v' THEN coalesce(probin, prosrc) END
        WHEN prosqlbody IS NULL THEN prosrc
        -- Printing a parsed body locks its tables, and only built-in objects are missing from its dependencies.
        WHEN prosqlbody::text ~ concat(':relid ', 'pg_settings'::regclass::oid, ' ') OR prosqlbody::text ~ (TABLE watched)
          THEN pg_get_function_sqlbody(oid)
      END AS body
    FROM pg_proc WHERE oid = m.oid OFFSET 0) p ON true
  UNION ALL
  SELECT kind, (SELECT mark FROM fresh WHERE bucket = e.bucket), name, 'sql', CASE
      WHEN source IN ('rule', 'rule condition') THEN pg_get_ruledef(oid)
      WHEN source = 'trigger' THEN pg_get_triggerdef(oid)
      ELSE pg_get_expr(tree, relation)
    END
  -- The offset keeps the search from decompressing the expressions of other buckets.
  FROM (SELECT * FROM stored WHERE bucket = ANY (ARRAY(SELECT bucket FROM fresh WHERE kind = 'bucket')) OFFSET 0) e
  WHERE EXISTS (SELECT FROM fresh WHERE kind = 'bucket') AND name IS NOT NULL AND tree::text ~ (TABLE watched)
), changed AS MATERIALIZED (
  SELECT kind, mark, row_number() OVER () AS place, name, target,
    convert_to(coalesce(body, ''), getdatabaseencoding()) AS body
  FROM content
)
-- Hexadecimal digits exist in every client encoding.
SELECT kind, mark, name, target, part, body FROM (
  SELECT kind, mark, encode(convert_to(name, getdatabaseencoding()), 'hex') AS name,
    encode(convert_to(target, getdatabaseencoding()), 'hex') AS target,
    place, part, encode(substr(body, part * 262144 + 1, 262144), 'hex') AS body
  FROM changed, generate_series(0, least(length(body) / 262144, 16)) part
  UNION ALL
  -- A foreign table has the same consequence.
  SELECT 'dblink', NULL, NULL, NULL, NULL, NULL, NULL
  WHERE EXISTS (SELECT FROM pg_extension WHERE extname = 'dblink') OR EXISTS (SELECT FROM pg_foreign_table)
  UNION ALL
  SELECT 'fingerprint', NULL, NULL, NULL, NULL, NULL, string_agg(mark, ' ') FROM (SELECT DISTINCT mark FROM marked) marks
) found ORDER BY place, part
