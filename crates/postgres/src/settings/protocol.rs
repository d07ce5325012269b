//! Renders `postgresql.auto.conf`, which has the parameters on which the failover protocol relies (§2).
//!
//! `synchronous_standby_names` is empty only if the leader is known to need no standby for its commits.
//! `restore_command` is always empty, because such a command could delay a promotion (P17).
//!
//! More tests are in `tests/servers/settings.rs`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ha::{Incarnation, Names};

use super::standby_names::{UnknownNames, render_awaited_slots, render_names};
use super::{ServerSettingsError, line};
use crate::command::controldata::ControlData;
use crate::failover::outgoing_gate;
use crate::files::binaries::Major;
use crate::files::layout::Layout;
use crate::server::log_line::LINE_PREFIX;
use crate::settings::conninfo::{ConnectionPurpose, UpstreamServer};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WalLevel {
    #[default]
    Replica,
    Logical,
}

/// Whom the timeouts of replication suit. Members must notice a failure soon. A consumer or a publisher can be
/// silent for much longer, while its sink stalls or it decodes a large transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutsFor {
    /// Some members may not ask for a `wal_sender_timeout` of their own.
    Members,
    Consumers,
    /// Only for a primary, because a walreceiver uses the same parameters as a subscription.
    ConsumersAndSubscriptions,
}

/// The settings with which logical slots survive a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SlotFailover {
    /// Whether a standby copies the slots of its upstream. It must be running with [`WalLevel::Logical`].
    pub syncs: bool,
    /// Whether a primary's failover slots deliver nothing new.
    pub is_halted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ArchiveMode {
    #[default]
    Off,
    /// Segments are archived with this `archive_command`. The command also runs on standbys, which may have
    /// to archive segments that a failed leader did not archive (B3).
    Command(String),
    /// Segments stay in `pg_wal` until archiving resumes. Used while PostgreSQL stops, because a slow
    /// `archive_command` would delay the stop (P17).
    Held,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerTls {
    /// The server certificate (PEM).
    pub certificate: PathBuf,
    /// The certificate's private key (PEM), with mode 0600.
    pub key: PathBuf,
    /// The CA certificates that client certificates are verified against (PEM).
    pub authority: PathBuf,
}

/// One member's values for the parameters on which the failover protocol relies.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
pub struct Protocol {
    pub major: Major,
    /// In a pod, this is always `*`.
    pub listen_addresses: String,
    pub layout: Layout,
    /// The name in process titles.
    pub cluster_name: String,
    /// `None` only in tests.
    pub tls: Option<ServerTls>,
    /// The path of the library that keeps commits waiting. `None` only in tests.
    pub commit_guard: Option<PathBuf>,
    pub requires_tls_13: bool,
    pub timeouts: TimeoutsFor,
    pub wal_level: WalLevel,
    pub slot_failover: Option<SlotFailover>,
    /// The standbys for which a commit waits. [`Names::Unknown`] cannot be rendered.
    pub names: Names,
    /// Determines this member's `application_name` and the name of its slot on the `upstream` server.
    pub incarnation: Incarnation,
    /// Whether this is a reporting member or a shadow, which acknowledges no commit and holds back no VACUUM.
    pub passive: bool,
    /// The server to stream from. `None` makes `primary_conninfo` empty, as for a sealed member.
    pub upstream: Option<UpstreamServer>,
    /// Whether the postmaster runs with an [`outgoing_gate`], which the stream must bypass.
    pub has_outgoing_gate: bool,
    pub archive: ArchiveMode,
    /// Whether the agent puts this server's WAL into `pg_wal`, and wakes replay when there is more.
    pub is_fed: bool,
    /// Whether this is a standby whose primary stops for a major upgrade.
    pub awaits_conversion: bool,
    /// Whether old WAL files may be kept for reuse, if the user allows that. A promotion removes such spare files one
    /// by one, and `pg_rewind` copies them.
    pub recycles_wal: bool,
    pub archive_timeout_seconds: u64,
    /// Parameters that this standby must raise to its primary's values to replay WAL (see [`floors`], P19).
    pub floors: BTreeMap<String, u64>,
}

impl Protocol {
    /// The parameters of a member that neither leads nor follows yet. It does not stream, and its commits
    /// wait forever.
    pub fn new(
        major: Major,
        layout: Layout,
        incarnation: Incarnation,
        cluster_name: impl Into<String>,
    ) -> Self {
        Self {
            major,
            listen_addresses: "*".to_owned(),
            layout,
            cluster_name: cluster_name.into(),
            tls: None,
            commit_guard: None,
            requires_tls_13: false,
            timeouts: TimeoutsFor::Members,
            wal_level: WalLevel::Replica,
            slot_failover: None,
            names: Names::Placeholder,
            incarnation,
            passive: false,
            upstream: None,
            has_outgoing_gate: false,
            archive: ArchiveMode::Off,
            is_fed: false,
            awaits_conversion: false,
            recycles_wal: true,
            archive_timeout_seconds: 60,
            floors: BTreeMap::new(),
        }
    }

    /// Each retry starts a walreceiver process. During a failover, those of a reporting member would take
    /// processor time from the election, and during an upgrade, all would take it from the conversion. A server
    /// that is fed would log each retry.
    fn retry_interval(&self) -> &'static str {
        match (self.is_fed, self.passive || self.awaits_conversion) {
            (true, _) => "1min",
            (false, true) => "2s",
            (false, false) => "100ms",
        }
    }

    pub fn render(&self) -> Result<String, ServerSettingsError> {
        let mut out =
            String::from("# Rendered by the agent before every start and reload; edits are lost.\n");
        for (key, value) in self.lines()? {
            line(&mut out, key, &value)?;
        }
        for (key, value) in &self.floors {
            line(&mut out, key, &value.to_string())?;
        }
        Ok(out)
    }

    /// All parameters except those in `self.floors`, in the order in which they are rendered.
    pub fn lines(&self) -> Result<Vec<(&'static str, String)>, UnknownNames> {
        let fixed = |value: &str| value.to_owned();
        let (sender_timeout, receiver_timeout, retry_interval) = match self.timeouts {
            TimeoutsFor::Members => ("5s", "5s", self.retry_interval()),
            TimeoutsFor::Consumers => ("60s", "5s", self.retry_interval()),
            TimeoutsFor::ConsumersAndSubscriptions => ("60s", "60s", "1s"),
        };
        let mut lines = vec![
            // PostgreSQL cuts the name like this, and `SHOW` must match the rendered value.
            ("cluster_name", fixed(text::first_bytes(&self.cluster_name, 63))),
            ("listen_addresses", self.listen_addresses.clone()),
            ("port", self.layout.port().to_string()),
            ("unix_socket_directories", self.layout.socket_directory().to_string_lossy().into_owned()),
            ("unix_socket_permissions", fixed("0700")),
            // Durability of acknowledged commits.
            ("fsync", fixed("on")),
            ("full_page_writes", fixed("on")),
            ("synchronous_commit", fixed("on")),
            ("synchronous_standby_names", render_names(&self.names)?),
            ("data_sync_retry", fixed("off")),
            // After a backend crash, the server must exit instead of restarting itself. It may serve clients
            // again only after the agent has started it with a closed gate (I13).
            ("restart_after_crash", fixed("off")),
            // Replication.
            ("wal_level", fixed(if self.wal_level == WalLevel::Logical { "logical" } else { "replica" })),
            ("hot_standby", fixed("on")),
            ("wal_log_hints", fixed("on")),
            ("wal_sender_timeout", fixed(sender_timeout)),
            ("wal_receiver_timeout", fixed(receiver_timeout)),
            ("wal_retrieve_retry_interval", fixed(retry_interval)),
            ("wal_receiver_status_interval", fixed("1s")),
            ("archive_mode", fixed(if self.archive == ArchiveMode::Off { "off" } else { "always" })),
            (
                "archive_command",
                match &self.archive {
                    ArchiveMode::Command(command) => command.clone(),
                    ArchiveMode::Off | ArchiveMode::Held => String::new(),
                },
            ),
            ("restore_command", String::new()),
            ("recovery_end_command", String::new()),
            ("recovery_target_timeline", fixed("latest")),
            ("recovery_min_apply_delay", fixed("0")),
            // Access.
            ("password_encryption", fixed("scram-sha-256")),
            ("hba_file", self.layout.data().join("pg_hba.conf").to_string_lossy().into_owned()),
            ("ident_file", self.layout.data().join("pg_ident.conf").to_string_lossy().into_owned()),
            // The agent parses the log (see `log_line.rs`). The supervisor overrides the destination. It also
            // turns `logging_collector` on: another value here would wait for a restart for ever.
            ("log_destination", fixed("stderr")),
            ("log_line_prefix", fixed(LINE_PREFIX)),
            ("log_timezone", fixed("UTC")),
            ("lc_messages", fixed("C")),
        ];
        if self.archive != ArchiveMode::Off {
            // WAL is archived after this time at the latest, even if the segment is not full.
            lines.push(("archive_timeout", format!("{}s", self.archive_timeout_seconds)));
        }
        match &self.tls {
            Some(tls) => {
                let path = |p: &PathBuf| p.to_string_lossy().into_owned();
                lines.push(("ssl", fixed("on")));
                lines.push(("ssl_cert_file", path(&tls.certificate)));
                lines.push(("ssl_key_file", path(&tls.key)));
                lines.push(("ssl_ca_file", path(&tls.authority)));
                let oldest = if self.requires_tls_13 { "TLSv1.3" } else { "TLSv1.2" };
                lines.push(("ssl_min_protocol_version", fixed(oldest)));
            }
            None => lines.push(("ssl", fixed("off"))),
        }
        if crate::settings::version_differences::alter_system_can_be_refused(self.major) {
            lines.push(("allow_alter_system", fixed("off")));
        }
        if crate::settings::version_differences::stop_can_leave_standbys_behind(self.major) {
            lines.push(("wal_sender_shutdown_timeout", fixed("-1")));
        }
        if self.passive {
            lines.push(("hot_standby_feedback", fixed("off")));
        }
        if !self.recycles_wal {
            lines.push(("wal_recycle", fixed("off")));
        }
        lines.extend(self.slot_failover_lines());
        lines.push(("primary_conninfo", self.primary_conninfo()));
        let slot = self.upstream.as_ref().map(|_| ha::types::application_name(self.incarnation));
        lines.push(("primary_slot_name", slot.unwrap_or_default()));
        Ok(lines)
    }

    fn primary_conninfo(&self) -> String {
        let Some(upstream) = &self.upstream else { return String::new() };
        // The slot sync worker needs a database.
        let database = self.slot_failover.map(|_| super::SUPERUSER);
        let purpose = if self.passive { ConnectionPurpose::PassiveStream } else { ConnectionPurpose::Stream };
        let conninfo = upstream.conninfo(self.incarnation, purpose, database);
        if self.has_outgoing_gate {
            format!("{conninfo} service='{}'", outgoing_gate::MEMBER_SERVICE)
        } else {
            conninfo
        }
    }

    fn slot_failover_lines(&self) -> Vec<(&'static str, String)> {
        let Some(SlotFailover { syncs, is_halted }) = self.slot_failover else { return Vec::new() };
        let mut lines = vec![("synchronized_standby_slots", render_awaited_slots(&self.names, is_halted))];
        if self.upstream.is_some() {
            lines.push(("hot_standby_feedback", "on".to_owned()));
            lines.push(("sync_replication_slots", if syncs { "on" } else { "off" }.to_owned()));
        }
        lines
    }

    /// The parameters of a sealed member, which does not stream (§4 step 3a).
    #[must_use]
    pub fn sealed(&self) -> Self {
        Self { upstream: None, ..self.clone() }
    }
}

/// Returns the parameters that are lower on this standby than on its last primary, with the primary's values.
/// `control` has the primary's values, and `wanted` has those of the standby's `postgresql.conf`.
///
/// Some parameters must not be lower on a standby than on its primary. If one is lower, the standby pauses
/// replay, and an attempt to promote it shuts it down (P19).
pub fn floors(
    control: &ControlData,
    wanted: &BTreeMap<String, String>,
    major: Major,
) -> BTreeMap<String, u64> {
    let built_in = |name: &str| match name {
        "max_connections" => 100,
        "max_locks_per_transaction" => {
            crate::settings::version_differences::default_locks_per_transaction(major)
        }
        "max_worker_processes" => 8,
        "max_wal_senders" => 10,
        _ => 0,
    };
    control
        .standby_floors
        .iter()
        .filter(|(name, needed)| {
            let own = wanted.get(*name).and_then(|v| v.trim().parse().ok()).unwrap_or_else(|| built_in(name));
            own < **needed
        })
        .map(|(name, needed)| (name.clone(), *needed))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::SettingError;
    use super::*;
    use crate::settings::conninfo::ClientTls;

    fn protocol() -> Protocol {
        Protocol::new(Major(17), Layout::new("/v"), Incarnation(1), "pg")
    }

    #[test]
    fn a_new_member_has_the_placeholder_names_and_no_upstream() {
        let file = protocol().render().unwrap();
        assert!(file.contains("synchronous_standby_names = 'ANY 1 (\"matriarch_nobody\")'"));
        assert!(file.contains("primary_conninfo = ''\n") && file.contains("primary_slot_name = ''\n"));
        assert!(file.contains("allow_alter_system = 'off'"));
        assert!(file.contains("restart_after_crash = 'off'"));
        let old = Protocol { major: Major(15), ..protocol() };
        assert!(!old.render().unwrap().contains("allow_alter_system"));
        // An older server would not start with a parameter that it does not know.
        assert!(!file.contains("wal_sender_shutdown_timeout"));
        let new = Protocol { major: Major(19), ..protocol() };
        assert!(new.render().unwrap().contains("wal_sender_shutdown_timeout = '-1'"));
    }

    fn following() -> Protocol {
        let tls = ClientTls { certificate: "/c".into(), key: "/k".into(), authority: "/a".into() };
        let upstream =
            UpstreamServer { address: "::1".parse().unwrap(), server_name: "pg-0".into(), port: 5432, tls };
        Protocol { upstream: Some(upstream), ..protocol() }
    }

    #[test]
    fn a_passive_member_streams_through_its_slot_under_another_name_and_without_feedback() {
        let file = Protocol { passive: true, ..following() }.render().unwrap();
        assert!(file.contains("wal_retrieve_retry_interval = '2s'"));
        assert!(file.contains("primary_slot_name = 'm_0000000000000001'"));
        assert!(file.contains("user=''m_0000000000000001'' application_name=''s_0000000000000001''"));
        assert!(file.contains("tcp_user_timeout=''5000''") && file.contains("hot_standby_feedback = 'off'"));
        assert!(!following().render().unwrap().contains("hot_standby_feedback"));
    }

    #[test]
    fn sealing_removes_only_the_upstream() {
        let following = following();
        let file = following.render().unwrap();
        assert!(file.contains("primary_slot_name = 'm_0000000000000001'"));
        assert!(file.contains("application_name=''m_0000000000000001''"));
        assert_eq!(following.sealed().render().unwrap(), protocol().render().unwrap());
    }

    #[test]
    fn unknown_names_render_nothing() {
        let unknown = Protocol { names: Names::Unknown, ..protocol() };
        assert!(matches!(unknown.render(), Err(ServerSettingsError::Names(_))));
    }

    #[test]
    fn a_newline_in_a_cluster_name_is_refused() {
        let bad = Protocol { cluster_name: "a\nb".into(), ..protocol() };
        assert!(matches!(bad.render(), Err(ServerSettingsError::Render(SettingError::Value(_)))));
    }

    #[test]
    fn everything_we_set_is_refused_from_users() {
        let newest = Protocol { major: *crate::files::binaries::SUPPORTED.end(), ..protocol() };
        for (key, _) in newest.lines().unwrap() {
            let owned = super::super::refused(key, "x").is_some();
            assert!(owned || key == "wal_receiver_status_interval", "{key}");
        }
    }
}
