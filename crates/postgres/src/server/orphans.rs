//! Ends the sessions of a client that has vanished.

use std::net::IpAddr;
use std::time::Duration;

use crate::server::session::{Session, SqlError};

/// Returns how many of `pids` were ended. The address and the age rule out a process id that was given out again.
pub async fn end(session: &Session, pids: &[i32], client: IpAddr, age: Duration) -> Result<usize, SqlError> {
    let query = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                  WHERE pid = ANY ($1) AND client_addr = $2 AND backend_type = 'client backend'
                    AND backend_start < now() - make_interval(secs => $3)";
    let (client, age) = (client.to_canonical(), age.as_secs_f64());
    Ok(session.rows("end the sessions of a vanished client", query, &[&pids, &client, &age]).await?.len())
}
