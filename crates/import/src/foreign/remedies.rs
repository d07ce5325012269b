//! Adds advice to the messages of PostgreSQL's programs.
//!
//! The programs give no code for a refused connection or a failed dump, so the advice is chosen by words. Nothing
//! else depends on them: an unknown or translated message is shown without advice.

/// The first entry that has one of its phrases in the message applies.
const REMEDIES: &[(&[&str], &str)] = &[
    (&["password authentication failed", "no password supplied"], "Check user and passwordSecret"),
    (
        &["server does not support SSL"],
        "Turn on TLS on the source, or set sslMode: disable if you trust the network",
    ),
    (
        &["does not match host name"],
        "Set host to a name in the source's certificate, or set sslMode: verify-ca",
    ),
    (
        &["root certificate file", "certificate verify failed"],
        "Put the certificate of the source's authority into a Secret as ca.crt, and name it in tlsSecret. \
         sslMode: require without ca.crt encrypts too, but does not check who answers",
    ),
    (
        &[
            "valid client certificate",
            "certificate authentication failed",
            "alert unknown ca",
            "private key file",
        ],
        "Put a client certificate that the source accepts for this user into tlsSecret, as tls.crt and tls.key",
    ),
    (
        &["pg_hba.conf"],
        "Let this user in from the members' addresses in the source's pg_hba.conf, and check sslMode",
    ),
    (
        &["could not translate host name"],
        "Check host. A Service in another namespace is called NAME.NAMESPACE",
    ),
    (
        &["Connection refused", "timeout expired", "No route to host", "Network is unreachable"],
        "Check host and port, and that firewalls and NetworkPolicies let the members reach the source",
    ),
    (
        &["unsupported startup parameter"],
        "Set host and port to the server itself, not to a connection pooler",
    ),
    (&["parameter \"tcp_user_timeout\"", "parameter \"jit\""], "The source must run PostgreSQL 12 or later"),
    (&["FATAL:  database"], "Name the source's databases in databases; the default is init.database"),
    (&["permission denied for database"], "GRANT CONNECT on that database to the user"),
    (
        &["too many connections", "too many clients", "connection slots"],
        "The import needs up to jobs + 4 connections: lower jobs, or raise the limit",
    ),
    (&["out of shared memory"], "Raise max_locks_per_transaction on that server"),
    (
        &["could not obtain lock", "due to lock timeout", "due to statement timeout"],
        "Another session keeps a table locked exclusively: find it in the source's pg_locks, and let it end",
    ),
    (&["conflict with recovery"], "Turn on hot_standby_feedback on the source, or import from its primary"),
    (&["(SIGKILL)", "out of memory"], "If the member has run out of memory, lower jobs or raise its limit"),
    (&["No space left on device"], "Raise spec.storage.size"),
    (
        &["parameter \"pg_attver\""],
        "The cluster's PostgreSQL was released before the source's minor version. Use an image with a newer minor \
         release, or create the cluster with the source's major version",
    ),
    (
        &["0 0 ACL "],
        "If this version no longer has that object, REVOKE the rights that were granted on it on the source",
    ),
    (
        &["PQgetCopyData() failed", "COPY data transfer failed"],
        "Look for the reason in the source's log. It also ends a connection that has read nothing for 60 s, as when the \
         member's volume stalls",
    ),
    (
        &["could not create unique index"],
        "The source has duplicates that its index hides, as after a change of the C library. Find them there with \
         enable_indexscan, enable_indexonlyscan and enable_bitmapscan off, remove them, and REINDEX",
    ),
    (
        &["violates check constraint", "violates foreign key constraint"],
        "Correct those rows on the source, or add the constraint anew as NOT VALID",
    ),
];

/// The printable message, followed by what the user can do.
pub(crate) fn with_remedy(message: &str) -> String {
    let found = REMEDIES.iter().find(|(phrases, _)| phrases.iter().any(|phrase| message.contains(phrase)));
    let found = found.map(|(_, remedy)| *remedy).or_else(|| remedy_for_unknown_name(message));
    let message = text::printable(&message.replace('\t', ""));
    match found {
        Some(remedy) if message.ends_with(['.', '?']) => format!("{message} {remedy}"),
        Some(remedy) => format!("{message}. {remedy}"),
        None => message,
    }
}

fn remedy_for_unknown_name(message: &str) -> Option<&'static str> {
    let remedy = if message.contains("SQL function ") {
        "A restore has an empty search_path: on the source, give that function one with ALTER FUNCTION … SET search_path"
    } else {
        "That object needs one which is excluded, or which this version lacks. Correct it on the source, drop it there with its data, or \
         change excludeSchemas or excludeExtensions"
    };
    (message.contains("from TOC entry") && message.contains("does not exist")).then_some(remedy)
}
