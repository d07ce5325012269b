//! Generates blocks whose ticket is read before their `COMMIT`, and outlives a part of their work.

use super::Writer;
use crate::sql;

impl Writer {
    /// The chain gives the block another id, and `ROLLBACK TO` leaves it one without a row.
    pub(super) fn early_tickets(&mut self) {
        for end_of_first_write in ["COMMIT AND CHAIN", "ROLLBACK TO s"] {
            let (first, second) = (sql::insert(self.next()), sql::insert(self.next()));
            self.control("BEGIN");
            self.control("SAVEPOINT s");
            self.statement(&first);
            self.statement("SELECT 7");
            self.control(end_of_first_write);
            if end_of_first_write != "ROLLBACK TO s" || self.dice.one_in(2) {
                self.statement(&second);
            }
            self.control("COMMIT");
        }
        self.end_batch();
    }
}
