//! Tests an import from a host that leads to several servers, as a Service of standbys does.

use tokio::net::{TcpListener, TcpStream};

use super::fixture::ImportLab;
use crate::common::{PgMember, TestQueries, each_major};

/// Gives each connection to the next server.
async fn balance(listener: TcpListener, ports: [u16; 2]) {
    for port in ports.into_iter().cycle() {
        let (mut client, _) = listener.accept().await.unwrap();
        let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        for socket in [&client, &server] {
            socket.set_nodelay(true).unwrap();
        }
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
    }
}

each_major!(locks_snapshot_and_dumps_stay_with_one_of_several_standbys, async |lab| {
    const HOLDERS: &str = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'matriarch_import'
                              AND xact_start IS NOT NULL";
    let mut lab = ImportLab::new(&lab).await;
    lab.application().await.sql("CREATE TABLE t AS SELECT generate_series(1, 3) AS id").await;
    let standbys =
        [PgMember::standby_of(&mut lab.source, 2).await, PgMember::standby_of(&mut lab.source, 3).await];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    lab.plan.source.port = listener.local_addr().unwrap().port();
    tokio::spawn(balance(listener, standbys.each_ref().map(|standby| standby.layout.port())));

    let mut import = lab.begin();
    import.run_past("export a snapshot").await;
    let mut holders = Vec::new();
    for standby in &standbys {
        holders.push(standby.session().await.get::<i64>(HOLDERS).await);
    }
    import.finish().await.unwrap();
    assert!(holders.contains(&0), "the locks must be on the server with the snapshot: {holders:?}");
    assert_eq!(lab.target.session_in("shop").await.get::<i64>("SELECT count(*) FROM public.t").await, 3);
});
