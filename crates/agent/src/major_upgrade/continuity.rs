//! Carries backups, passwords, the registry and the names of slots over to the new major version.

use anyhow::Context as _;
use ha::Position;
use postgres::catalog::first_system;
use postgres::files::durable::run_in_order;

use crate::acts::collations;
use crate::backups::major_upgrade::{forget_old_archive, link_directories};
use crate::member::Member;

/// Writes the notes into the converted directory. Call this before it is packed, so that standbys get them too.
pub(crate) async fn write_notes(member: &Member, major: u16, stop: Position) -> anyhow::Result<()> {
    let identifier =
        member.promise.get().system_identifier.context("the old system identifier is unknown")?;
    let (old, new) = (member.server.layout.data(), member.server.layout.upgrade_data());
    run_in_order(move || first_system::carry_over(&old, identifier, &new)).await??;
    link_directories(&member.backups, major, stop).await
}

/// Forgets what the volume knows about the old version outside of the data directory. May be repeated.
pub(crate) async fn after_switch(member: &Member) -> anyhow::Result<()> {
    forget_old_archive(&member.backups.archiving).await?;
    collations::forget_previous_image(member).await
}
