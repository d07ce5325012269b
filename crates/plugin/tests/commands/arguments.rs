//! What users of kubectl and of other operators type.

use crate::mock::Mock;

#[test]
fn names_formats_and_the_version_work_as_in_kubectl() {
    let mock = Mock::healthy();
    mock.expect(0, "status pgc/pg -o yaml", "\nleader: pg-0\n");
    mock.expect(0, "explain postgrescluster.matriarch.dev/pg -o yaml", "acceptsWrites: true\n");
    mock.expect(2, "status service/pg", "pgc/NAME");
    assert_eq!(mock.expect(0, "logs -o yaml", "pod: pg-1\n").matches("---\n").count(), 3);
    mock.expect(0, "version --kubeconfig missing", env!("CARGO_PKG_VERSION"));
}

#[test]
fn logs_and_psql_choose_a_member() {
    let mut mock = Mock::healthy();
    assert_eq!(mock.expect(0, "logs --member pg-1", "I am pg-1").lines().count(), 1);
    mock.expect(0, "psql pg --member pod/pg-2", " pg-2 --container");
    mock.expect(1, "logs pg --member pg-7", "pg-0, pg-1, pg-2");
    mock.expect(2, "psql --member pg-1 --read", "--read");
    mock.pods.truncate(2);
    mock.expect(1, "psql --member pg-2", "pg-2 has no pod");
}

#[test]
fn every_call_impersonates() {
    let mock =
        Mock { required_headers: &["impersonate-user: ann", "impersonate-group: dba"], ..Mock::healthy() };
    mock.expect(1, "explain", "list postgresclusters");
    mock.expect(0, "explain --as ann --as-group dba", "pg-0 leads");
    mock.expect(0, "psql --as ann --as-group dba", "--as=ann --as-group=dba exec");
}

#[test]
fn promote_points_to_switchover() {
    Mock::healthy().expect(2, "promote pg-1", "switchover --to");
    Mock::healthy().expect(1, "promote pg-1 --allow-data-loss", "switchover pg -n default --to pg-1");
}

#[test]
fn a_placeholder_as_namespace_is_refused() {
    Mock::healthy().expect(1, "backups -n #{Namespace}", "is not a valid name");
}
