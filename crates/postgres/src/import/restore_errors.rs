//! Picks from the output of `pg_restore` what explains an error. It also quotes the statement or the row, and with
//! them users' data or the password of a user mapping.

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
    if context.starts_with("COPY ") {
        return line.split(": \"").next().map(str::to_owned);
    }
    let is_plain_detail = line.starts_with("DETAIL:  ") && !line.contains(['"', '(']);
    (is_plain_detail || WHOLE.iter().any(|start| context.starts_with(start))).then(|| line.to_owned())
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
        }
    }
}
