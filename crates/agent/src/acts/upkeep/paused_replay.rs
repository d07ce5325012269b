//! Notices that a standby's replay has paused, because a parameter such as `max_connections` is too low (P19).
//!
//! A roll-out raises such a parameter on the standbys first. But it waits for no passive member, and a member
//! that was away can meet a value in the WAL that the spec no longer has.

use postgres::settings::parameters::in_use;

use crate::member::Member;

/// Finds out whether only a restart ends the pause. A pause that a user has asked for stays.
pub(super) async fn check_pause(member: &Member) -> anyhow::Result<()> {
    // PostgreSQL writes the primary's values to the control file before it pauses.
    let needed = member.server.read_control_file(&member.server.binaries()?).await?.standby_floors;
    let names: Vec<&str> = needed.keys().map(String::as_str).collect();
    for (name, value) in in_use(&*member.server.session().await?, &names).await? {
        if needed.get(&name) > Some(&value.parse()?) {
            tracing::info!(name, "replay has paused, because a parameter is lower than on the primary");
            member.server.facts.update(|facts| facts.is_below_floors = true);
        }
    }
    Ok(())
}
