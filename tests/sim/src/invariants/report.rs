//! Checks that a member reports its seal truthfully to its peers (I2), and that each incarnation belongs to
//! only one volume (I10).

use ha::SealReport;

use crate::world::World;

impl World {
    /// Checks that the reported seal is on disk, that the member no longer streams WAL, and that the reported
    /// position is the end of the member's WAL (I2).
    pub(crate) fn judge_reported(&mut self, m: usize, report: &SealReport) {
        let Some(member) = self.members.get(m) else { return };
        // The directory may have been wiped since the report was made; then there is nothing to compare.
        let Some(data) = &member.data else { return };
        let pg = member.pg_life();
        let streams =
            self.conns.values().any(|conn| conn.standby == m && Some(conn.standby_pg) == pg && pg.is_some());
        let (promised, end) = (member.promise.sealed_below, data.wal.position());
        let wrong = if promised < report.sealed_below {
            format!("which is {promised} on its disk")
        } else if streams {
            "and streams on".to_owned()
        } else if report.position != end {
            format!("and its log ends at {end}")
        } else {
            return;
        };
        self.report_violation(format!(
            "I2: pg-{m} reports its seal {} at {}, {wrong}",
            report.sealed_below, report.position
        ));
    }

    /// Checks that no two volumes share an incarnation. Such volumes would also share their slot name, role
    /// name and `application_name`, which are derived from the incarnation (I10).
    pub(super) fn check_volumes(&mut self) {
        let mut twice = None;
        for member in self.members.iter().filter(|member| !member.zombie) {
            let first = *self.oracle.volumes.entry(member.promise.incarnation).or_insert(member.volume);
            if first != member.volume {
                twice = Some(format!("I10: {} goes by the name of another volume", member.name));
            }
        }
        if let Some(twice) = twice {
            self.report_violation(twice);
        }
    }
}
