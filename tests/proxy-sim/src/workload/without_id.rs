//! Generates transactions that may have no id before their commit.

use std::time::Duration;

use super::Writer;
use crate::client::Step;
use crate::sql;

impl Writer {
    /// A switchover may carry the first of them.
    pub(super) fn resting_blocks(&mut self) {
        for text in [sql::COUNT, "SET LOCAL work_mem = '3MB'", sql::WRITING_VIEW] {
            self.control("BEGIN");
            self.statement(text);
            self.step(Step::Pause(Duration::from_millis(800)));
            self.statement(sql::PROBE);
            self.control("COMMIT");
        }
        self.end_batch();
    }

    pub(super) fn read_alone_and_in_block(&mut self, view: &str) {
        self.statement(view);
        self.statement(sql::PROBE);
        self.control("BEGIN");
        self.statement(view);
        self.control("COMMIT");
        self.end_batch();
    }

    /// The setting makes the block more than reads, so its commit waits for a ticket.
    pub(super) fn read_without_guard(&mut self, view: &str) {
        self.control("BEGIN");
        self.control("SET LOCAL work_mem = '3MB'");
        self.statement(view);
        self.control("COMMIT");
        self.end_batch();
    }

    /// The last block only reads, so its commit must not inherit the doubt of those before.
    pub(super) fn notifications(&mut self) {
        self.statement("NOTIFY news");
        let insert = sql::insert(self.next());
        for texts in [["NOTIFY news", &insert], ["NOTIFY news", sql::COUNT], ["SELECT 7", sql::COUNT]] {
            self.control("BEGIN");
            for text in texts {
                self.statement(text);
            }
            self.control("COMMIT");
        }
        self.end_batch();
    }
}
