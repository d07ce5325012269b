WITH routine AS (
  -- A routine is counted if any write can reach it. The others count only where they are named.
  SELECT p.oid, p.proname, l.lanname, kind.is_native,
    CASE WHEN p.oid OPERATOR(pg_catalog.=) ANY (SELECT tgfoid FROM pg_catalog.pg_trigger)
        OR NOT (kind.is_native OR p.oid OPERATOR(pg_catalog.=) ANY (
          SELECT objid FROM pg_catalog.pg_depend
          WHERE refclassid OPERATOR(pg_catalog.=) 'pg_catalog.pg_extension'::pg_catalog.regclass
            AND classid OPERATOR(pg_catalog.=) 'pg_catalog.pg_proc'::pg_catalog.regclass
            AND deptype OPERATOR(pg_catalog.=) 'e'))
      THEN p.oid::pg_catalog.int8 OPERATOR(pg_catalog.%) 64 END AS bucket,
    pg_catalog.hashtextextended(
      pg_catalog.concat_ws(' ', p.oid, p.xmin, pg_catalog.pg_column_size(p.prosrc)), 0) AS hash
  FROM pg_catalog.pg_proc p
    JOIN pg_catalog.pg_language l ON l.oid OPERATOR(pg_catalog.=) p.prolang,
    LATERAL (SELECT l.lanname OPERATOR(pg_catalog.=) ANY ('{c,internal}') AS is_native) kind
  WHERE p.oid OPERATOR(pg_catalog.>=) 16384 AND (p.provolatile OPERATOR(pg_catalog.=) 'v' OR NOT kind.is_native)
), bucket AS (
  -- Only buckets with a new mark are read. All marks change with the routines that are not counted.
  SELECT pg_catalog.array_agg(oid) AS members, pg_catalog.to_hex(pg_catalog.hashtextextended(pg_catalog.concat_ws(
    ' ', bucket, pg_catalog.sum(hash), (SELECT pg_catalog.sum(hash) FROM routine WHERE bucket IS NULL)), 0)) AS mark
  FROM routine GROUP BY bucket
), suspect AS MATERIALIZED (
  SELECT r.oid, r.bucket IS NOT NULL AS is_counted, r.lanname,
    pg_catalog.convert_to(r.proname::pg_catalog.text, pg_catalog.getdatabaseencoding()) AS name,
    pg_catalog.convert_to(CASE WHEN p.prosqlbody IS NULL THEN p.prosrc
      ELSE pg_catalog.pg_get_function_sqlbody(p.oid) END, pg_catalog.getdatabaseencoding()) AS body
  -- The planner expects few rows from an array, and so does not compile this query.
  FROM pg_catalog.unnest(ARRAY(
      SELECT pg_catalog.unnest(members) FROM bucket
      WHERE mark OPERATOR(pg_catalog.<>) ALL (pg_catalog.string_to_array($1::pg_catalog.text, ' ')))) changed (oid)
    JOIN routine r ON r.oid OPERATOR(pg_catalog.=) changed.oid,
    LATERAL (
      -- Printing a parsed body locks its tables, so the names in its tree are searched first.
      SELECT oid, prosrc, prosqlbody, pg_catalog.lower(CASE WHEN prosqlbody IS NULL THEN prosrc ELSE pg_catalog.concat(
        (SELECT pg_catalog.string_agg(called.proname::pg_catalog.text, ' ')
          FROM pg_catalog.regexp_matches(prosqlbody::pg_catalog.text, ':funcid ([0-9]+)', 'g') id
            JOIN pg_catalog.pg_proc called ON called.oid OPERATOR(pg_catalog.=) id[1]::pg_catalog.oid),
        CASE WHEN prosqlbody::pg_catalog.text OPERATOR(pg_catalog.~) pg_catalog.concat(
          ':relid ', 'pg_catalog.pg_settings'::pg_catalog.regclass::pg_catalog.oid, ' ') THEN ' pg_settings' END)
        END COLLATE pg_catalog."C") AS words
      FROM pg_catalog.pg_proc WHERE oid OPERATOR(pg_catalog.=) r.oid OFFSET 0) p
  WHERE CASE WHEN r.is_native OR p.words OPERATOR(pg_catalog.~)
      'set|temp|listen|prepare|deallocate|discard|load|hold|advisory|backup|_to_xml|ts_|[[.backslash.]]|[^[:ascii:]]'
    THEN true
    WHEN EXISTS (SELECT FROM routine WHERE bucket IS NULL) THEN EXISTS (
      SELECT FROM pg_catalog.unnest(pg_catalog.regexp_split_to_array(p.words, '[^a-z0-9_]+')) word
      WHERE (word OPERATOR(pg_catalog.=) ANY (
        SELECT pg_catalog.substring(pg_catalog.lower(proname::pg_catalog.text), '[a-z0-9_]+')
        FROM routine WHERE bucket IS NULL)) IS TRUE) END
)
-- Hexadecimal digits exist in every client encoding.
SELECT kind, name, language, part, body FROM (
  SELECT CASE WHEN is_counted THEN 'counted' ELSE 'named' END AS kind, pg_catalog.encode(name, 'hex') AS name,
    pg_catalog.encode(pg_catalog.convert_to(lanname::pg_catalog.text, pg_catalog.getdatabaseencoding()), 'hex')
      AS language,
    part, oid, is_counted, pg_catalog.encode(pg_catalog.substr(
      body, (part OPERATOR(pg_catalog.*) 262144) OPERATOR(pg_catalog.+) 1, 262144), 'hex') AS body
  FROM suspect, pg_catalog.generate_series(0, LEAST(pg_catalog.length(body) OPERATOR(pg_catalog./) 262144, 16)) part
  UNION ALL
  -- A foreign table has the same consequence.
  SELECT 'dblink', NULL, NULL, NULL, NULL, NULL, NULL
  WHERE EXISTS (SELECT FROM pg_catalog.pg_extension WHERE extname OPERATOR(pg_catalog.=) 'dblink')
    OR EXISTS (SELECT FROM pg_catalog.pg_foreign_table)
  UNION ALL
  SELECT 'fingerprint', NULL, NULL, NULL, NULL, NULL, pg_catalog.string_agg(mark, ' ' ORDER BY mark) FROM bucket
) found ORDER BY is_counted, oid, part
