//! Writes the status for people.

use console::style;

use super::site::SiteOverview;
use super::{Member, Overview};
use crate::moment;
use crate::terminal::{bytes, cell, plain, table};

pub(super) fn of_one(overview: &Overview) -> String {
    let mut lines =
        vec![format!("{} in {}: {}", style(&overview.name).bold(), overview.namespace, phase(overview))];
    if !overview.members.is_empty() {
        let header = ["MEMBER", "ROLE", "STATE", "LAG", "NODE", "VERSION", "VOLUME"];
        lines.push(format!("\n{}", table(header, overview.members.iter().map(row))));
    }
    if let Some(slots) = overview.logical_slots.as_ref().filter(|slots| !slots.is_empty()) {
        let header = ["SLOT", "DATABASE", "STATE", "RETAINED", "READY ON"];
        lines.push(format!("\n{}", table(header, slots.iter().map(slot_row))));
    }
    lines.extend(overview.site.iter().flat_map(SiteOverview::lines));
    lines.extend(overview.import.iter().flat_map(super::import::lines));
    for (title, needs_attention) in [(style("Needs attention").red(), true), (style("Notes").yellow(), false)]
    {
        let mut findings =
            overview.findings.iter().filter(|it| it.needs_attention == needs_attention).peekable();
        if findings.peek().is_some() {
            lines.push(format!("\n{title}"));
            lines.extend(findings.map(|it| plain(&format!("  {}: {}", it.subject, it.message))));
        }
    }
    let failover = overview.last_failover.as_ref().map_or("none".to_owned(), |last| {
        let duration = last.duration_ms.map_or_default(|millis| format!(", {millis} ms"));
        let lost = match last.lost_bytes {
            Some(0) => String::new(),
            Some(lost) => format!(", {} of WAL lost", bytes(lost.unsigned_abs())),
            None => ", loss unknown".to_owned(),
        };
        let (at, from) = (moment::write(last.at.0), cell(last.from.as_ref()));
        plain(&format!("{at}, {from} to {}{duration}{lost}: {}", last.to, last.reason))
    });
    lines.push(format!("\nLast failover   {failover}"));
    lines.extend(tuning_lines(&overview.members));
    if overview.site.as_ref().is_some_and(SiteOverview::is_standby) {
        lines.push("Restorable      see the active site, which makes the backups".to_owned());
        return lines.join("\n");
    }
    if overview.repositories.is_empty() {
        let why = if overview.has_backup_spec {
            "not reported yet"
        } else {
            "nothing, because there is no spec.backup"
        };
        lines.push(format!("Restorable      {why}"));
    }
    for repository in &overview.repositories {
        let [from, until, last] =
            [repository.restorable_from, repository.restorable_until, repository.last_backup]
                .map(|time| time.map(moment::write));
        let window = from.map_or("nothing".to_owned(), |from| format!("{from} to {}", cell(until)));
        let last = last.map_or("no backup yet".to_owned(), |time| format!("last backup {time}"));
        lines.push(plain(&format!("Restorable      {window} from {}; {last}", repository.name)));
    }
    lines.join("\n")
}

/// Neighbouring members with the same values share a line.
fn tuning_lines(members: &[Member]) -> impl Iterator<Item = String> {
    let groups = members.chunk_by(|one, next| one.derived_parameters == next.derived_parameters);
    groups.filter_map(|group| {
        let derived = Some(&group.first()?.derived_parameters).filter(|it| !it.is_empty())?;
        let names: Vec<&str> = group.iter().map(|member| member.name.as_str()).collect();
        let values: Vec<String> = derived.iter().map(|(name, value)| format!("{name} {value}")).collect();
        Some(plain(&format!("Tuning          {}: {}", names.join(", "), values.join(", "))))
    })
}

pub(super) fn of_several(all: &[Overview]) -> String {
    let row = |it: &Overview| {
        let ready =
            cell(it.members.iter().map(|member| member.ready.map(usize::from)).sum::<Option<usize>>());
        let urgent = it.findings.iter().filter(|it| it.needs_attention).map(|it| plain(&it.subject));
        [
            it.namespace.clone(),
            it.name.clone(),
            phase(it),
            it.leader.clone().unwrap_or_else(|| "-".to_owned()),
            format!("{ready}/{}", it.members.len()),
            urgent.collect::<Vec<_>>().join(", "),
        ]
    };
    table(["NAMESPACE", "NAME", "PHASE", "LEADER", "READY", "ATTENTION"], all.iter().map(row))
}

fn phase(overview: &Overview) -> String {
    let word = cell(overview.phase.map(|phase| format!("{phase:?}")));
    match (
        matches!(overview.phase, Some(api::Phase::Healthy | api::Phase::Standby)),
        overview.needs_attention(),
    ) {
        _ if overview.stale => style("Stale".to_owned()).red(),
        (true, false) => style(word).green(),
        (true, true) => style("Needs attention".to_owned()).red(),
        (false, true) => style(word).red(),
        (false, false) => style(word).yellow(),
    }
    .to_string()
}

fn row(member: &Member) -> [String; 7] {
    let state = style(plain(&member.state));
    let volume = member.volume_used_bytes.zip(member.volume_size_bytes);
    [
        plain(&member.name),
        member.role.to_owned(),
        match member.ready {
            Some(true) if !member.has_stream_fault => state.green(),
            Some(false) => state.red(),
            _ => state.yellow(),
        }
        .to_string(),
        if member.role == "leader" { "-".to_owned() } else { cell(member.lag_bytes.map(bytes)) },
        cell(member.node.as_ref()),
        cell(member.version.as_ref()),
        cell(volume.map(|(used, size)| format!("{}% of {}", used.saturating_mul(100) / size, bytes(size)))),
    ]
}

fn slot_row(slot: &api::LogicalSlotStatus) -> [String; 5] {
    let retained = cell(slot.retained_bytes.map(|count| bytes(count.unsigned_abs())));
    let (state, retained) = match slot.lost {
        Some(_) => (style("lost").red(), "-".to_owned()),
        None if slot.active => (style("active").green(), retained),
        None => (style("inactive").yellow(), retained),
    };
    let ready =
        if slot.ready_members.is_empty() { "-".to_owned() } else { plain(&slot.ready_members.join(", ")) };
    [plain(&slot.name), cell(slot.database.as_ref()), state.to_string(), retained, ready]
}
