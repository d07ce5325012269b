//! Injects faults of processes, networks, the API server, clocks and the Lease itself.

use ha::election::Content;

use super::{LeaseEvent, LeaseWorld, WorldKind};

impl LeaseWorld {
    pub(super) fn inject_fault(&mut self) {
        let index = self.dice.index(self.nodes.len());
        let leader = self.leaders().first().copied().unwrap_or(index);
        // Target the leader half of the time, because faults on the leader matter most.
        let index = if self.dice.permille(500) { leader } else { index };
        let time = if self.dice.permille(500) {
            self.dice.millis(100, 3000)
        } else {
            self.dice.millis(3000, 30_000)
        };
        let what = match self.kind {
            WorldKind::Calm | WorldKind::Gentle => return,
            WorldKind::Chaos => self.dice.between(0, 9),
        };
        match what {
            0 | 1 => {
                self.trace_event(|| format!("n{index} is paused for {} s", sim::dice::seconds(time)));
                self.nodes[index].paused = true;
                self.push(self.now + time, LeaseEvent::Resume(index));
            }
            2 => {
                self.trace_event(|| format!("n{index} is cut off for {} s", sim::dice::seconds(time)));
                self.nodes[index].cut_off = true;
                self.push(self.now + time, LeaseEvent::Reconnect(index));
            }
            3 => {
                self.trace_event(|| format!("the API server is down for {} s", sim::dice::seconds(time)));
                self.api_down = true;
                self.push(self.now + time, LeaseEvent::ApiUp);
            }
            4 => {
                self.trace_event(|| format!("n{index} is killed"));
                self.kill(index);
                self.push(self.now + time, LeaseEvent::Start(index));
            }
            5 if self.may_delete_lease => {
                self.trace_event(|| "the Lease is deleted".to_owned());
                self.api_server.delete();
                self.notify_watches();
                if self.dice.permille(300) {
                    self.trace_event(|| "and made anew, empty".to_owned());
                    self.api_server.put(Content::default());
                    self.notify_watches();
                }
            }
            6 => {
                let (rate, offset) = self.draw_clock_error();
                self.trace_event(|| {
                    format!("n{index}'s clock runs at {rate} permille, its wall clock is off by another time")
                });
                let clock = &mut self.nodes[index].clock;
                clock.set_rate(rate, self.now);
                clock.step_wall(offset);
            }
            _ => self.step_down(index),
        }
    }
}
