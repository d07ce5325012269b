//! Tests that the verification of a restore finds a wrong checksum in each kind of file, whether the server or
//! `pg_checksums` reads that file (B8).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use postgres::command::checksums;
use postgres::command::stall::Sample;
use postgres::verification::amcheck::Amcheck;

use crate::common::{PgLab, PgMember, ShutdownMode, TIMEOUT, TestQueries, each_major};

const BLOCK: u64 = 8192;
const TABLE: &str = "CREATE TABLE public.heap AS SELECT generate_series(1, 1000) AS id";
const CONTENTS: &str = "
    SET search_path = public;
    CREATE TABLE heap (id int, long text, list int[], place point) WITH (autovacuum_enabled = off);
    ALTER TABLE heap ALTER long SET STORAGE EXTERNAL;
    CREATE INDEX btree ON heap (id);
    INSERT INTO heap SELECT n, CASE WHEN n < 9 THEN repeat('x', 9000) END, ARRAY[n], point(n, n)
        FROM generate_series(1, 3000) n;
    DELETE FROM heap WHERE id BETWEEN 500 AND 2500;
    CREATE INDEX gin ON heap USING gin (list); CREATE INDEX gist ON heap USING gist (place);
    CREATE INDEX hash ON heap USING hash (id); CREATE INDEX brin ON heap USING brin (id);
    CREATE INDEX spgist ON heap USING spgist (place); CREATE INDEX skipped ON heap (id);
    CREATE SEQUENCE sequence; CREATE UNLOGGED TABLE unlogged (id int PRIMARY KEY); INSERT INTO unlogged VALUES (1);
    CREATE EXTENSION pageinspect";
const DELETED_PAGE: &str = "
    SELECT min(block) FROM generate_series(1, pg_relation_size('public.btree') / 8192 - 1) block
        WHERE (public.bt_page_stats('public.btree', block)).type = 'd'";
const TOAST: &str = "SELECT reltoastrelid::regclass::text FROM pg_class WHERE oid = 'public.heap'::regclass";

async fn find_file(member: &PgMember, relation: &str) -> PathBuf {
    let sql = "SELECT pg_relation_filepath($1::text::regclass)";
    let path: String = member.session().await.value("find a file", sql, &[&relation]).await.unwrap();
    member.layout.data().join(path)
}

fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    PathBuf::from(format!("{}{suffix}", file.display()))
}

/// Damages nothing but the checksum, which no check of the structure notices. A second call repairs it.
fn invert_checksum(file: &Path, block: u64) {
    let file = File::options().read(true).write(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, block * BLOCK + 8).unwrap();
    file.write_all_at(&[!byte[0]], block * BLOCK + 8).unwrap();
}

/// Runs the stopped server for the check.
async fn check_structure(member: &mut PgMember, skipped: &[u32]) -> Result<BTreeSet<PathBuf>, String> {
    member.start_primary().await;
    let mut amcheck = Amcheck::new(&member.layout).await.unwrap();
    amcheck.add_database(b"postgres", skipped).await.unwrap();
    let verified = amcheck.run(|| 2, |_| Sample::unknown, |_| {}).await;
    member.stop(ShutdownMode::Fast).await;
    verified.map_err(|error| format!("{error:?}"))
}

async fn check_rest(lab: &PgLab, member: &PgMember, verified: &BTreeSet<PathBuf>) -> Result<(), String> {
    let data = member.layout.data();
    let checked = checksums::check(&lab.binaries, &data, verified.clone(), 3, TIMEOUT, |_, _| {}).await;
    assert!(!data.join("base/pgsql_tmp/pgsql_tmp_checksums").exists());
    checked.map_err(|error| error.to_string())
}

#[track_caller]
fn assert_names(error: Option<String>, member: &PgMember, file: &Path) {
    let name = file.strip_prefix(member.layout.data()).unwrap().to_str().unwrap();
    let error = error.unwrap_or_else(|| panic!("the damage in {name} is not found"));
    assert!(error.contains(name), "{name}: {error}");
}

each_major!(b8_a_wrong_checksum_is_found_in_each_kind_of_file, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    session.sql(CONTENTS).await;
    session.sql("VACUUM public.heap").await;
    session.sql("CREATE DATABASE closed ALLOW_CONNECTIONS false").await;
    let toast: String = session.get(TOAST).await;
    let deleted_page = session.get::<i64>(DELETED_PAGE).await.unsigned_abs();
    let skipped = [session.get::<u32>("SELECT 'public.skipped'::regclass::oid").await];
    let closed: u32 = session.get("SELECT oid FROM pg_database WHERE datname = 'closed'").await;

    let (heap, btree) = (find_file(&one, "public.heap").await, find_file(&one, "public.btree").await);
    let last_block = fs::metadata(&heap).unwrap().len() / BLOCK - 1;
    let mut by_server = vec![(heap.clone(), last_block), (btree.clone(), 1), (btree.clone(), deleted_page)];
    for relation in [toast.as_str(), format!("{toast}_index").as_str(), "pg_description", "pg_shdescription"]
    {
        by_server.push((find_file(&one, relation).await, 0));
    }
    let mut others = vec![
        with_suffix(&heap, "_fsm"),
        with_suffix(&heap, "_vm"),
        with_suffix(&find_file(&one, "public.unlogged_pkey").await, "_init"),
        with_suffix(&find_file(&one, "pg_shdescription").await, "_vm"),
        one.layout.data().join(format!("base/{closed}/1259")),
    ];
    for name in ["gin", "gist", "hash", "brin", "spgist", "skipped", "sequence", "unlogged"] {
        others.push(find_file(&one, &format!("public.{name}")).await);
    }
    one.stop(ShutdownMode::Fast).await;
    let verified = check_structure(&mut one, &skipped).await.unwrap();

    for file in others {
        invert_checksum(&file, 0);
        assert_names(check_rest(&lab, &one, &verified).await.err(), &one, &file);
        invert_checksum(&file, 0);
    }
    for (file, block) in by_server {
        invert_checksum(&file, block);
        check_rest(&lab, &one, &verified).await.expect("no file is read twice");
        assert_names(check_structure(&mut one, &skipped).await.err(), &one, &file);
        invert_checksum(&file, block);
    }
});

each_major!(b8_no_end_of_a_table_escapes_the_verification, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    one.sql(TABLE).await;
    let heap = find_file(&one, "public.heap").await;
    one.stop(ShutdownMode::Fast).await;
    let resize = |bytes: u64| File::options().write(true).open(&heap).unwrap().set_len(bytes).unwrap();
    let bytes = fs::metadata(&heap).unwrap().len();
    // The block number is part of a checksum, so the pages of this copy are damaged.
    let second = with_suffix(&heap, ".1");
    fs::copy(&heap, &second).unwrap();

    // The server reads neither a part of a block, nor a segment after a short one.
    resize(bytes + 100);
    let verified = check_structure(&mut one, &[]).await.unwrap();
    assert!(!verified.contains(&heap) && !verified.contains(&second));
    resize(bytes);
    assert_names(check_rest(&lab, &one, &verified).await.err(), &one, &second);

    // Pages of zeros are valid, and take no space.
    resize(1 << 30);
    assert_names(check_structure(&mut one, &[]).await.err(), &one, &heap);
});

each_major!(b8_no_setting_of_a_database_hides_a_wrong_checksum, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    one.sql(TABLE).await;
    one.sql("ALTER DATABASE postgres SET ignore_checksum_failure = on").await;
    one.sql("ALTER ROLE postgres SET zero_damaged_pages = on").await;
    let heap = find_file(&one, "public.heap").await;
    one.stop(ShutdownMode::Fast).await;
    let verified = check_structure(&mut one, &[]).await.unwrap();
    assert!(verified.is_empty(), "another session may have left damaged pages in the shared buffers");
    invert_checksum(&heap, 1);
    assert_names(check_structure(&mut one, &[]).await.err(), &one, &heap);
    assert_names(check_rest(&lab, &one, &verified).await.err(), &one, &heap);
});
