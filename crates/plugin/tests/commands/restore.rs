//! `restore --as` under a name that has volumes.

use serde_json::json;

use crate::mock::Mock;

#[test]
fn a_copy_never_takes_over_retained_volumes() {
    let mut mock = Mock::healthy();
    mock.cluster["spec"]["backup"] = json!({"repositories": [{"name": "main", "volume": {"size": "1Gi"}}]});
    mock.claims = vec![
        json!({"metadata": {"name": "pgdata-shop--spare-0", "labels": {"matriarch.dev/cluster": "shop"}}}),
        json!({"metadata": {"name": "pgdata-without-label-0"}}),
    ];
    mock.expect(1, "restore --as shop", "pgdata-shop--spare-0");
    mock.expect(1, "restore --as without-label --dry-run", "pgdata-without-label-0");
    mock.expect(0, "restore --as without --dry-run", "kind: PostgresCluster");
}
