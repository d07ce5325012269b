//! The loop's third step: makes the view and the decision known to peers, proxies, backup tasks and people.
//!
//! This step calls no API. [`crate::routes`] writes what the members publish to the cluster's status.

use std::sync::Arc;

use api::MemberSettings;
use api::health::Reason;
use ha::{Announcement, Decision, Instant, Postgres, ServerActionKind, View};

use super::{Driver, image_change};
use crate::bootstrap::import;
use crate::delayed;
use crate::member::findings::Findings;
use crate::peers::MemberNotes;
use crate::protocol_state::reader::known_record;
use crate::reporting::cluster_status::leader_report::LeaderReport;
use crate::reporting::member_problem::Failure;
use crate::reporting::member_problem::rejected_connections::explain_rejected_connections;
use crate::reporting::reporter::Activity;
use crate::sites;

impl Driver {
    /// Returns what this member has announced to its peers.
    pub(super) fn publish(
        &mut self,
        wanted: &MemberSettings,
        view: &View,
        decision: &Decision,
        now: Instant,
    ) -> Announcement {
        let announcement = self.announce(wanted, view, decision, now);
        let foreign_name = self.member.cluster_config.get().foreign_server_name;
        let host = foreign_name.unwrap_or_else(|| self.member.config.host_of(&view.member.name));
        let readers = wanted
            .proxy
            .as_ref()
            .and_then(|_| self.routes.readers(view, wanted, &self.member_pods.facts(), now));
        self.member.proxies.publish(
            wanted,
            view,
            host,
            self.member_pods.addresses().into_values(),
            readers,
            self.routes.routed_proxies(),
        );
        if known_record(view).is_some_and(|record| !record.names(&view.member)) {
            self.member.findings.end_those_of_leader();
        }
        let findings = self.member.findings.get();
        self.reporter.status.set_image_unchecked(self.member.image_check.is_pending());
        self.reporter.show_decision(view, decision, self.member.server.facts.get().replay);
        self.reporter.status.set_findings(&findings);
        self.reporter.status.set_progress(self.member.act_progress.text());
        self.reporter.status.metrics().observe_volume(self.member.server.volume.space());
        let postmaster = &self.member.server.postmaster;
        self.reporter.status.metrics().observe_dropped_log_lines(postmaster.dropped_log_lines());
        postmaster.set_terse_log(wanted.postgres.parameters.iter().any(|(name, value)| {
            name.eq_ignore_ascii_case("log_error_verbosity") && value.eq_ignore_ascii_case("terse")
        }));
        let mut notes = self.compose_notes(wanted, view, decision, &findings, now);
        let leader_report = self.compose_leader_report(wanted, view, &mut notes, now);
        let member = &self.member;
        self.reporter.status.metrics().observe_backups(
            leader_report.backup.as_deref(),
            |repository| member.backups.archiving.archived_until(repository),
            |repository| member.backups.archiving.lag(repository),
        );
        member.channel.note(notes.clone());
        let mut others = member.channel.notes();
        let rejecting = explain_rejected_connections(view, &findings.many_savepoints, &mut others);
        member.findings.set_all(Reason::ManySavepoints, rejecting);
        member.backups.archiving.update_duty(wanted, view, &announcement, &others);
        self.routes.set_notes(&view.member.name, notes, others, leader_report);
        self.routes.observe_leader(view, decision, now);
        let parameters = member.parameters.get();
        let in_use = parameters.accepted.as_ref().unwrap_or(&wanted.postgres);
        self.reporter.status.set_derived_parameters(member.config.derived_parameters(&in_use.parameters));
        let has_good_parameters = parameters.proved.is_some();
        let due = member.findings.announce(now);
        self.reporter.send_warnings(&wanted.cluster.uid, &announcement, has_good_parameters, &due);
        announcement
    }

    fn announce(
        &self,
        wanted: &MemberSettings,
        view: &View,
        decision: &Decision,
        now: Instant,
    ) -> Announcement {
        // Update this member's answer to the question "what is the newest record that you know?". The
        // operator asks every member this to rebuild a lost record. `kept` gives an answer only while the
        // record is missing and no swap runs. At other times it returns `None`, which withdraws the answer.
        //
        // If the record has just come back, the answer must be withdrawn before `start_swap` runs. Otherwise
        // the member could write a newer record while the operator still gets the old answer.
        self.member.channel.set_lost_record_answer(ha::lost_record::kept(&self.memory, view), now);
        self.member.channel.set_newest_record_answer(ha::lost_record::known(&self.memory, view), now);
        let address = self.member.config.pod_ip.to_string();
        let details = self.member.parameters.server_details(wanted, &self.member.cluster_config.get());
        let announcement = Announcement::compose(view, decision, &address, now).with_server_details(details);
        self.member.channel.announce(announcement.clone());
        announcement
    }

    /// Returns this member's problem and progress, for its peers and the cluster's status.
    fn compose_notes(
        &mut self,
        wanted: &MemberSettings,
        view: &View,
        decision: &Decision,
        findings: &Findings,
        now: Instant,
    ) -> MemberNotes {
        let member = &self.member;
        let obstacle = member.act_progress.lasting_obstacle(now);
        let obstacle = obstacle.or_else(|| import::report::problem(&self.features.bootstrap.import.borrow()));
        let obstacle = obstacle.as_deref().zip(self.act_slot.running_act());
        // A failure hides the reasons for which a member is not ready, and those matter more.
        let proxy_port =
            findings.warnings.message(Reason::ProxyPortUnavailable).filter(|_| self.reporter.is_ready());
        let routes = self.routes.failure().filter(|_| self.reporter.is_ready());
        let shadow = delayed::report::describe(&self.features.shadow, view, decision, now);
        if let Some(shadow) = &shadow {
            self.reporter.status.metrics().observe_shadow(
                &shadow.pool,
                shadow.is_streaming,
                shadow.replayed_until,
            );
            member.findings.set(Reason::ReplayTimePassed, shadow.passed_time.clone());
        }
        let unsuitable_image = match &view.postgres {
            Postgres::Unknown { why } if member.server.lacks_programs_of(wanted.version) => {
                Some(why.as_str())
            }
            _ => None,
        };
        let activity = Activity {
            of_shadow: shadow.as_ref().and_then(|shadow| shadow.problem.as_ref()),
            volume_silence: member.server.faults.probes.history().silence(now),
            size_field: member.config.size_field(),
            is_initialising: self.act_slot.busy_with() == Some(ServerActionKind::Initialise),
            progress: member.act_progress.text(),
            // Only one failure is reported, because an earlier one here tends to cause the later ones.
            failing: obstacle
                .map(|(why, act)| (act, why))
                .or(self.act_slot.repeated_failure(now))
                .map(|(act, why)| Failure::of_operation(act.activity(), why))
                .or(self.crash_loop.failure(now).map(Failure::of_postgres))
                .or(unsuitable_image.map(|why| Failure::of_operation("starting PostgreSQL", why)))
                .or(proxy_port.map(|why| Failure::of_operation("serving the session proxy", why)))
                .or(routes.as_deref().map(|why| Failure::of_operation("writing to the API server", why))),
        };
        let mut notes = self.reporter.describe_member(view, decision, findings, activity, now);
        notes.parameters_refused_code = member.parameters.refusal_code(&wanted.postgres);
        notes.upgrade_volume = self.features.upgrade.state().volume;
        notes.architecture = Some(std::env::consts::ARCH.to_owned());
        notes.fills_spool = shadow.as_ref().is_some_and(|shadow| shadow.is_streaming);
        notes.replay = shadow.map(|shadow| shadow.replay);
        notes.site_hurries = sites::is_partner_switching(&self.features.site);
        if wanted.upgrade.is_some() && known_record(view).is_some() {
            notes.problem =
                notes.problem.map(|problem| image_change::remedy(view, wanted).unwrap_or(problem));
        }
        notes
    }

    /// Also adds the state of the archive to `notes`, so that the peers and the status get the same one.
    fn compose_leader_report(
        &mut self,
        wanted: &MemberSettings,
        view: &View,
        notes: &mut MemberNotes,
        now: Instant,
    ) -> LeaderReport {
        let member = &self.member;
        let slots = member.server.facts.get().logical_slots;
        let has_databases = member.cluster_config.get().databases.is_some();
        let upgrade = wanted.upgrade.as_ref().zip(known_record(view));
        LeaderReport {
            logical_slots: self.reporter.report_logical_slots(
                &wanted.cluster.uid,
                slots.as_deref(),
                view,
                now,
            ),
            wal_switch: self.wal_switch.borrow().clone(),
            proxies: wanted.proxy.as_ref().and_then(|_| member.proxies.revisions(now)),
            databases: if has_databases { member.databases.report() } else { Arc::default() },
            roles_without_resource: member.databases.roles_without_resource(),
            upgrade: upgrade
                .map(|(upgrade, record)| self.features.upgrade.state().into_report(upgrade, record)),
            backup: member.backups.archiving.report(wanted, view, notes),
        }
    }
}
