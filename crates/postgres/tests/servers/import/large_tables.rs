//! Tests the tables that get pipes of their own. With `fillfactor = 10`, each row takes a page.

use super::fixture::{ImportLab, message_of};
use crate::common::{TestQueries, each_major, wait_until};

/// `split` has two thirds of the bytes. The columns of `heir` have another order in the copy.
const TABLES: &str = r#"
    CREATE TABLE split (id int, gone int, twice int GENERATED ALWAYS AS (id * 2) STORED, filler char(500) DEFAULT '')
        WITH (fillfactor = 10);
    CREATE TABLE heir (day date, span interval, ratio float8, "sys""tem, é" text) INHERITS (split) WITH (fillfactor = 10);
    ALTER TABLE split DROP gone, ADD price money;
    INSERT INTO split (id, price) SELECT i, 1.5 FROM generate_series(1, 8300) i;
    INSERT INTO heir (id, day, span, ratio, "sys""tem, é")
        SELECT i, '2003-02-01', '-1 day -2 hours', 0.1::float8 + 0.2, E'é\n\\.\n' FROM generate_series(1, 1100) i;
    CREATE TYPE color AS ENUM ('a', 'b', 'c', 'd', 'e', 'f', 'g', 'h');
    CREATE TABLE hashed (color color, filler char(500) DEFAULT '') PARTITION BY HASH (color);
    CREATE TABLE hashed_0 PARTITION OF hashed FOR VALUES WITH (MODULUS 2, REMAINDER 0) WITH (fillfactor = 10);
    CREATE TABLE hashed_1 PARTITION OF hashed FOR VALUES WITH (MODULUS 2, REMAINDER 1) WITH (fillfactor = 10);
    INSERT INTO hashed SELECT unnest(enum_range(NULL::color)) FROM generate_series(1, 280);
    ALTER ROLE shop SET DateStyle = 'SQL, DMY'; ALTER ROLE shop SET IntervalStyle = sql_standard;
    ALTER ROLE shop SET extra_float_digits = 0"#;

const SUMMARY: &str = r#"SELECT concat_ws(' ',
    (SELECT (count(*), count(DISTINCT id), sum(twice), sum(price))::text FROM ONLY public.split),
    (SELECT string_agg(DISTINCT (day, span, ratio, "sys""tem, é")::text, '') || sum(twice) FROM public.heir),
    (SELECT count(*) FROM public.hashed))"#;

const ONE_TABLE: &str = "CREATE TABLE t (id int, filler char(500) DEFAULT '') WITH (fillfactor = 10);
    INSERT INTO t SELECT generate_series(1, 1100)";

each_major!(a_dominant_table_is_split_and_all_rows_come_from_the_snapshot, async |lab| {
    const LOADS: &str = "SELECT count(DISTINCT xmin::text) FROM ONLY public.split";
    let mut lab = ImportLab::new(&lab).await;
    lab.plan.jobs = 4;
    lab.application().await.sql(TABLES).await;
    let source = lab.source.session_in("shop").await;
    let before: String = source.get(SUMMARY).await;

    let mut import = lab.begin();
    import.run_past("export a snapshot").await;
    let late = lab.application().await;
    late.sql("DELETE FROM split WHERE id % 1000 = 0; INSERT INTO split (id) VALUES (0)").await;
    // An open session would make the import wait for its counts.
    drop((late, source));
    import.finish().await.unwrap();

    let copy = lab.target.session_in("shop").await;
    assert_eq!(copy.get::<String>(SUMMARY).await, before);
    assert_eq!(copy.get::<i64>(LOADS).await, 3);
});

each_major!(long_a_refused_row_is_final_and_hidden_but_a_lost_source_is_not, async |lab| {
    const READS: &str = "SELECT EXISTS (SELECT FROM pg_stat_progress_copy)";
    let mut lab = ImportLab::new(&lab).await;
    // These rows do not fit into the pipe and the sockets.
    let more = "ALTER TABLE t ADD note text DEFAULT repeat('hush', 10000)";
    lab.application().await.sql(&format!("{ONE_TABLE}; {more}")).await;

    let mut import = lab.begin();
    import.run_past("export a snapshot").await;
    import.run_past("look for provided functions").await;
    lab.target.session_in("shop").await.sql("ALTER TABLE public.t ADD CHECK (id < 7)").await;
    let error = import.finish().await.unwrap_err();
    let message = message_of(&error);
    assert!(error.would_recur() && message.contains("COPY t, line 7") && !message.contains("hush"));

    lab.renew_target().await;
    let (import, obstacle) = lab.stuck_in_rows().await;
    let source = lab.source.session().await;
    wait_until("the source sends rows", async || source.get(READS).await).await;
    source.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_progress_copy").await;
    obstacle.sql("COMMIT").await;
    let error = import.finish().await.unwrap_err();
    assert!(error.is_in_copy() && !error.would_recur(), "{}", message_of(&error));
    lab.wait_until_source_is_left().await;
});
