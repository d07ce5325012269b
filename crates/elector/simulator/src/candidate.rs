//! Connects the real [`Candidate`] state machine to the simulated clock and API server.

use ha::Version;
use ha::election::{Candidate, ElectionAnswer, ElectionRecord, Next, Request};

use crate::api_server::{LeaseRequest, LeaseResponse, StoredLease};
use crate::clock::LocalTime;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CandidateStep {
    Send(LeaseRequest),
    /// Wait until the candidate's own boot-time clock shows this time.
    Wait(ha::Instant),
}

/// A [`Candidate`] with the code that drives it. Each public field enables a deliberate bug (a mutation).
#[derive(Debug)]
pub struct SimulatedCandidate {
    candidate: Candidate,
    /// Uses the wall clock instead of the boot-time clock.
    pub wall_clock: bool,
    /// Replaces the Lease without a `resourceVersion` as precondition.
    pub without_version: bool,
}

impl SimulatedCandidate {
    pub fn new(candidate: Candidate) -> Self {
        Self { candidate, wall_clock: false, without_version: false }
    }

    fn clock(&self, now: LocalTime) -> ha::Instant {
        if self.wall_clock { ha::Instant(now.wall) } else { now.boot }
    }

    fn convert_request(&self, request: Request) -> LeaseRequest {
        match request {
            Request::Read => LeaseRequest::Read,
            Request::Create(content) => LeaseRequest::Create(content),
            Request::Replace { content, .. } if self.without_version => LeaseRequest::Write(None, content),
            Request::Replace { on, content } => {
                LeaseRequest::Write(Some(on.0.parse().unwrap_or(u64::MAX)), content)
            }
        }
    }

    pub fn next(&mut self, now: LocalTime) -> CandidateStep {
        let clock = self.clock(now);
        match self.candidate.next(clock) {
            Next::Ask(request) => CandidateStep::Send(self.convert_request(request)),
            // Wait at most one TTL, because a wall clock that was set back can put `until` far in the future.
            Next::Wait(until) => {
                CandidateStep::Wait(now.boot.after(until.since(clock).min(self.candidate.times().ttl())))
            }
        }
    }

    pub fn handle_response(
        &mut self,
        request: &LeaseRequest,
        started: LocalTime,
        response: LeaseResponse,
        now: LocalTime,
    ) {
        let request = match request {
            LeaseRequest::Read => Request::Read,
            LeaseRequest::Create(content) => Request::Create(content.clone()),
            LeaseRequest::Write(version, content) => Request::Replace {
                on: Version(version.unwrap_or_default().to_string()),
                content: content.clone(),
            },
        };
        let answer = match response {
            LeaseResponse::Found(stored) => ElectionAnswer::Found(record(&stored)),
            LeaseResponse::Missing => ElectionAnswer::Missing,
            LeaseResponse::Written(version) => ElectionAnswer::Written(Version(version.to_string())),
            LeaseResponse::Conflict => ElectionAnswer::Lost,
            LeaseResponse::Unknown => ElectionAnswer::Unknown,
        };
        let (started, now) = (self.clock(started), self.clock(now));
        self.candidate.answered(&request, started, answer, now);
    }

    /// Delivers a watch event. `None` means that the Lease was deleted.
    pub fn observe_lease(&mut self, stored: Option<&StoredLease>, now: LocalTime) {
        match stored {
            Some(stored) => self.candidate.observed(record(stored), self.clock(now)),
            None => self.candidate.vanished(),
        }
    }

    pub fn leads(&self, now: LocalTime) -> bool {
        self.candidate.leads(self.clock(now))
    }

    pub fn epoch(&self) -> u64 {
        self.candidate.epoch()
    }

    /// Ends the term and returns the request that releases the Lease. `None` if the candidate does not lead.
    pub fn step_down(&mut self, now: LocalTime) -> Option<LeaseRequest> {
        let clock = self.clock(now);
        let request = self.candidate.step_down(None, clock).ok()?;
        Some(self.convert_request(request))
    }
}

fn record(stored: &StoredLease) -> ElectionRecord {
    ElectionRecord { version: Version(stored.version.to_string()), content: stored.content.clone() }
}
