//! The cluster's authority also signs the session proxy's certificate, with which nobody may log in.

use std::fs;

use jiff::Timestamp;
use pki::{Authority, Leaf};
use postgres::settings::MEMBER_GROUP;

use crate::common::{COPY_TIMEOUT, PgMember, each_major};

each_major!(a_proxy_s_certificate_is_refused_even_with_the_name_of_a_member, async |lab| {
    let authority = Authority::create("pg", Timestamp::now()).unwrap();
    let trusted = fs::read_to_string(&lab.server_tls.authority).unwrap() + authority.certificate_pem();
    fs::write(&lab.server_tls.authority, trusted).unwrap();
    let mut one = PgMember::primary(&lab, 1).await;
    let two = PgMember::new(&lab, 2);
    one.admit(two.incarnation).await;
    let clone_with = async |leaf: Leaf| {
        let issued = authority.issue(&leaf, Timestamp::now()).unwrap();
        fs::write(&lab.client_tls.certificate, issued.certificate_pem()).unwrap();
        fs::write(&lab.client_tls.key, issued.key_pem()).unwrap();
        two.clone_data_from(&one.upstream(), COPY_TIMEOUT, |_| {}).await
    };
    assert!(clone_with(Leaf::proxy(MEMBER_GROUP)).await.is_err());
    one.wait_for_log("certificate verify failed").await;
    clone_with(Leaf::client(MEMBER_GROUP)).await.unwrap();
});
