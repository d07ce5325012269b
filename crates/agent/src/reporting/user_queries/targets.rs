//! The field `target_databases` of a query: names, and patterns with `*`, `?` and `[…]`.

use anyhow::{Context as _, ensure};
use postgres::server::statistics::user_query::Target;

/// Each costs a connection in every round.
const MAX_TARGETS: usize = 128;
const MAX_PATTERN_BYTES: usize = 128;

/// `existing` are the databases that a pattern can match.
pub(super) fn select(written: &[String], existing: &[String]) -> anyhow::Result<Vec<Target>> {
    let (patterns, names): (Vec<_>, Vec<_>) =
        written.iter().partition(|it| it.contains(['*', '?', '[']) && !existing.contains(it));
    let mut targets: Vec<_> =
        names.into_iter().map(|it| Target { database: it.clone(), is_optional: false }).collect();
    for pattern in patterns {
        ensure!(
            pattern.len() <= MAX_PATTERN_BYTES,
            "write patterns of at most {MAX_PATTERN_BYTES} bytes in target_databases"
        );
        for database in existing {
            let is_match = matches(pattern, database)
                .with_context(|| format!("the pattern {pattern} in target_databases lacks a ]; add it"))?;
            if is_match && targets.iter().all(|it| it.database != *database) {
                targets.push(Target { database: database.clone(), is_optional: true });
            }
            ensure!(
                targets.len() <= MAX_TARGETS,
                "target_databases matches over {MAX_TARGETS} databases; write a narrower pattern"
            );
        }
    }
    Ok(targets)
}

/// `None` if a bracket is not closed.
fn matches(pattern: &str, name: &str) -> Option<bool> {
    // What the pattern so far may leave of the name, the longest first.
    let mut rests = vec![name];
    let mut signs = pattern.chars();
    while let Some(sign) = signs.next() {
        let consume = |accepts: &dyn Fn(char) -> bool| {
            rests.iter().copied().filter_map(|it| it.strip_prefix(accepts)).collect()
        };
        rests = match sign {
            '*' => {
                std::iter::successors(rests.first().copied(), |it| it.strip_prefix(|_: char| true)).collect()
            }
            '?' => consume(&|_| true),
            '[' => {
                let (class, after) = signs.as_str().split_once(']')?;
                signs = after.chars();
                let negated = class.strip_prefix('^');
                let class: Vec<char> = negated.unwrap_or(class).chars().collect();
                consume(&|it| is_in_class(&class, it) != negated.is_some())
            }
            _ => consume(&|it| it == sign),
        };
    }
    Some(rests.contains(&""))
}

fn is_in_class(class: &[char], letter: char) -> bool {
    match class {
        [from, '-', to, rest @ ..] => (*from..=*to).contains(&letter) || is_in_class(rest, letter),
        [one, rest @ ..] => *one == letter || is_in_class(rest, letter),
        [] => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_add_each_database_once() {
        let list = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let existing = list("app shop1 shopé a[");
        for (written, expected) in [
            ("* template1 app", "template1 app (shop1) (shopé) (a[)"),
            ("shop? *p1", "(shop1) (shopé)"),
            ("*p", "(app)"),
            ("s*[x0-9]", "(shop1)"),
            ("shop[^0-9]", "(shopé)"),
            ("a[", "a["),
            ("x*", ""),
        ] {
            let show = |it: Target| if it.is_optional { format!("({})", it.database) } else { it.database };
            let targets = select(&list(written), &existing).unwrap();
            assert_eq!(targets.into_iter().map(show).collect::<Vec<_>>().join(" "), expected);
        }
        assert!(select(&list("b["), &existing).is_err());
        let many: Vec<_> = (0..=MAX_TARGETS).map(|it| it.to_string()).collect();
        assert!(select(&list("*"), &many).is_err());
    }
}
