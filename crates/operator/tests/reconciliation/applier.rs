//! An object is written only if it needs a change, and only if nobody has modified it since it was read.

use http::Method;
use kubernetes::ErrorClass;
use operator::{apply::Applier, build::secrets};

use crate::{
    common::accepted,
    fake_api::{failure, fake_api},
};

#[tokio::test]
async fn a_password_that_was_changed_since_it_was_read_is_not_put_back() {
    let cluster = accepted("");
    let version = |version: &str| {
        let mut secret = secrets::app(&cluster, None, "password", "CA", None);
        secret.metadata.resource_version = Some(version.to_owned());
        secret
    };
    let (read, changed) = (version("7"), version("8"));
    let stored = serde_json::to_value(&changed).unwrap();
    let (calls, requests) = fake_api(move |request| {
        let is_stale =
            request.method() == Method::PATCH && request.body()["metadata"]["resourceVersion"] != "8";
        if is_stale { failure(409, "Conflict", "") } else { (200, stored.clone()) }
    });
    let applier = Applier::new(calls);
    let error = applier
        .apply(&cluster, &secrets::app(&cluster, Some(&read), "password", "CA", None))
        .await
        .unwrap_err();
    assert_eq!(error.call().unwrap().class(), ErrorClass::Conflict, "the stale write is refused");

    // With the current `resourceVersion`, the first apply writes and the next two write nothing (L2).
    for _ in 0..3 {
        applier
            .apply(&cluster, &secrets::app(&cluster, Some(&changed), "password", "CA", None))
            .await
            .unwrap();
    }
    let requests = requests.lock().unwrap();
    let writes = requests.iter().filter(|request| request.method() == Method::PATCH);
    let versions: Vec<_> = writes.map(|write| write.body()["metadata"]["resourceVersion"].clone()).collect();
    assert_eq!(versions, ["7", "8"]);
}
