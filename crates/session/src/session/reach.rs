//! Notes what a statement can do by itself and through its database, also if a scan finds that out only later.

use super::{Session, Step};
use crate::database::{Database, ScanNumber};
use crate::deeds::Deeds;
use crate::functions::{Reach, Use};
use crate::message::Status;
use crate::obstacle::Cause;
use crate::request::Attempt;
use crate::rules::Rule;
use crate::sql::{Key, Kind, Statement};
use crate::state::Knowledge;

/// A session that has used more names between two scans counts as having used all.
const MAX_USES: usize = 4096;
const MAX_NEW_NAMES: usize = 1024;

/// The names that a session has used, until a scan that began afterwards has finished. Both lists are sorted.
#[derive(Debug, Default)]
pub(super) struct RecentUses {
    newer: Vec<Use>,
    older: Vec<Use>,
    /// The last scan that had begun when `older` was complete.
    older_until: ScanNumber,
    /// The last scan that was compared with them.
    reviewed: ScanNumber,
}

impl RecentUses {
    pub(super) fn is_empty(&self) -> bool {
        self.newer.is_empty() && self.older.is_empty()
    }

    fn add(&mut self, used: Use) {
        if let Err(place) = self.newer.binary_search(&used)
            && self.newer.len() < MAX_USES
        {
            self.newer.insert(place, used);
        }
    }

    /// A full list may lack any name.
    fn is_full(&self) -> bool {
        self.newer.len().max(self.older.len()) >= MAX_USES
    }

    /// Whether the session may have written to a name that passes `test`.
    pub(super) fn may_have_written(&self, test: impl Fn(Use) -> bool) -> bool {
        self.is_full()
            || self.newer.iter().chain(&self.older).any(|&used| used == used.as_write() && test(used))
    }

    fn has(&self, used: Use) -> bool {
        self.is_full() || [&self.newer, &self.older].iter().any(|uses| uses.binary_search(&used).is_ok())
    }

    fn forget_reviewed(&mut self, last_scan: ScanNumber) {
        if self.reviewed > self.older_until {
            (self.older, self.older_until) = (std::mem::take(&mut self.newer), last_scan);
        }
    }
}

/// Why the session must scan before its next request.
#[derive(Debug, Default)]
pub(super) struct DueScan {
    pub has_defined: bool,
    /// It has called these, and no scan has looked for them.
    pub new_names: Vec<Key>,
}

impl DueScan {
    pub(super) fn is_due(&self) -> bool {
        self.has_defined || !self.new_names.is_empty()
    }

    pub(super) fn add_names(&mut self, names: &[Key], database: &Database) {
        self.new_names.extend(
            names
                .iter()
                .filter(|key| !database.has_looked_for(**key))
                .take(MAX_NEW_NAMES - self.new_names.len()),
        );
    }
}

impl Session {
    /// Notes that `statement` is sent for execution.
    pub(super) fn add_statement(&mut self, statement: &Statement, step: &mut Step<'_>) {
        // No other session sees what an open transaction has defined, and `EXECUTE` uses the names of its `PREPARE`.
        if self.status == Status::Idle && self.request.effects.statements == 0 && !self.state.has_prepared() {
            self.uses.forget_reviewed(step.database.last_scan());
        }
        let was_dirty = self.request.effects.dirties;
        let had_only_read = !self.request.effects.does_more_than_read;
        Use::all_in(statement).for_each(|used| self.uses.add(used));
        self.last_insert.follow(statement, &mut step.database.habits);
        let mut reach = step.database.findings.reach(statement);
        let kind = self.kind_with_reach(statement, &reach);
        self.request.add(statement, kind, self.status, self.config.rules);
        if self.request.effects.commits_at_end && !self.resolves_commits(step) {
            self.request.effects.may_commit |= self.holds(Rule::WriteIsUnknown);
        }
        self.add_own_deeds(statement);

        let (findings, rules) = (&step.database.findings, self.config.rules);
        // A trigger that defines something now and then must not make each write scan.
        let ignored = Deeds::DEFINES.only_if(statement.kind != Kind::Opaque || statement.may_copy_in);
        reach.deeds = reach.deeds.without(ignored | Deeds::STATE.only_if(!rules.hold(Rule::FunctionsDirty)));
        self.expose(&reach);
        let effects = &mut self.request.effects;
        let are_calls_known = || statement.calls.iter().all(|name| findings.has_object(Key::of(name)));
        // Unlike other opaque statements, this needs a census only if its reach does.
        if statement.usage.is_plain_call && !reach.computes && are_calls_known() {
            effects.dirties = was_dirty;
        }
        effects.add(reach.deeds, || Cause::of(&reach));
        if statement.kind == Kind::Control || effects.dirties {
            self.ticket_queries.doubt();
        }
        let is_for_reads =
            || statement.usage.has(Key::of(b"view")) || statement.usage.has(Key::of(b"policy"));
        // A new view or default matters only if it leads to something that does.
        effects.may_define |= statement.usage.changes_schema
            && reach.deeds != Deeds::NONE
            && (reach.deeds.has(Deeds::LASTING | Deeds::NEEDS_QUERY) || is_for_reads());
        effects.commits_elsewhere |= matches!(kind, Kind::Write | Kind::Opaque)
            && findings.commits_elsewhere()
            && rules.hold(Rule::NotAgainWithDblink);
        // A `PREPARE` can set its hidden setting again after any reset.
        if (statement.deeds() | reach.deeds).has(Deeds::HIDES_SETTING) && !statement.uses_prepared.is_empty()
        {
            effects.knowledge = Knowledge::Lost;
        }
        // In DDL and `COPY`, the name in front of a parenthesis is mostly a table's.
        if effects.new_names.len() < MAX_NEW_NAMES && !statement.may_copy_in && !statement.usage.has(Key::DDL)
        {
            let called = statement.calls.iter().map(|name| Key::of(name));
            effects.new_names.extend(called.filter(|key| !step.database.has_looked_for(*key)));
        }
        if had_only_read && statement.usage.only_calls && reach.deeds == Deeds::NONE {
            effects.does_more_than_read = !are_calls_known();
        }
        self.note_block_reads(statement);
    }

    /// A read that can write or notify, through a view or a policy, commits like any write.
    fn kind_with_reach(&self, statement: &Statement, reach: &Reach) -> Kind {
        let writes = statement.kind == Kind::Read && reach.deeds.has(Deeds::WRITES);
        if writes && self.holds(Rule::WritingReadIsWrite) { Kind::Write } else { statement.kind }
    }

    /// Whether a scan has found out since the request's first attempt that this read can write. `READ ONLY` would
    /// not keep it from sending its notification again.
    pub(super) fn must_not_run_again(&self, statement: &Statement, step: &Step<'_>) -> bool {
        self.request.attempt == Attempt::AgainReadOnly
            && statement.kind == Kind::Read
            && step.database.findings.reach(statement).deeds.has(Deeds::WRITES)
            && self.holds(Rule::LateFindingStopsRepeat)
    }

    pub(super) fn add_own_deeds(&mut self, statement: &Statement) {
        let (deeds, cause) = (statement.deeds(), Cause::Statement(statement.usage.cause));
        self.expose(&Reach { deeds, ..Reach::default() });
        let effects = &mut self.request.effects;
        if !statement.changes.is_empty() && !effects.dirties {
            effects.cause = cause.clone();
        }
        effects.add(deeds, || cause);
        for name in &statement.custom_settings {
            self.state.add_custom_setting(name);
        }
    }

    /// Notes the deeds that count even if their request fails or runs again.
    fn expose(&mut self, reach: &Reach) {
        self.exposure.may_lower_durability |=
            reach.deeds.has(Deeds::LOWERS_DURABILITY | Deeds::HIDES_SETTING);
        if reach.deeds.has(Deeds::SEEDS) {
            self.seeded_by = Some(Cause::of(reach));
        }
        // A standby refuses every use of an unlogged table.
        if reach.deeds.has(Deeds::USES_UNLOGGED) && !self.is_on_standby() {
            self.exposure.unlogged_table.clone_from(&reach.unlogged_table);
        }
    }

    /// Applies what scans have found out about names since the session used them.
    pub(super) fn review_findings(&mut self, database: &Database) {
        let seen = std::mem::replace(&mut self.uses.reviewed, database.last_finished_scan());
        if seen == self.uses.reviewed || self.uses.is_empty() || !self.holds(Rule::LateFindingDirties) {
            return;
        }
        let is_running = self.request.effects.statements > 0;
        let mut reach = Reach::default();
        for surprise in database.surprises_since(seen).iter().filter(|it| self.uses.has(it.used)) {
            let has_state = is_running || self.last_statement.is_some_and(|scan| scan >= surprise.unaware);
            let deeds = surprise.reach.deeds.without(Deeds::STATE.only_if(!has_state));
            reach.add(&Reach { deeds, ..surprise.reach.clone() });
        }
        self.expose(&reach);
        if reach.deeds.has(Deeds::LOWERS_DURABILITY) {
            self.exposure.unreplicated_on = Some(self.last_run);
        }
        if !reach.deeds.has(Deeds::STATE) {
            return;
        }
        if is_running {
            self.request.effects.add(reach.deeds, || Cause::of(&reach));
        }
        if self.last_statement.is_some() {
            self.state.blame(Cause::of(&reach));
            self.state.make_dirty();
            self.state.lower_knowledge(Knowledge::after(reach.deeds));
            // A census in flight does not ask for the settings that were found.
            if let Some(exchange) = &mut self.exchange {
                exchange.is_outdated = true;
            }
        }
    }
}
