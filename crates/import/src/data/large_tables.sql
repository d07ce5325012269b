-- Those of the tables $1 that are worth a pipe of their own, largest first. `columns` is null if only `pg_dump` can
-- copy the table.
WITH rehashed AS (
    -- The hash of an enum differs between servers, so `pg_dump` loads such partitions through their root.
    SELECT pg_partition_root(partrelid) FROM pg_partitioned_table
     WHERE partstrat = 'h' AND partclass::oid[] && ARRAY(SELECT oid FROM pg_opclass WHERE opcname = 'enum_ops')
), called AS (
    -- A function that checks or completes rows may read other tables. It could depend on the order of a dump, and
    -- deadlock with the `TRUNCATE` of another load.
    SELECT FROM pg_depend d
     WHERE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass)
       AND (classid IN ('pg_constraint'::regclass, 'pg_class'::regclass) AND deptype = 'n'
            AND objid NOT IN (SELECT indexrelid FROM pg_index)
            OR classid = 'pg_attrdef'::regclass AND objid IN (
                SELECT oid FROM pg_attrdef JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum
                 WHERE attgenerated <> ''))
       AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = d.refclassid AND objid = d.refobjid AND deptype = 'e')
), candidates AS MATERIALIZED (
    SELECT oid, bytes,
           relam = (SELECT oid FROM pg_am WHERE amname = 'heap')
           AND (pg_partition_root(oid) IN (TABLE rehashed)) IS NOT TRUE AS is_plain
      FROM pg_class JOIN unnest($1::oid[]) oid USING (oid), pg_table_size(oid) bytes
     WHERE relkind = 'r' AND bytes > 8 * 1024 * 1024
)
SELECT oid::int8, bytes, pg_relation_size(oid) / current_setting('block_size')::int AS pages, columns,
       EXISTS (SELECT FROM pg_index JOIN pg_class i ON i.oid = indexrelid JOIN pg_am a ON a.oid = i.relam
                WHERE indrelid = c.oid AND (indisclustered OR amname = 'brin')) AS is_ordered
  FROM candidates c LEFT JOIN LATERAL (
      SELECT array_agg(encode(convert_to(attname, getdatabaseencoding()), 'base64') ORDER BY attnum) AS columns
        FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
      -- The quoted names must fit into one argument, for which Linux allows 128 KiB.
      HAVING sum(octet_length(attname::text)) < 50000) listed ON is_plain AND NOT EXISTS (TABLE called)
 WHERE bytes > 64 * 1024 * 1024 OR columns IS NOT NULL
 -- One `pg_dump` gets an argument for each table. This keeps them far below the 2 MiB that Linux allows by default.
 ORDER BY bytes DESC, oid LIMIT 2000
