//! Tests that a change of owner harms neither other clients nor the application.

use postgres::command::program::PgProgram;

use super::*;
use crate::common::{COPY_TIMEOUT, wait_until};

each_major!(indexes_count_as_locks_and_the_advice_takes_one_table_at_a_time, async |lab| {
    // Each table needs six locks, so these need a little more than half of the lock table.
    const TABLES: &str = "DO $$BEGIN
        FOR i IN 0 .. current_setting('max_locks_per_transaction')::int * current_setting('max_connections')::int / 12 LOOP
            EXECUTE format('CREATE TABLE t%s (a int UNIQUE, b int UNIQUE, c text UNIQUE)', i);
        END LOOP; END$$";
    let mut one = trusting(&lab).await;
    let small = [("shared_buffers", "32MB"), ("max_connections", "30"), ("max_locks_per_transaction", "20")];
    one.settings.user = user_parameters(&small, &[]);
    one.stop(ShutdownMode::Fast).await;
    one.start_primary().await;
    let mut shop = shop(&one, "team-a").await;
    run_as(&one, "old", "shop", TABLES).await.unwrap();

    let refusal = give(&one, &mut shop, "new").await;
    let Err(DatabasesError::OwnerNotChanged { obstacle: OwnerObstacle::TooManyObjects, sql, .. }) = &refusal
    else {
        panic!("{refusal:?}")
    };
    assert!(refusal.as_ref().unwrap_err().to_string().len() < 450, "the status would cut off {sql}");
    let script = lab.path().join("advice.sql");
    std::fs::write(&script, sql).unwrap();
    let psql = PgProgram::new(lab.binaries.program("psql")).option("--set", "ON_ERROR_STOP=on");
    let psql = psql.option("--file", script).option("--host", one.layout.socket_directory());
    let psql = psql.option("--port", one.layout.port().to_string()).arg("user=postgres dbname=shop");
    psql.run(COPY_TIMEOUT, |_| {}).await.unwrap();
    let inside = one.session_in("shop").await;
    let transactions = "SELECT count(DISTINCT xmin::text) FROM pg_class WHERE relowner = 'new'::regrole";
    assert_eq!(inside.get::<i64>(transactions).await, 51);

    let Err(DatabasesError::OwnerNotChanged { sql, .. }) = give(&one, &mut shop, "new").await else {
        panic!("the schema is left")
    };
    inside.sql(&sql).await;
    give(&one, &mut shop, "new").await.unwrap();
    run_as(&one, "new", "shop", "TABLE t50; CREATE TABLE s.later ()").await.unwrap();
});

each_major!(pgbench_sees_no_deadlock_while_the_owner_changes, async |lab| {
    // The order of the tables is not that of their names.
    const SCRIPT: &str = "BEGIN;\nINSERT INTO orders DEFAULT VALUES;\n\\sleep 5 ms\n\
                          UPDATE customers SET n = n + 1 WHERE id = :client_id;\nTABLE all_customers;\nEND;";
    const TABLES: &str = "CREATE TABLE orders (id serial PRIMARY KEY); CREATE TABLE invoices (t text UNIQUE);
        CREATE TABLE customers AS SELECT generate_series(0, 3) AS id, 0 AS n;
        CREATE VIEW all_customers AS TABLE customers";
    let one = trusting(&lab).await;
    let mut shop = shop(&one, "team-a").await;
    run_as(&one, "old", "shop", TABLES).await.unwrap();
    one.sql("CREATE ROLE client LOGIN IN ROLE old, new").await;
    let script = lab.path().join("orders.sql");
    std::fs::write(&script, SCRIPT).unwrap();
    let address = format!("host=127.0.0.1 port={} user=client dbname=shop", one.layout.port());
    let options = ["--no-vacuum", "--client=4", "--time=4", "--failures-detailed", address.as_str()];
    let pgbench = PgProgram::new(lab.binaries.program("pgbench")).option("--file", script);
    let pgbench = options.into_iter().fold(pgbench, PgProgram::arg);

    let inside = one.session_in("shop").await;
    let moves = async {
        wait_until("clients work", async || inside.get("SELECT count(*) > 8 FROM public.orders").await).await;
        let mut outcomes = Vec::new();
        for owner in ["new", "old", "new"] {
            outcomes.push(give(&one, &mut shop, owner).await);
        }
        outcomes
    };
    let (report, outcomes) = tokio::join!(pgbench.run(COPY_TIMEOUT, |_| {}), moves);
    let report = String::from_utf8(report.unwrap().stdout).unwrap();
    println!("{report}");
    assert!(report.contains("number of failed transactions: 0 "));
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
});

each_major!(the_new_owner_finds_the_tables_and_rows_of_the_former_one, async |lab| {
    const OBJECTS: &str = "
        CREATE SCHEMA old; CREATE TABLE orders AS SELECT 1 AS id;
        ALTER TABLE orders ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY own ON orders TO old, reader USING (true);
        ALTER ROLE old IN DATABASE shop SET work_mem = '77MB'; ALTER ROLE old IN DATABASE shop SET DateStyle = 'SQL, DMY';
        ALTER ROLE old IN DATABASE shop SET lock_timeout = '1h'; ALTER ROLE old IN DATABASE shop SET role = old";
    const START: &str = "CREATE TABLE IF NOT EXISTS orders (id int);
        DO $$BEGIN ASSERT (SELECT count(*) FROM orders) = 1, 'no rows'; END$$";
    const SETTINGS: &str =
        "DO $$BEGIN ASSERT concat_ws(' ', current_setting('work_mem'), current_setting('DateStyle'),
        current_setting('lock_timeout'), current_user) = '77MB SQL, DMY 2h new'; END$$";
    let one = trusting(&lab).await;
    let mut shop = shop(&one, "team-a").await;
    run_as(&one, "old", "shop", OBJECTS).await.unwrap();
    one.sql("ALTER ROLE new SET lock_timeout = '2h'; CREATE ROLE actor LOGIN IN ROLE new; ALTER ROLE actor SET role = new")
        .await;
    give(&one, &mut shop, "new").await.unwrap();
    for (role, statements) in [("new", START), ("new", SETTINGS), ("actor", START)] {
        assert_eq!(run_as(&one, role, "shop", statements).await, Ok(()), "{role}: {statements}");
    }
    give(&one, &mut shop, "old").await.unwrap();
    run_as(&one, "old", "shop", START).await.unwrap();

    // This path is the role's in all databases. The edit is refused, so the advice has to carry the path.
    let third = "ALTER SCHEMA old RENAME TO \"Sales, EU\"; ALTER ROLE old SET search_path = \"Sales, EU\";
                 ALTER TABLE \"Sales, EU\".orders DISABLE ROW LEVEL SECURITY;
                 CREATE FUNCTION public.f() RETURNS int SECURITY DEFINER RETURN 1";
    run_as(&one, "old", "shop", third).await.unwrap();
    make_role(&one.session().await, "team-a", "third").await;
    let Err(DatabasesError::OwnerNotChanged { sql, .. }) = give(&one, &mut shop, "third").await else {
        panic!("the function is no obstacle")
    };
    one.session_in("shop").await.sql(&sql).await;
    give(&one, &mut shop, "third").await.unwrap();
    run_as(&one, "third", "shop", START).await.unwrap();
});
