//! Decides from the members' events which server each session of the read Service uses.
//!
//! Sessions are dealt out in turn to the members that the leader lists. One leaves its member between two
//! transactions, unless that member has failed. If there is no other member, it stays.
//!
//! A long report is often the cause of the lag that removes its member, so running it again elsewhere would
//! remove the next one. Choosing the member with the fewest sessions would send a burst of logins to it.

use std::net::SocketAddr;
use std::time::Duration;

use session::verdict::Term;
use session::{Continuity, Primary, RunId};
use tokio::time::Instant;
use wire::proxy::{Phase, Run, Server};

use super::{Route, Target};

/// Sessions leave a member that was not listed for this long. A new leader lists its standbys one by one, and a
/// burst of writes lets all of them lag for a moment.
const LEAVE_AFTER: Duration = Duration::from_secs(1);
/// A member that was not heard for this long gets no new sessions.
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// A member that was not heard for this long counts as failed. An agent restarts faster.
const FAILED_AFTER: Duration = Duration::from_secs(3);
/// What a session follows while there is no member for it. No run has this number.
const NO_SERVER: Primary = Primary {
    run: RunId(0),
    phase: session::Phase::Closed,
    term: Term { epoch: 0, timeline: 0 },
    continuity: Continuity::UNBROKEN,
};

/// What a session is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    Quiet,
    /// It is between transactions, but has state that a move would lose.
    Pinned,
    /// It has a transaction on its server.
    Busy,
    /// Its connection has ended. Only its member can tell whether somebody has ended it on purpose.
    Lost,
}

/// The last list of [`wire::proxy::Leader::readers`].
#[derive(Debug, Default)]
pub(super) struct ReaderList {
    pub(super) members: Vec<SocketAddr>,
    /// The primary of the leader that sent it.
    pub(super) author: Option<Run>,
}

impl ReaderList {
    /// A primary counts only in its own list, because an earlier leader has listed it as a standby.
    fn has(&self, target: &Target) -> bool {
        self.members.contains(&target.agent) && (target.is_standby || self.author == Some(target.run))
    }
}

#[derive(Debug, Default)]
pub(super) struct Readers {
    all: Vec<Reader>,
    last_id: u64,
    turn: usize,
    last_event: Option<Instant>,
}

/// A member with two addresses is here twice.
#[derive(Debug)]
struct Reader {
    target: Target,
    heard_at: Instant,
    /// The last review that found it in the list.
    listed_at: Option<Instant>,
    standing: Standing,
    busy_sessions: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Standing {
    is_listed: bool,
    has_left: bool,
    is_silent: bool,
}

impl Reader {
    fn takes_sessions(&self) -> bool {
        self.standing.is_listed && !self.standing.is_silent && self.target.is_open()
    }
}

impl Readers {
    /// Takes note of an event. Returns whether sessions must look again.
    pub(super) fn observe(
        &mut self,
        from: SocketAddr,
        server: Option<&Server>,
        listed: &ReaderList,
        now: Instant,
    ) -> bool {
        let before = self.summary();
        if let Some(server) = server {
            self.update(from, server, now);
        }
        // If nobody was heard, this proxy was cut off or paused, which says nothing about the members.
        let was_deaf = self.last_event.replace(now).is_some_and(|last| now - last >= SILENT_AFTER);
        for reader in &mut self.all {
            if reader.target.agent == from || was_deaf {
                reader.heard_at = now;
            }
            let is_listed = listed.has(&reader.target);
            reader.listed_at = is_listed.then_some(now).or(reader.listed_at);
            let has_left = reader.listed_at.is_none_or(|at| now - at >= LEAVE_AFTER);
            reader.standing =
                Standing { is_listed, has_left, is_silent: now - reader.heard_at >= SILENT_AFTER };
        }
        if self.has_choice() {
            self.all.retain(|reader| now - reader.heard_at < FAILED_AFTER);
        }
        self.summary() != before
    }

    fn summary(&self) -> Vec<(RunId, Phase, Standing)> {
        self.all.iter().map(|reader| (reader.target.id, reader.target.phase, reader.standing)).collect()
    }

    fn update(&mut self, from: SocketAddr, server: &Server, now: Instant) {
        let is_same =
            |target: &Target| (Some(target.run), target.is_standby) == (server.run, server.is_standby);
        self.all.retain(|reader| reader.target.agent != from || is_same(&reader.target));
        if let Some(Reader { target, .. }) = self.all.iter_mut().find(|reader| reader.target.agent == from) {
            if target.phase != server.phase {
                (target.phase, target.since) = (server.phase, now);
            }
            target.host.clone_from(&server.host);
        } else if let Some(run) = server.run {
            self.last_id += 1;
            let target = Target {
                route: Route::Read,
                id: RunId(self.last_id),
                run,
                is_standby: server.is_standby,
                phase: server.phase,
                term: Term::default(),
                continuity: Continuity::UNBROKEN,
                is_superseded: false,
                since: now,
                agent: from,
                server: (from.ip(), server.port).into(),
                host: server.host.clone(),
            };
            let standing = Standing::default();
            self.all.push(Reader { target, heard_at: now, listed_at: None, standing, busy_sessions: 0 });
        }
    }

    fn reader(&self, id: RunId) -> Option<&Reader> {
        self.all.iter().find(|reader| reader.target.id == id)
    }

    pub(super) fn find(&self, id: RunId) -> Option<&Target> {
        self.reader(id).map(|reader| &reader.target)
    }

    pub(super) fn takes_sessions(&self, id: RunId) -> bool {
        self.reader(id).is_some_and(Reader::takes_sessions)
    }

    fn has_choice(&self) -> bool {
        self.all.iter().any(Reader::takes_sessions)
    }

    /// The member whose turn it is.
    pub(super) fn choose(&mut self) -> Option<&Target> {
        let mut choices = self.all.iter().filter(|reader| reader.takes_sessions());
        self.turn = (self.turn + 1).checked_rem(choices.clone().count())?;
        choices.nth(self.turn).map(|reader| &reader.target)
    }

    /// What a session must follow that has followed `current` so far.
    pub(super) fn direct(&mut self, current: RunId, activity: impl Fn() -> Activity) -> Primary {
        let Some(own) = self.reader(current) else { return self.choose().map_or(NO_SERVER, Target::primary) };
        let (as_it_is, is_open) = (own.target.primary(), own.target.is_open());
        if is_open && !own.standing.has_left && !own.standing.is_silent {
            return as_it_is;
        }
        match activity() {
            Activity::Pinned if is_open => as_it_is,
            Activity::Lost if is_open && !own.standing.is_silent => as_it_is,
            Activity::Quiet | Activity::Busy if is_open && !own.standing.has_left => as_it_is,
            Activity::Busy if self.has_choice() => Primary { phase: session::Phase::Stopping, ..as_it_is },
            _ => self.choose().map_or(as_it_is, Target::primary),
        }
    }

    /// Returns whether a stop may be waiting for this.
    pub(super) fn count_busy(&mut self, id: RunId, is_busy: bool) -> bool {
        let Some(reader) = self.all.iter_mut().find(|reader| reader.target.id == id) else { return false };
        reader.busy_sessions = if is_busy { reader.busy_sessions + 1 } else { reader.busy_sessions - 1 };
        reader.busy_sessions == 0 && !reader.target.is_open()
    }

    /// Whether no session has a transaction on `run`, or begins one during this stop.
    pub(super) fn are_quiet(&self, run: Run, stop: u64) -> bool {
        let mut on_run = self.all.iter().filter(|reader| reader.target.run == run);
        on_run.all(|reader| reader.busy_sessions == 0 && reader.target.phase == Phase::Stopping(stop))
    }
}

#[cfg(test)]
mod tests {
    use session::Phase::{Closed, Open, Stopping};

    use super::Activity::{Busy, Lost, Quiet};
    use super::*;

    /// Members 1 and 2 are listed at first, and their runs have these numbers.
    struct Cluster {
        readers: Readers,
        now: Instant,
        listed: Vec<u16>,
        author: u16,
    }

    fn standby(member: u16) -> Server {
        let run = Some(Run { boot: ha::Boot(member.into()), started: 1 });
        Server { run, is_standby: true, phase: Phase::Open, port: 5432, host: String::new() }
    }

    impl Cluster {
        fn new() -> Self {
            let mut cluster =
                Self { readers: Readers::default(), now: Instant::now(), listed: vec![1, 2], author: 0 };
            cluster.pass(200, &[1, 2, 3]);
            cluster
        }

        fn hear(&mut self, member: u16, server: Option<&Server>) -> bool {
            let address = |member: &u16| SocketAddr::from(([127, 0, 0, 1], *member));
            let members = self.listed.iter().map(address).collect();
            let listed = ReaderList { members, author: standby(self.author).run };
            self.readers.observe(address(&member), server, &listed, self.now)
        }

        fn pass(&mut self, millis: u64, heard: &[u16]) {
            for _ in 0..millis / 200 {
                self.now += Duration::from_millis(200);
                for &member in heard {
                    self.hear(member, Some(&standby(member)));
                }
            }
        }

        /// What a quiet, a busy and a lost session of member 1 follow.
        fn sessions(&mut self) -> [(u64, session::Phase); 3] {
            [Quiet, Busy, Lost].map(|it| self.readers.direct(RunId(1), || it)).map(|it| (it.run.0, it.phase))
        }
    }

    #[test]
    fn listed_members_get_sessions_in_turn() {
        let mut cluster = Cluster::new();
        assert_eq!([(); 4].map(|()| cluster.readers.choose().unwrap().id.0), [2, 1, 2, 1]);
        assert!(!cluster.hear(1, Some(&standby(1))) && !cluster.hear(1, None), "nothing has changed");
        assert_eq!(cluster.sessions(), [(1, Open); 3]);
    }

    #[test]
    fn sessions_leave_an_unlisted_member_between_transactions_if_there_is_another() {
        let mut cluster = Cluster::new();
        cluster.listed = vec![2];
        cluster.pass(800, &[1, 2]);
        assert_eq!(cluster.sessions(), [(1, Open); 3]);
        cluster.pass(200, &[1, 2]);
        assert_eq!(cluster.sessions(), [(2, Open), (1, Stopping), (1, Open)]);
        assert_eq!(cluster.readers.direct(RunId(1), || Activity::Pinned).run, RunId(1));
        cluster.listed.clear();
        cluster.pass(200, &[1, 2]);
        assert_eq!(cluster.sessions(), [(1, Open); 3]);
        assert_eq!(cluster.readers.choose(), None);
    }

    #[test]
    fn a_silent_member_loses_its_transactions_last() {
        let mut cluster = Cluster::new();
        cluster.pass(1000, &[2]);
        assert_eq!(cluster.sessions(), [(1, Open), (1, Open), (2, Open)]);
        cluster.pass(2000, &[2]);
        assert_eq!(cluster.sessions(), [(2, Open); 3]);
    }

    #[test]
    fn a_proxy_that_has_heard_nobody_blames_no_member() {
        let mut cluster = Cluster::new();
        cluster.pass(5000, &[]);
        cluster.pass(200, &[2]);
        assert_eq!(cluster.sessions(), [(1, Open); 3]);
    }

    #[test]
    fn a_promotion_or_a_crash_ends_the_run() {
        let mut cluster = Cluster::new();
        cluster.listed = vec![1];
        assert!(cluster.hear(1, Some(&Server { is_standby: false, ..standby(1) })));
        assert_eq!(cluster.sessions(), [(0, Closed); 3], "it was listed only as a standby");
        cluster.author = 1;
        assert!(cluster.hear(1, None));
        assert_eq!(cluster.sessions(), [(4, Open); 3]);
        cluster.hear(1, Some(&Server { run: None, ..standby(1) }));
        assert_eq!(cluster.sessions(), [(0, Closed); 3]);
    }

    #[test]
    fn a_stop_waits_for_the_transactions_on_its_member() {
        let (mut cluster, run) = (Cluster::new(), standby(1).run.unwrap());
        assert!(!cluster.readers.are_quiet(run, 7));
        cluster.readers.count_busy(RunId(1), true);
        cluster.readers.count_busy(RunId(2), true);
        cluster.hear(1, Some(&Server { phase: Phase::Stopping(7), ..standby(1) }));
        assert_eq!(cluster.sessions(), [(2, Open), (1, Stopping), (2, Open)]);
        assert!(!cluster.readers.are_quiet(run, 7));
        assert!(cluster.readers.count_busy(RunId(1), false) && cluster.readers.are_quiet(run, 7));
    }
}
