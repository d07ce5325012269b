//! Simulates requests, answers and watch events between candidates and API server, with delays and losses.

use sim::dice::SECOND;

use super::{LeaseEvent, LeaseWorld, RequestId, WorldKind};
use crate::api_server::{LeaseRequest, LeaseResponse, StoredLease};
use crate::clock::LocalTime;

impl LeaseWorld {
    pub(super) fn send(&mut self, index: usize, request: LeaseRequest, local: LocalTime) {
        self.serial += 1;
        let number = self.serial;
        let gentle = matches!(self.kind, WorldKind::Gentle | WorldKind::Calm);
        let (delay, lost) = if gentle || !self.faults {
            (self.dice.millis(1, 5), false)
        } else {
            match self.dice.between(0, 99) {
                0..=79 => (self.dice.millis(1, 30), false),
                80..=91 => (self.dice.millis(100, 2500), false),
                92..=95 => (self.dice.millis(1000, 20_000), false),
                _ => (0, true),
            }
        };
        let node = &mut self.nodes[index];
        let id = RequestId { node: index, life: node.life, number };
        let lost = lost || node.cut_off;
        let timeout_at = node.clock.when(local.boot.after(node.times.call()), self.now);
        node.call = Some((request.clone(), local, number));
        self.push(timeout_at, LeaseEvent::Response(id, LeaseResponse::Unknown));
        self.trace_event(|| {
            format!("n{index} asks {request:?}{}", if lost { ", which is lost" } else { "" })
        });
        if !lost {
            self.push(self.now + delay, LeaseEvent::Request(id, request));
        }
    }

    pub(super) fn deliver_request(&mut self, id: RequestId, request: &LeaseRequest) {
        let index = id.node;
        let noisy = self.faults && self.kind != WorldKind::Calm;
        let cut = self.nodes[index].cut_off;
        let delay = if noisy && self.kind != WorldKind::Gentle && self.dice.permille(100) {
            self.dice.millis(50, 4000)
        } else {
            self.dice.millis(1, 5)
        };
        if self.api_down || (noisy && self.kind != WorldKind::Gentle && self.dice.permille(30)) {
            // Simulate an HTTP error such as 429, 500 or 503. The request has no effect.
            if !cut {
                self.push(self.now + delay, LeaseEvent::Response(id, LeaseResponse::Unknown));
            }
            return;
        }
        let before = self.api_server.revision;
        let response = self.api_server.apply(request);
        if self.api_server.revision != before {
            let lease = self.api_server.lease.clone();
            self.trace_event(|| format!("n{index}'s write lands: {lease:?}"));
            self.notify_watches();
        }
        // `WorldKind::Gentle` keeps lost answers 12 s apart, longer than the Lease's TTL of 10 s. More
        // frequent losses would amount to an outage, which may legitimately end a leader's term.
        let lost = match self.kind {
            WorldKind::Gentle => {
                noisy && self.now > self.last_lost_answer + 12 * SECOND && self.dice.permille(60)
            }
            WorldKind::Calm => false,
            WorldKind::Chaos => noisy && self.dice.permille(60),
        };
        if lost {
            self.last_lost_answer = self.now;
        }
        if cut || lost {
            self.trace_event(|| format!("n{index} does not hear {response:?}"));
            return;
        }
        self.push(self.now + delay, LeaseEvent::Response(id, response));
    }

    pub(super) fn deliver_response(&mut self, id: RequestId, response: &LeaseResponse) {
        let index = id.node;
        let node = &mut self.nodes[index];
        if node.life != id.life || node.call.as_ref().is_none_or(|(_, _, sent)| *sent != id.number) {
            return;
        }
        let Some((request, started, _)) = node.call.take() else { return };
        let now = node.clock.at(self.now);
        if let Some(candidate) = node.candidate.as_mut() {
            candidate.handle_response(&request, started, response.clone(), now);
        }
        self.trace_event(|| format!("n{index} hears {response:?}"));
        self.run_candidate(index);
    }

    pub(super) fn notify_watches(&mut self) {
        for index in 0..self.nodes.len() {
            self.notify_watch(index);
        }
    }

    /// Schedules a watch event with the current Lease. Events may be late, but stay in order.
    pub(super) fn notify_watch(&mut self, index: usize) {
        let slow = self.faults && self.kind != WorldKind::Calm && self.dice.permille(50);
        let delay = if slow { self.dice.millis(100, 6000) } else { self.dice.millis(1, 10) };
        let lease = self.api_server.lease.clone();
        let node = &mut self.nodes[index];
        if node.cut_off || node.candidate.is_none() || self.api_down {
            return;
        }
        node.watched = node.watched.max(self.now + delay);
        let (at, life) = (node.watched, node.life);
        self.push(at, LeaseEvent::Watch { node: index, life, lease });
    }

    pub(super) fn deliver_watch_event(&mut self, index: usize, life: u64, stored: Option<&StoredLease>) {
        let node = &mut self.nodes[index];
        if node.life != life {
            return;
        }
        let now = node.clock.at(self.now);
        // Deliver the event even while a request is in flight. This is harsher than the real election loop,
        // which handles watch events only after the response.
        if let Some(candidate) = node.candidate.as_mut() {
            candidate.observe_lease(stored, now);
        }
        self.run_candidate(index);
    }
}
