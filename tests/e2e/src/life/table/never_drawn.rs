//! The pairs of entries that no round draws, because the manual warns of them.

use crate::life::entry::{Excuse, NeverDrawn};

const RECREATIONS: &[&str] = &["delete-and-apply", "go-back", "disaster", "site-disaster"];
const TAKEOVERS: &[&str] = &["site-switchover", "site-disaster"];

pub(crate) const NEVER_DRAWN: &[NeverDrawn] = &[
    NeverDrawn {
        these: RECREATIONS,
        those: RECREATIONS,
        excuse: Excuse::Manual {
            page: "go-back-in-time.md",
            sentence: "Suspend Argo CD or Flux first, so that they do not create it again in between.",
        },
    },
    NeverDrawn {
        these: &["major-upgrade"],
        those: &["go-back", "disaster"],
        excuse: Excuse::Manual {
            page: "restore.md",
            sentence: "The major version of PostgreSQL must be that of the original",
        },
    },
    NeverDrawn {
        these: &["stop-and-start"],
        those: &["volume-lost"],
        excuse: Excuse::Manual {
            page: "operations.md",
            sentence: "that may have the last writes, with their volumes.",
        },
    },
    NeverDrawn {
        these: TAKEOVERS,
        those: &["major-upgrade"],
        excuse: Excuse::Manual {
            page: "standby-sites.md",
            sentence: "The standby site cannot follow a major upgrade.",
        },
    },
    NeverDrawn {
        these: TAKEOVERS,
        those: &["backup"],
        excuse: Excuse::Manual {
            page: "reference/standby-sites.md",
            sentence: "Backups, restore drills, delayed standbys, PostgresRoles and PostgresDatabases wait.",
        },
    },
    NeverDrawn {
        these: &["site-switchover"],
        those: &["go-back"],
        excuse: Excuse::Manual {
            page: "standby-sites.md",
            sentence: "Create the standby site again too, because it cannot change its group.",
        },
    },
];
