//! Picks from the output of `pg_restore` and `psql` what explains an error. They also quote the statement or the row,
//! and with them users' data or the password of a user mapping.

pub(super) fn without_values(line: &str) -> Option<String> {
    const WHOLE: [&str; 5] = [
        "pg_restore: error: ",
        "pg_restore: from TOC entry ",
        "HINT:  ",
        "PL/pgSQL function ",
        "SQL function ",
    ];
    if let Some(key) = line.strip_prefix("DETAIL:  Key (") {
        let (columns, rest) = key.split_once(")=(")?;
        let verdict = if rest.ends_with(") is duplicated.") { " is duplicated" } else { "" };
        return Some(format!("DETAIL:  Key ({columns}){verdict}"));
    }
    let context = line.strip_prefix("CONTEXT:  ").unwrap_or(line);
    if context.starts_with("COPY ") || (line.starts_with("pg_restore: error: ") && line.contains("ERROR:  "))
    {
        return before_value(line);
    }
    let is_plain_detail = line.starts_with("DETAIL:  ") && !line.contains(['"', '(']);
    (is_plain_detail || WHOLE.iter().any(|start| context.starts_with(start))).then(|| line.to_owned())
}

/// `psql` prints the server's error without a prefix of its own.
pub(super) fn of_psql_without_values(line: &str) -> Option<String> {
    const STARTS: [&str; 5] =
        ["ERROR:  ", "FATAL:  ", "PANIC:  ", "psql: error: ", "connection to server was lost"];
    if STARTS.iter().any(|start| line.starts_with(start)) { before_value(line) } else { without_values(line) }
}

fn before_value(line: &str) -> Option<String> {
    line.split(": \"").next().map(str::to_owned)
}

/// Users' functions put values into the message, detail and hint of their errors. Only the context, which comes
/// last, shows that a function has raised the error.
pub(super) fn hide_raised_text(output: &mut String) {
    const ERROR: &str = "ERROR:  ";
    let context = output.rfind(" at RAISE").and_then(|end| output[..end].rfind("; CONTEXT:  "));
    if let Some((start, end)) = context.and_then(|end| Some((output[..end].find(ERROR)?, end))) {
        output.replace_range(start + ERROR.len()..end, "a function raised an error, which may quote a row");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_and_statements_are_left_out() {
        for (line, shown) in [
            ("CONTEXT:  COPY t, line 2, column a: \"hush\"", Some("CONTEXT:  COPY t, line 2, column a")),
            ("DETAIL:  Key (a)=(hush) is not present in table \"t\".", Some("DETAIL:  Key (a)")),
            ("DETAIL:  Failing row contains (hush).", None),
            ("Command was: CREATE USER MAPPING", None),
        ] {
            assert_eq!(without_values(line).as_deref(), shown);
            assert_eq!(of_psql_without_values(line).as_deref(), shown);
        }
        let refusal = of_psql_without_values("ERROR:  invalid input syntax for type integer: \"hush\"");
        assert_eq!(refusal.as_deref(), Some("ERROR:  invalid input syntax for type integer"));
    }
}
