-- Lists a server's built-in functions and keywords for `cargo xtask vocabulary`: list, name, and whether it is marked.
-- Some stable functions are marked as well, because they assign a transaction ID or run queries.
SELECT 'function', proname::text,
       bool_or(provolatile = 'v' OR proname IN ('txid_current', 'pg_current_xact_id') OR proname ~ '_to_xml')
FROM pg_proc
WHERE pronamespace = 'pg_catalog'::regnamespace AND proname ~ '^[a-z0-9_]+$'
GROUP BY proname
HAVING bool_or('internal'::regtype <> ALL (proargtypes))
UNION ALL
-- The marked keywords cannot name a function.
SELECT 'keyword', word, catcode IN ('R', 'C') FROM pg_get_keywords();
