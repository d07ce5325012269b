//! The logins of one proxy that wait for their client's proof. A proxy does not report a client that has left,
//! so their number and age are limited.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use ha::Instant;
use postgres::catalog::roles::proxied_login::PendingLogin;
use session::scram::ClientFinal;
use wire::proxy::{Key, LoginFacts, Reply};

use super::refusals::{RefusalLog, malformed};

const MAX_LOGINS: usize = 1024;
/// The default of PostgreSQL's `authentication_timeout`.
const MAX_AGE: Duration = Duration::from_secs(60);
/// A client computes its proof in milliseconds. After this time it has probably left.
const TIME_FOR_PROOF: Duration = Duration::from_secs(2);

pub(super) struct BegunLogin {
    pub(super) login: PendingLogin,
    pub(super) client: IpAddr,
}

/// Each login with the id of its first request and the time of its challenge. The oldest comes first.
#[derive(Default)]
pub(super) struct PendingLogins(VecDeque<(u64, Instant, BegunLogin)>);

impl PendingLogins {
    pub(super) fn expects_proof(&self, now: Instant) -> bool {
        self.0.back().is_some_and(|(_, at, _)| now.since(*at) < TIME_FOR_PROOF)
    }

    pub(super) fn challenge(&mut self, id: u64, begun: BegunLogin, now: Instant) -> Reply {
        self.0.retain(|(known, at, _)| *known != id && now.since(*at) < MAX_AGE);
        if self.0.len() >= MAX_LOGINS {
            self.0.pop_front();
        }
        let server_first = begun.login.server_first().to_owned();
        self.0.push_back((id, now, begun));
        Reply::Challenge { server_first }
    }

    pub(super) fn finish(&mut self, id: u64, client_final: &str, log: &RefusalLog, now: Instant) -> Reply {
        let found = self.0.iter().rposition(|(known, at, _)| *known == id && now.since(*at) < MAX_AGE);
        let Some((_, _, BegunLogin { login, client })) = found.and_then(|index| self.0.remove(index)) else {
            let message = format!(
                "the login took more than {} seconds, or {MAX_LOGINS} later ones are under way",
                MAX_AGE.as_secs()
            );
            return Reply::Refused {
                sqlstate: "53300".to_owned(),
                message,
                hint: Some("Connect again.".to_owned()),
            };
        };
        let facts = LoginFacts {
            rights: login.rights_digest,
            has_login_trigger: login.has_login_trigger,
            is_privileged: login.is_privileged,
            free_places: login.free_places,
        };
        let admitted = ClientFinal::parse(client_final.as_bytes())
            .map_err(malformed)
            .and_then(|message| login.finish(message.without_proof, message.nonce, message.proof));
        match admitted {
            Ok(admission) => Reply::Admitted {
                server_final: admission.server_final,
                client_key: Key(admission.client_key),
                server_key: Key(admission.server_key),
                facts,
            },
            Err(refusal) => log.refuse(client, refusal, None),
        }
    }
}
