//! SCRAM with a client. The leader's agent chooses the nonce and checks the proof. The proxy checks the
//! channel binding, which only it can know.

use std::rc::Rc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use listener::ConnectionSlot;
use session::scram::{Binding, ClientFinal, ClientFirst, InitialResponse, MECHANISM, MECHANISM_PLUS};
use session::startup::Startup;
use session::tags::backend;
use session::{RunId, message};
use tokio::time::{timeout, timeout_at};
use wire::proxy::{LoginFacts, Reply, Request};

use super::{Connection, Hold, Refusal};
use crate::access::{ClientAccess, ClientIdentity};
use crate::agents::{Link, Route};
use crate::pools::PasswordCheck;
use crate::process::Proxy;
use crate::server::scram::{END_POINT, Keys, OK, SASL, SASL_CONTINUE, SASL_FINAL};

const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Authenticated {
    pub(super) keys: Keys,
    pub(super) access: Rc<ClientAccess>,
    pub(super) facts: LoginFacts,
    /// The primary that `facts` describe.
    pub(super) checked_on: RunId,
    pub(super) password: PasswordCheck,
    /// The messages that tell the client of its success.
    pub(super) accepted: Vec<u8>,
}

pub(super) async fn authenticate(
    hold: &mut Hold<'_>,
    connection: &mut Connection,
    startup: &Startup,
    slot: &ConnectionSlot,
) -> Result<Authenticated, Refusal> {
    // `pg_isready` takes a request for a password as a sign of a running server.
    hold.open_target(Route::Write).await?;
    let mut offer = Vec::new();
    if let Some(negotiation) = startup.negotiation() {
        message::write(&mut offer, backend::NEGOTIATE_PROTOCOL, |out| out.extend(negotiation));
    }
    let plus = if connection.end_point.is_some() { format!("{MECHANISM_PLUS}\0") } else { String::new() };
    offer.extend(authentication(SASL, &format!("{plus}{MECHANISM}\0\0")));
    connection.send(&offer).await?;

    let response = connection.read_sasl_response().await?;
    let InitialResponse { mechanism, data } = InitialResponse::parse(&response)?;
    let first = if let Some(data) = data {
        data.to_vec()
    } else {
        connection.send(&authentication(SASL_CONTINUE, "")).await?;
        connection.read_sasl_response().await?
    };
    let first = ClientFirst::parse(&first)?;
    let binding = expected_binding(mechanism, &first, connection.end_point.as_ref().map(AsRef::as_ref))?;

    let access = hold.proxy.access.register(ClientIdentity {
        user: startup.user.clone(),
        database: startup.database.clone(),
        address: connection.address,
        tls: connection.has_tls(),
    });
    let (checked_on, link, login, server_first) = ask_for_challenge(hold, slot, &access, first.bare).await?;
    connection.send(&authentication(SASL_CONTINUE, &server_first)).await?;

    let last = connection.read_sasl_response().await?;
    if ClientFinal::parse(&last)?.channel_binding != binding {
        return Err(Refusal::Invalid("28000", "SCRAM channel binding check failed".to_owned()));
    }
    // A former leader can still check the proof, and its keys are good for the next one.
    let finish = Request::FinishLogin { login, client_final: String::from_utf8_lossy(&last).into_owned() };
    match timeout(FINISH_TIMEOUT, link.ask(finish)).await.map_err(|_| hold.unchecked())? {
        Some((_, Reply::Admitted { server_final, mut client_key, mut server_key, facts })) => {
            let accepted = [authentication(SASL_FINAL, &server_final), authentication(OK, "")].concat();
            let keys = Keys::take(&mut client_key, &mut server_key);
            let password = PasswordCheck::new(startup, &server_first);
            Ok(Authenticated { keys, access, facts, checked_on, password, accepted })
        }
        Some((_, Reply::Refused { sqlstate, message, hint })) => {
            Err(Refusal::ByAgent { sqlstate, message, hint })
        }
        _ => Err(Refusal::LeaderLost),
    }
}

/// Returns the primary, the connection to its agent, the login's id there, and the `server-first-message`. A login
/// keeps its turn while it asks again, so that later ones do not pass it.
async fn ask_for_challenge(
    hold: &mut Hold<'_>,
    slot: &ConnectionSlot,
    access: &ClientAccess,
    client_first_bare: &str,
) -> Result<(RunId, Rc<Link>, u64, String), Refusal> {
    let Proxy { agents, limits, .. } = hold.proxy;
    let queued = limits.queue.join(slot).ok_or_else(|| {
        let waiting = limits.queue.length();
        Refusal::AgentBusy(format!(
            "too many logins at once: {waiting} wait for the primary's agent in this proxy"
        ))
    })?;
    let _turn = timeout_at(hold.attempt_deadline(), queued.turn()).await.map_err(|_| hold.unchecked())?;
    loop {
        let target = hold.open_target(Route::Write).await?;
        if let Some(link) = agents.link_to(&target) {
            let answer = hold.attempt(&target, access.begin_login(agents, &link, client_first_bare)).await;
            match answer.flatten() {
                Some((login, Reply::Challenge { server_first })) => {
                    return Ok((target.id, link, login, server_first));
                }
                Some((_, Reply::Refused { sqlstate, message, hint })) => {
                    return Err(Refusal::ByAgent { sqlstate, message, hint });
                }
                _ => {}
            }
        }
        hold.pause(Route::Write).await.map_err(|_| hold.unchecked())?;
    }
}

fn authentication(code: u32, data: &str) -> Vec<u8> {
    let mut out = Vec::new();
    message::write(&mut out, backend::AUTHENTICATION, |out| {
        out.extend(code.to_be_bytes().iter().chain(data.as_bytes()));
    });
    out
}

/// The attribute `c` that the client's final message must have.
fn expected_binding(
    mechanism: &str,
    first: &ClientFirst<'_>,
    end_point: Option<&[u8]>,
) -> Result<String, Refusal> {
    let data = match (mechanism, first.binding, end_point) {
        (MECHANISM_PLUS, Binding::Used(END_POINT), Some(end_point)) => end_point,
        (MECHANISM, Binding::Unused, _) | (MECHANISM, Binding::NotOffered, None) => &[],
        // Somebody between the client and the proxy has removed the offer.
        (MECHANISM, Binding::NotOffered, Some(_)) => {
            let text =
                "SCRAM channel binding negotiation error: the client saw no offer, but the proxy made one";
            return Err(Refusal::Invalid("28000", text.to_owned()));
        }
        (MECHANISM, Binding::Used(_), _) | (MECHANISM_PLUS, _, Some(_)) => {
            return Err(Refusal::protocol("the SCRAM channel binding does not fit the selected mechanism"));
        }
        _ => return Err(Refusal::protocol("client selected an invalid SASL authentication mechanism")),
    };
    Ok(BASE64_STANDARD.encode([first.gs2_header.as_bytes(), data].concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_binding_that_fits_the_offer_is_accepted() {
        let (bound, offer) = ("p=tls-server-end-point", Some(&b"abc"[..]));
        for (mechanism, flag, end_point, expected) in [
            (MECHANISM, "n", None, Ok("biws")),
            (MECHANISM, "n", offer, Ok("biws")),
            (MECHANISM, "y", None, Ok("eSws")),
            (MECHANISM, "y", offer, Err("28000")),
            (MECHANISM, bound, offer, Err("08P01")),
            (MECHANISM_PLUS, bound, offer, Ok("cD10bHMtc2VydmVyLWVuZC1wb2ludCwsYWJj")),
            (MECHANISM_PLUS, bound, None, Err("08P01")),
            (MECHANISM_PLUS, "p=tls-unique", offer, Err("08P01")),
            (MECHANISM_PLUS, "n", offer, Err("08P01")),
            ("PLAIN", "n", None, Err("08P01")),
        ] {
            let first = format!("{flag},,n=,r=a");
            let found =
                expected_binding(mechanism, &ClientFirst::parse(first.as_bytes()).unwrap(), end_point);
            let found = found.as_deref().map_err(|refusal| match refusal {
                Refusal::Invalid(sqlstate, _) => *sqlstate,
                other => panic!("{other:?}"),
            });
            assert_eq!(found, expected, "{mechanism} {flag} {end_point:?}");
        }
    }
}
