//! Draws the samples of `top`.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Stylize as _;
use ratatui::widgets::{Block, Paragraph, RenderDirection, Sparkline};

use super::History;
use super::sample::{Sample, Transaction};
use crate::terminal::{bytes, cell, plain, table};

/// The title of each chart, with the present figure, and the height of its bar.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the rate is rounded and not negative"
)]
fn figures(sample: &Sample) -> [(String, Option<u64>); 4] {
    let Sample { connections, max_connections, active, waiting_for_locks, .. } = sample;
    [
        (
            format!("commits/s {}", cell(sample.commits_per_second)),
            sample.commits_per_second.map(|rate| rate as u64),
        ),
        (format!("connections {connections} of {max_connections}, {active} active"), Some(*connections)),
        (format!("lag {}", cell(sample.lag_bytes.map(bytes))), sample.lag_bytes),
        (format!("waiting for locks {waiting_for_locks}"), Some(*waiting_for_locks)),
    ]
}

fn transactions(sample: &Sample) -> String {
    let row = |it: &Transaction| {
        let blockers: Vec<String> = it.blocked_by.iter().map(ToString::to_string).collect();
        [
            it.pid.to_string(),
            cell(it.role.as_ref()),
            cell(it.database.as_ref()),
            format!("{}s", it.seconds.max(0)),
            cell(it.state.as_ref()),
            blockers.join(","),
            cell(it.query.as_ref().map(|query| query.split_whitespace().collect::<Vec<_>>().join(" "))),
        ]
    };
    table(
        ["PID", "ROLE", "DATABASE", "OPEN", "STATE", "BLOCKED BY", "QUERY"],
        sample.transactions.iter().map(row),
    )
}

pub(super) fn text(sample: &Sample) -> String {
    format!(
        "{}: {}\n\n{}",
        sample.leader,
        figures(sample).map(|(title, _)| title).join("; "),
        transactions(sample)
    )
}

pub(super) fn draw(frame: &mut Frame<'_>, cluster: &str, history: &History) {
    let heights = [Constraint::Length(1), Constraint::Length(5), Constraint::Length(5), Constraint::Fill(1)];
    let [head, upper, lower, list] = Layout::vertical(heights).areas(frame.area());
    let Some(newest) = history.samples.iter().flatten().next() else {
        return frame.render_widget(plain(history.error.as_deref().unwrap_or_default()).red(), head);
    };
    frame.render_widget(
        match &history.error {
            Some(error) => format!("Out of date: {}", plain(error)).red(),
            None => format!("{cluster}, leader {}; q quits", newest.leader).bold(),
        },
        head,
    );
    let areas = [upper, lower].map(|row| Layout::horizontal([Constraint::Fill(1); 2]).areas::<2>(row));
    for (index, ((title, _), area)) in figures(newest).into_iter().zip(areas.concat()).enumerate() {
        let shown = history.samples.iter().take(area.width.saturating_sub(2).into());
        let bars: Vec<Option<u64>> = shown.map(|sample| figures(sample.as_ref()?)[index].1).collect();
        let chart = Sparkline::default().data(bars).direction(RenderDirection::RightToLeft);
        frame.render_widget(chart.block(Block::bordered().title(title)), area);
    }
    frame.render_widget(
        Paragraph::new(transactions(newest)).block(Block::bordered().title("oldest transactions")),
        list,
    );
}
