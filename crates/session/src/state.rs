//! What the proxy knows of a session's state: the last census, and the control statements since.

mod superseded;

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use crate::census::{Census, Holding};
use crate::deeds::Deeds;
use crate::functions::Findings;
use crate::obstacle::{Cause, Obstacle};
use crate::parameters::ENCODING;
use crate::rules::{Rule, Rules};
use crate::sql::{Change, Name};
use crate::{internal, limits};
use superseded::Replaced;

const CENSUS_ATTEMPTS: usize = 4;

/// How well the proxy knows a session's state, from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Knowledge {
    #[default]
    Whole,
    /// A setting was set whose name is unknown. `RESET ALL` ends that.
    HiddenSetting,
    /// For the rest of the session, as after `LOAD`.
    Lost,
}

impl Knowledge {
    pub(crate) fn after(deeds: Deeds) -> Self {
        if deeds.has(Deeds::LOADS) {
            Self::Lost
        } else if deeds.has(Deeds::HIDES_SETTING) {
            Self::HiddenSetting
        } else {
            Self::Whole
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct State {
    census: Census,
    /// Each `SET` and `RESET` since the census that still matters, as the setting's name and the statement.
    changes: Vec<(Name, Vec<u8>)>,
    /// The roles of the census that `changes` replace.
    replaced: Replaced,
    custom_settings: BTreeSet<Name>,
    knowledge: Knowledge,
    dirty: bool,
    census_due: bool,
    failed_censuses: usize,
    /// What has last changed the state, lowered the knowledge, and brought the first of the holdings.
    last_cause: Cause,
    cause_of_ignorance: Cause,
    cause_of_holding: Cause,
    script: OnceCell<Option<Rc<[u8]>>>,
}

impl State {
    /// Names the cause of the following changes.
    pub(crate) fn blame(&mut self, cause: Cause) {
        self.last_cause = cause;
    }

    pub(crate) fn make_dirty(&mut self) {
        self.dirty = true;
        self.census_due = true;
    }

    pub(crate) fn lower_knowledge(&mut self, knowledge: Knowledge) {
        if knowledge > self.knowledge {
            (self.knowledge, self.cause_of_ignorance) = (knowledge, self.last_cause.clone());
        }
    }

    pub(crate) fn add_custom_setting(&mut self, name: &Name) {
        if self.custom_settings.contains(name) {
            return;
        }
        if self.custom_settings.len() < limits::CUSTOM_SETTINGS {
            self.custom_settings.insert(name.clone());
        } else {
            self.blame(Cause::Statement("too many custom settings"));
            self.lower_knowledge(Knowledge::Lost);
        }
    }

    /// Follows a control statement whose transaction has committed.
    pub(crate) fn apply(&mut self, change: Change) {
        self.census_due |= self.dirty;
        self.script.take();
        match change {
            Change::Set { setting, text } => {
                if superseded::names_object(&setting) {
                    self.census.settings.remove(&setting);
                }
                self.changes.push((setting, text));
                let size: usize = self.changes.iter().map(|(_, text)| text.len()).sum();
                self.census_due |= self.changes.len() >= limits::CHANGES || size > limits::BUFFER;
            }
            Change::ResetAll => {
                // What stays, such as the role's name, is written in the encoding that is being reset.
                if self.census.settings.contains_key(ENCODING)
                    || self.changes.iter().any(|(setting, _)| setting == ENCODING)
                {
                    self.make_dirty_unless_ascii();
                }
                self.census.settings.clear();
                self.changes
                    .retain(|(setting, _)| matches!(&setting[..], b"role" | b"session_authorization"));
                self.reset_hidden_settings();
            }
            Change::DiscardAll => {
                self.census = Census::default();
                self.changes.clear();
                (self.dirty, self.census_due) = (false, false);
                self.reset_hidden_settings();
            }
            Change::DiscardTemp => drop(self.census.holdings.remove(&Holding::TemporaryObjects)),
            Change::CloseAll => drop(self.census.holdings.remove(&Holding::Cursors)),
            Change::UnlistenAll => drop(self.census.holdings.remove(&Holding::Channels)),
            Change::UnlockAll => drop(self.census.holdings.remove(&Holding::AdvisoryLocks)),
            Change::ReleaseOne => self.doubt(&change),
        }
        self.replaced = superseded::remove_from(&mut self.changes);
    }

    /// Follows a control statement whose transaction may or may not commit.
    pub(crate) fn doubt(&mut self, change: &Change) {
        match change {
            Change::Set { .. } | Change::ResetAll | Change::DiscardAll => self.make_dirty(),
            _ => self.census_due |= !self.census.holdings.is_empty(),
        }
    }

    fn make_dirty_unless_ascii(&mut self) {
        let roles = self.census.roles.iter().flat_map(|roles| [&roles.session_user, &roles.role]);
        let changes = self.changes.iter().map(|(_, text)| text);
        if !roles.chain(changes).chain(self.census.prepared.values().flatten()).all(|text| text.is_ascii()) {
            self.make_dirty();
        }
    }

    fn reset_hidden_settings(&mut self) {
        if self.knowledge == Knowledge::HiddenSetting {
            self.knowledge = Knowledge::Whole;
        }
    }

    pub(crate) fn deallocate(&mut self, name: &[u8]) {
        if self.census.prepared.remove(name).is_some() {
            self.script.take();
        }
    }

    pub(crate) fn deallocate_all(&mut self) {
        self.census.prepared.clear();
        self.script.take();
    }

    pub(crate) fn is_dirty(&self) -> bool {
        self.dirty
    }

    pub(crate) fn is_census_due(&self) -> bool {
        self.census_due
    }

    pub(crate) fn write_census(&self, findings: &Findings, out: &mut Vec<u8>) {
        // An extension's setting is only a custom one until a server process has loaded the extension.
        let known = self.census.settings.keys().filter(|name| name.contains(&b'.'));
        let names: BTreeSet<&[u8]> = self
            .custom_settings
            .iter()
            .chain(findings.custom_settings())
            .chain(known)
            .map(|name| &name[..])
            .collect();
        let names = names.into_iter().collect::<Vec<_>>().join(&b',');
        internal::run(out, internal::CENSUS.as_bytes(), &[&names]);
    }

    /// A late cancel request can hit a census. But one that always fails must not follow every request.
    pub(crate) fn retry_census(&mut self) {
        self.census_due |= self.dirty && self.failed_censuses < CENSUS_ATTEMPTS;
    }

    /// `None` if the census has failed.
    pub(crate) fn finish_census(&mut self, census: Option<Census>) {
        self.failed_censuses = if census.is_some() { 0 } else { self.failed_censuses + 1 };
        self.dirty = census.is_none();
        let before = std::mem::replace(&mut self.census, census.unwrap_or_default()).holdings;
        if let Some(first) = self.census.holdings.first().filter(|first| Some(*first) != before.first()) {
            self.cause_of_holding =
                if before.contains(first) { Cause::Unknown } else { self.last_cause.clone() };
        }
        self.script.take();
        self.changes.clear();
        (self.replaced, self.census_due) = (Replaced::Nothing, false);
    }

    /// Why the session cannot be carried.
    pub(crate) fn obstacle(&self, rules: Rules) -> Option<Obstacle> {
        if let Some(holding) = self.census.holdings.first().filter(|_| rules.hold(Rule::HoldingEnds)) {
            let cause = self.cause_of_holding.clone();
            return Some(match holding {
                Holding::TemporaryObjects => Obstacle::TemporaryObjects(cause),
                Holding::AdvisoryLocks => Obstacle::AdvisoryLocks(cause),
                Holding::Cursors => Obstacle::Cursors(cause),
                Holding::Channels => Obstacle::Channels(cause),
            });
        }
        let unknown = match self.knowledge {
            Knowledge::Whole => {
                self.census.prepared.values().any(Option::is_none).then_some(Obstacle::ForgottenStatements)
            }
            Knowledge::HiddenSetting => Some(Obstacle::UnknownSetting(self.cause_of_ignorance.clone())),
            Knowledge::Lost => Some(Obstacle::UnknownState(self.cause_of_ignorance.clone())),
        };
        let dirty =
            || (self.dirty && rules.hold(Rule::DirtyEnds)).then(|| Obstacle::Dirty(self.last_cause.clone()));
        unknown.filter(|_| rules.hold(Rule::UnknownStateEnds)).or_else(dirty)
    }

    pub(crate) fn may_hold_locks(&self) -> bool {
        self.dirty || self.census.holdings.contains(&Holding::AdvisoryLocks)
    }

    pub(crate) fn is_as_at_login(&self) -> bool {
        self.census.roles.is_none() && self.changes.is_empty()
    }

    pub(crate) fn has_prepared(&self) -> bool {
        !self.census.prepared.is_empty()
    }

    /// What [`Self::write_restore`] writes without a census. Sessions with equal scripts have equal states.
    pub(crate) fn script(&self, rules: Rules) -> Option<Rc<[u8]>> {
        let write = || {
            let mut script = Vec::new();
            self.write_restore(None, rules, &mut script);
            (!script.is_empty()).then(|| script.into())
        };
        self.script.get_or_init(write).clone()
    }

    /// Writes the statements that give a new connection this state. With `findings`, a census among them reads
    /// it back.
    pub(crate) fn write_restore(&self, findings: Option<&Findings>, rules: Rules, out: &mut Vec<u8>) {
        let set = |out: &mut Vec<u8>, name: &[u8], value: &[u8]| {
            internal::run(out, internal::SET.as_bytes(), &[name, value]);
        };
        if rules.hold(Rule::RestoreSettings) {
            // The other values are written in this encoding.
            let encoding = self.census.settings.get_key_value(ENCODING);
            let others = self.census.settings.iter().filter(|(name, _)| *name != ENCODING);
            for (name, value) in encoding.into_iter().chain(others) {
                set(out, name, value);
            }
        }
        for text in self.census.prepared.values().flatten().filter(|_| rules.hold(Rule::RestorePrepare)) {
            internal::run(out, text, &[]);
        }
        // The role is last, because only the login role may be allowed to do the rest.
        if let Some(roles) = self.census.roles.as_ref().filter(|_| rules.hold(Rule::RestoreRole)) {
            if self.replaced < Replaced::RoleAndUser {
                set(out, b"session_authorization", &roles.session_user);
            }
            if self.replaced < Replaced::Role {
                set(out, b"role", &roles.role);
            }
        }
        if let Some(findings) = findings.filter(|_| self.census.roles.is_some()) {
            self.write_census(findings, out);
        }
        for (_, text) in self.changes.iter().filter(|_| rules.hold(Rule::RepeatChanges)) {
            internal::run(out, text, &[]);
        }
    }

    /// Describes the first part of the state that the census of [`Self::write_restore`] did not find.
    pub(crate) fn difference(&self, found: &Census) -> Option<String> {
        let mut settings = self.census.settings.iter();
        if let Some((name, _)) = settings.find(|&(name, value)| found.settings.get(name) != Some(value)) {
            Some(format!("{} has another value", name.escape_ascii()))
        } else if self.replaced == Replaced::Nothing && self.census.roles != found.roles {
            Some("it has another role".to_owned())
        } else {
            let is_same = self.census.prepared.keys().eq(found.prepared.keys());
            (!is_same).then(|| "a prepared statement is missing".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::census::Roles;
    use crate::sql::{Dialect, classify};

    /// Whether the restore names `gone` after these statements.
    fn names_gone(mut state: State, statements: &str) -> bool {
        let dialect = Dialect { standard_strings: Some(true), ascii_safe: Some(true) };
        for text in statements.split("; ") {
            classify(text.as_bytes(), dialect).changes.into_iter().for_each(|change| state.apply(change));
        }
        state.script(Rules::default()).is_some_and(|script| script.windows(4).any(|word| word == b"gone"))
    }

    #[test]
    fn a_restore_names_no_object_that_the_session_has_given_up() {
        for (statements, is_named) in [
            ("SET ROLE gone", true),
            ("SET ROLE gone; RESET ROLE", false),
            ("SET ROLE gone; SET app.tenant = 1; SET search_path = a; SET ROLE other", false),
            ("SET ROLE gone; RESET SESSION AUTHORIZATION", false),
            ("SET SESSION AUTHORIZATION gone; RESET ROLE", true),
            ("SET SESSION AUTHORIZATION gone; SET ROLE other; RESET SESSION AUTHORIZATION", false),
            ("SET ROLE gone; SET log_statement = 'all'; RESET ROLE", true),
            ("SET ROLE gone; SET log_statement = 'all'; RESET ROLE; RESET ALL", false),
            ("SET default_text_search_config = gone; SET work_mem = 64", true),
            ("SET default_text_search_config = gone; RESET default_text_search_config", false),
        ] {
            assert_eq!(names_gone(State::default(), statements), is_named, "{statements}");
        }
    }

    #[test]
    fn that_holds_also_for_what_a_census_has_found() {
        for (user, role, statements, is_named) in [
            ("app", "gone", "SET work_mem = 64", true),
            ("app", "gone", "RESET ROLE", false),
            ("gone", "none", "RESET ROLE", true),
            ("gone", "gone", "RESET SESSION AUTHORIZATION", false),
        ] {
            let mut state = State::default();
            let roles = Some(Roles { session_user: user.into(), role: role.into() });
            state.finish_census(Some(Census { roles, ..Census::default() }));
            assert_eq!(names_gone(state, statements), is_named, "{user}, {role}: {statements}");
        }
    }
}
