//! The proxy's own requests between those of the client: census, scan, and what a new connection needs.

use super::pooling::Loan;
use super::{Block, Link, Session, Step};
use crate::census::CensusReader;
use crate::database::ScanNumber;
use crate::failure::Failure;
use crate::functions::Scan;
use crate::internal;
use crate::io::{Action, Occurrence, Phase, RunId};
use crate::message::{self, Status};
use crate::obstacle::Obstacle;
use crate::rules::Rule;
use crate::sql::Key;
use crate::tags::{backend, field, frontend};

#[derive(Debug)]
pub(super) enum Purpose {
    Census(CensusReader),
    /// With the names that it looks for.
    Scan(Scan, ScanNumber, RunId, Vec<Key>),
    /// Removes the state of other sessions, or ends a request or a block, so that the session can leave the connection.
    Reset,
    /// Without a reader, the state is not read back.
    Restore(Option<CensusReader>),
    /// Opens the client's transaction block, which must then have this status.
    Reopen(Status),
    /// Asks whether the client's block has only read. It holds the answer.
    CheckBlock(bool),
}

#[derive(Debug)]
pub(super) struct Exchange {
    purpose: Purpose,
    error: Option<String>,
    pub is_outdated: bool,
}

impl Exchange {
    fn new(purpose: Purpose) -> Box<Self> {
        Box::new(Self { purpose, error: None, is_outdated: false })
    }

    pub(super) fn is_in_block(&self) -> bool {
        matches!(self.purpose, Purpose::Reopen(_) | Purpose::CheckBlock(_))
    }
}

impl Session {
    /// Begins the exchange that is due, if the connection is free for it.
    pub(super) fn keep_state_known(&mut self, step: &mut Step<'_>) {
        if self.exchange.is_some() || self.request.is_open || self.is_inside_request() {
            return;
        }
        match self.link {
            Link::Attached(run) if self.status == Status::Idle && !self.is_draining => {
                let is_routine =
                    step.now >= step.database.next_scan_at() && self.primary.phase == Phase::Open;
                // The scan is first, because it finds the custom settings that the census asks for.
                if self.due_scan.is_due() || is_routine {
                    self.begin_scan(run, step);
                } else if self.state.is_census_due() && self.holds(Rule::TakeCensus) {
                    self.state.write_census(&step.database.findings, &mut step.output.to_server);
                    self.begin_exchange(Purpose::Census(CensusReader::default()), step);
                    step.act(Action::Report(Occurrence::Census));
                }
            }
            Link::Restoring(ref login) if login.residue.is_broken => {
                step.act(Action::Detach);
                self.answers.clear();
                (self.link, self.server_tail.size) = (Link::Detached, 0);
            }
            Link::Restoring(ref login) => {
                let run = login.run;
                let is_unscanned = !step.database.was_scanned_on(run)
                    && !login.residue.has_failed_scan
                    && self.holds(Rule::ScanNewRun);
                let is_ready = self.state.is_as_at_login() || login.residue.suits(&self.wish());
                if let Some(obstacle) = self.obstacle() {
                    return self.end(&Failure::NotCarried(obstacle), step);
                }
                if self.begin_reset(step) {
                    return;
                }
                if run != self.last_run && !self.uses.is_empty() && is_unscanned || step.database.lacks_scan()
                {
                    self.begin_scan(run, step);
                } else if is_ready {
                    self.finish_restore(step);
                } else {
                    let findings = (run != self.last_run).then_some(&step.database.findings);
                    self.state.write_restore(findings, self.config.rules, &mut step.output.to_server);
                    self.begin_exchange(Purpose::Restore(findings.map(|_| CensusReader::default())), step);
                }
            }
            _ => {}
        }
    }

    /// Gives a new server the block that the client believes it is in.
    pub(super) fn reopen_block(&mut self, step: &mut Step<'_>) {
        if !self.review_block_reads(step) {
            return;
        }
        self.must_reopen_block = false;
        let out = &mut step.output.to_server;
        if self.block == Block::Begun && self.holds(Rule::RepeatBegin) {
            internal::run(out, &self.begin, &[]);
            self.begin_exchange(Purpose::Reopen(Status::InBlock), step);
        } else if self.block != Block::Begun && self.holds(Rule::LostBlockFails) {
            internal::run(out, internal::BEGIN.as_bytes(), &[]);
            internal::fail(out);
            self.begin_exchange(Purpose::Reopen(Status::Failed), step);
        }
    }

    pub(super) fn reset_alone(&mut self, text: &str, step: &mut Step<'_>) {
        message::write(&mut step.output.to_server, frontend::QUERY, |out| {
            message::put_string(out, text.as_bytes());
        });
        self.exchange = Some(Exchange::new(Purpose::Reset));
    }

    /// The client's own Sync will then be a request of its own.
    pub(super) fn end_request_early(&mut self, step: &mut Step<'_>) {
        self.request.reset();
        self.inbox.unmark();
        self.begin_exchange(Purpose::Reset, step);
    }

    /// Gives up the exchange in flight, because its connection ends.
    pub(super) fn drop_exchange(&mut self, step: &mut Step<'_>) {
        if self.exchange.take().is_some_and(|exchange| matches!(exchange.purpose, Purpose::Scan(..))) {
            step.database.abandon_scan();
            if self.config.is_pooled && !step.database.is_current() {
                step.act(Action::WakeDatabase);
            }
        }
    }

    pub(super) fn begin_scan(&mut self, run: RunId, step: &mut Step<'_>) {
        let due = std::mem::take(&mut self.due_scan);
        if due.is_due() {
            step.database.outdate();
            if let Some(loan) = &mut self.loan {
                loan.outdated_scan = step.database.last_outdated_scan();
            }
        }
        if due.has_defined {
            step.act(Action::AnnounceDefinition);
        }
        let scan = step.database.findings.begin_scan(&mut step.output.to_server);
        step.act(Action::Report(Occurrence::Scan));
        let number = step.database.begin_scan(step.now);
        self.begin_exchange(Purpose::Scan(scan, number, run, due.new_names), step);
    }

    pub(super) fn begin_exchange(&mut self, purpose: Purpose, step: &mut Step<'_>) {
        message::sync(&mut step.output.to_server);
        self.exchange = Some(Exchange::new(purpose));
    }

    pub(super) fn follow_exchange(&mut self, tag: u8, body: &[u8], whole: bool, step: &mut Step<'_>) {
        let Some(exchange) = &mut self.exchange else { return };
        match tag {
            backend::DATA_ROW => {
                let is_read = match (message::columns(body).filter(|_| whole), &mut exchange.purpose) {
                    (Some(columns), Purpose::Census(reader) | Purpose::Restore(Some(reader))) => {
                        reader.read_row(&columns, self.dialect)
                    }
                    (Some(columns), Purpose::Scan(scan, ..)) => {
                        scan.read_row(&columns);
                        true
                    }
                    (Some(columns), Purpose::CheckBlock(has_only_read)) => {
                        *has_only_read = columns == [b"t"];
                        true
                    }
                    (_, Purpose::Reset | Purpose::Restore(None)) => true,
                    _ => false,
                };
                if !is_read {
                    exchange.error = Some("it is too large".to_owned());
                }
            }
            backend::ERROR => {
                let text = message::error_field(body, field::MESSAGE).unwrap_or_default();
                // The text is in the server's encoding of the moment, which may not be the client's.
                let ascii = text.iter().map(|&byte| if byte.is_ascii() { char::from(byte) } else { '?' });
                exchange.error = Some(ascii.collect());
            }
            backend::READY_FOR_QUERY => {
                if let Some(exchange) = self.exchange.take()
                    && let Err(reason) = self.finish_exchange(*exchange, Status::read(body), step)
                {
                    self.end(&Failure::NotCarried(Obstacle::Restore(reason)), step);
                }
            }
            _ => {}
        }
    }

    /// Fails with the reason if the session cannot continue on this connection.
    fn finish_exchange(
        &mut self,
        exchange: Exchange,
        status: Status,
        step: &mut Step<'_>,
    ) -> Result<(), String> {
        let Exchange { purpose, error, is_outdated } = exchange;
        // The error may be due to an earlier session, so only that on a new connection counts.
        if let (Link::Restoring(login), Purpose::Reset | Purpose::Restore(_), Some(_)) =
            (&mut self.link, &purpose, &error)
            && login.residue.was_used
        {
            login.residue.is_broken = true;
            self.needs_new_connection |= matches!(purpose, Purpose::Restore(_));
            return Ok(());
        }
        match (purpose, error) {
            (Purpose::Reopen(wanted), error) if status != wanted => {
                return Err(error.unwrap_or_else(|| "its transaction did not begin".to_owned()));
            }
            (Purpose::Reopen(_), _) | (Purpose::Reset, None) => {}
            (Purpose::CheckBlock(has_only_read), _) => self.finish_block_check(has_only_read, status, step),
            (Purpose::Census(_), _) if is_outdated => {}
            (Purpose::Census(_), Some(_)) => self.state.finish_census(None),
            (Purpose::Census(reader), None) => {
                let (census, parsed) = reader.finish();
                self.prepared.remove_missing(&parsed);
                if let Some(residue) = self.residue() {
                    residue.remove_missing(&parsed);
                }
                self.state.finish_census(Some(census));
            }
            (Purpose::Scan(_, _, run, _), Some(_)) if run == self.last_run || !self.has_written => {
                if let Link::Restoring(login) = &mut self.link {
                    login.residue.has_failed_scan = true;
                }
                step.database.has_failed_scan = true;
                step.act(Action::Report(Occurrence::ScanFailed));
            }
            (Purpose::Scan(..) | Purpose::Reset | Purpose::Restore(_), Some(error)) => return Err(error),
            (Purpose::Scan(scan, number, run, names), None) => {
                // Pooled sessions keep their connections while the findings are outdated.
                let is_awaited = self.config.is_pooled && !step.database.is_current();
                if step.database.finish_scan(number, run, scan, names) || is_awaited {
                    self.review_findings(step.database);
                    step.act(Action::WakeDatabase);
                }
            }
            (Purpose::Restore(reader), None) => {
                let reader = reader.filter(|_| self.holds(Rule::ReadBack));
                let difference = reader.and_then(|reader| self.state.difference(&reader.finish().0));
                if let Some(difference) = difference {
                    return Err(difference);
                }
                // With an obstacle that has appeared meanwhile, the session ends next.
                if self.obstacle().is_none()
                    && (self.primary.run == self.last_run || self.lost_data().is_none())
                {
                    self.finish_restore(step);
                }
            }
        }
        Ok(())
    }

    pub(super) fn finish_restore(&mut self, step: &mut Step<'_>) {
        let Link::Restoring(mut login) = std::mem::replace(&mut self.link, Link::Detached) else { return };
        (self.link, self.needs_new_connection) = (Link::Attached(login.run), false);
        self.exposure.may_lower_durability |= login.lowers_durability;
        self.ticket_queries = login.residue.ticket_queries;
        let changed = if login.parameters == self.parameters { &[][..] } else { &login.parameters };
        for (name, value) in changed {
            if self.set_parameter(name, value) && self.holds(Rule::ReportParameters) {
                message::parameter_status(&mut step.output.to_client, name, value);
            }
        }
        if std::mem::replace(&mut self.last_run, login.run) != login.run {
            step.act(Action::Report(Occurrence::Carried));
        }
        if self.config.is_pooled {
            login.residue.state.script = self.state.script(self.config.rules);
            self.loan = Some(Loan {
                login,
                was_used: false,
                was_written: false,
                unanswered_reset: 0,
                deadline: None,
                scan_at: None,
                outdated_scan: ScanNumber::default(),
                pin: None,
            });
        }
    }
}
