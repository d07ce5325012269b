//! Tests that the application's role cannot reach other teams' data through what it had on the source.

use super::fixture::{ImportLab, PASSWORD};
use crate::common::{TestQueries, each_major};

const WIDE_RIGHTS: &str = "
    CREATE ROLE admins IN ROLE pg_write_all_data ROLE shop; GRANT pg_read_all_data TO shop;
    CREATE ROLE backups IN ROLE pg_read_all_data;
    GRANT SELECT (rolname, rolpassword) ON pg_authid TO admins; GRANT SELECT (passwd) ON pg_shadow TO backups";

each_major!(long_the_owner_reads_no_hashes_and_no_other_tables, async |lab| {
    let lab = ImportLab::new(&lab).await;
    lab.source.session_in("shop").await.sql(WIDE_RIGHTS).await;
    let changes = lab.import().await.unwrap().catalog;
    let copy = lab.target.session_in("shop").await;
    copy.sql("CREATE TABLE public.theirs (); SET ROLE shop").await;
    for statement in ["SELECT rolpassword FROM pg_authid", "TABLE public.theirs", "DELETE FROM public.theirs"]
    {
        let error = copy.batch("use a right", statement).await.expect_err(statement);
        assert_eq!(error.code().unwrap().code(), "42501");
    }
    assert_eq!(changes.lost_rights["shop"], ["pg_read_all_data"]);
    assert_eq!(changes.lost_rights["admins"], ["pg_authid", "pg_write_all_data"]);
    let notes = changes.notes.join("\n");
    assert!(notes.contains("backups") && notes.contains("pg_shadow"), "{notes}");
});

each_major!(long_the_report_says_what_a_former_superuser_keeps, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    lab.source.sql(&format!("ALTER ROLE postgres PASSWORD $${PASSWORD}$$")).await;
    (lab.plan.source.user, lab.plan.owner) = ("postgres".into(), "app".into());
    let notes = lab.import().await.unwrap().catalog.notes;
    let kept = notes.iter().find(|note| note.contains("BYPASSRLS")).unwrap();
    lab.target.sql(kept.split('`').nth(1).unwrap()).await;
    let is_plain = "SELECT NOT (rolcreaterole OR rolbypassrls) FROM pg_roles WHERE rolname = 'app'";
    assert!(lab.target.session().await.get::<bool>(is_plain).await);
    assert!(notes.iter().any(|note| note.contains("no longer a superuser")), "{notes:?}");
});

each_major!(long_a_revocation_spares_other_roles_and_names_views, async |lab| {
    let lab = ImportLab::new(&lab).await;
    let granted =
        "CREATE ROLE reports; CREATE TABLE public.theirs (); ALTER TABLE public.theirs OWNER TO reports;
        GRANT pg_read_all_data TO shop WITH ADMIN OPTION; SET ROLE shop; GRANT pg_read_all_data TO reports;
        CREATE VIEW public.overview AS TABLE public.theirs";
    lab.source.session_in("shop").await.sql(granted).await;
    let notes = lab.import().await.unwrap().catalog.notes.join("\n");
    let reads = "SELECT pg_has_role('reports', 'pg_read_all_data', 'USAGE')";
    assert!(lab.target.session().await.get::<bool>(reads).await);
    assert!(notes.contains("public.overview"), "{notes}");
});

each_major!(long_a_revocation_widens_no_grant, async |lab| {
    let lab = ImportLab::new(&lab).await;
    let source = lab.source.session_in("shop").await;
    let has_options: bool = source.get("SELECT current_setting('server_version_num')::int >= 160000").await;
    let (attribute, options) = if has_options { ("", "WITH INHERIT FALSE") } else { ("NOINHERIT", "") };
    let granted = format!(
        "CREATE ROLE audit {attribute}; GRANT pg_read_all_data TO shop WITH ADMIN OPTION;
         SET ROLE shop; GRANT pg_read_all_data TO audit {options}"
    );
    source.sql(&granted).await;
    lab.import().await.unwrap();
    let is_member_only = "SELECT pg_has_role('audit', 'pg_read_all_data', 'MEMBER')
                         AND NOT pg_has_role('audit', 'pg_read_all_data', 'USAGE')";
    assert!(lab.target.session().await.get::<bool>(is_member_only).await);
});
