//! Tests that `CREATE TABLESPACE` is refused, because it would crash standbys. The exception is a cluster
//! that already has a tablespace.

use postgres::files::tablespaces;
use postgres::server::session::SqlError;

use crate::common::{PgMember, ShutdownMode, TestQueries, each_major};

async fn make_tablespace(member: &PgMember, name: &str) -> Result<(), String> {
    let location = member.layout.volume().join(name);
    std::fs::create_dir(&location).unwrap();
    let make = format!("CREATE TABLESPACE {name} LOCATION '{}'", location.display());
    match member.session().await.batch("make a tablespace", &make).await {
        Err(SqlError::Failed { source, .. }) => Err(source.as_db_error().unwrap().message().to_owned()),
        Err(other) => Err(other.to_string()),
        Ok(()) => Ok(()),
    }
}

each_major!(a_primary_refuses_a_tablespace_and_its_standby_goes_on, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    tablespaces::refuse(&one.layout).await.unwrap();
    let refused = make_tablespace(&one, "fast").await.unwrap_err();
    assert!(refused.starts_with("could not create symbolic link \"pg_tblspc/"), "{refused}");
    two.wait_replayed(one.flushed().await).await;

    // A promoted standby must refuse tablespaces before it admits clients.
    one.stop(ShutdownMode::Fast).await;
    let session = two.session().await;
    session.sql("SELECT pg_promote()").await;
    tablespaces::refuse(&two.layout).await.unwrap();
    let refused = make_tablespace(&two, "fast").await.unwrap_err();
    assert!(refused.starts_with("could not create symbolic link"), "{refused}");
    two.stop(ShutdownMode::Fast).await;
});

each_major!(a_database_with_tablespaces_keeps_them, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    // Make `pg_tblspc` writable, so that the test can set up a cluster that already has a tablespace.
    let links = one.layout.data().join("pg_tblspc");
    std::fs::set_permissions(&links, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
    make_tablespace(&one, "fast").await.unwrap();
    one.stop(ShutdownMode::Fast).await;
    one.start_primary().await;
    tablespaces::refuse(&one.layout).await.unwrap();
    make_tablespace(&one, "faster").await.unwrap();
    let session = one.session().await;
    session.sql("CREATE TABLE public.t (x int) TABLESPACE fast").await;
    session.sql("DROP TABLESPACE faster").await;
});
