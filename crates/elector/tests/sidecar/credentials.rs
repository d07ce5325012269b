//! A running sidecar reads its kubeconfig again when the API server refuses the old credentials.

use crate::api::{ListenerMode, MockLeaseApi};
use crate::process::{Sidecar, until};

#[test]
fn k11_a_replaced_token_is_read_again_however_late() {
    let api = MockLeaseApi::with_free_lease();
    let listener = api.listen();
    let one = Sidecar::start(&listener, &["--id=one", "--ttl=2s"]);
    one.until_leads();
    let kubeconfig = one.path("kubeconfig");
    let text = std::fs::read_to_string(&kubeconfig).unwrap();
    let with =
        |user: &str| std::fs::write(&kubeconfig, text.replace("user: {}", &format!("user: {user}"))).unwrap();

    listener.set(ListenerMode::RequiresToken("first"));
    until("the problem is reported", || {
        let ready = one.get("/readyz");
        ready.code == 503 && ready.body.contains("Unauthorized")
    });
    until("rereads the old credentials", || one.log().contains("even after they were read again"));
    with("{token: first}");
    one.until_leads();

    let file = one.path("token");
    std::fs::write(&file, "second").unwrap();
    with(&format!("{{tokenFile: {}}}", file.display()));
    listener.set(ListenerMode::RequiresToken("second"));
    until("read from the file", || one.log().matches("they were read again").count() >= 3);
    one.until_leads();

    std::fs::write(&file, "third").unwrap();
    listener.set(ListenerMode::RequiresToken("third"));
    until("the file is read anew", || one.log().matches("they were read again").count() >= 4);
    one.until_leads();
    assert_eq!(one.get("/readyz").code, 200);
    let metrics = one.get("/metrics").body;
    assert!(metrics.contains("status=\"401\"") && metrics.contains("status=\"200\""), "{metrics}");
}
