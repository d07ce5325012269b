//! Draws one repetition of the failover benchmark (one injected fault) as an SVG. The picture shows the
//! acknowledged writes, the leader and the pods' `role` labels over time.
//!
//! The SVG has no scripts and embeds no fonts. Its colors are readable on light and dark pages.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::line::ResultLine;
use super::table::{self, grouped};
use super::timeline::{FaultTimeline, NOBODY, UNKNOWN};
use crate::faults::FaultSequence;

/// The width of the picture. `LEFT`, `RIGHT` and `TOP` are the edges of the plot area.
const WIDTH: f64 = 960.0;
const LEFT: f64 = 110.0;
const RIGHT: f64 = 940.0;
const TOP: f64 = 62.0;
/// The height of a panel. A panel charts the writes on one kind of client connection: `kept` (one connection
/// for all writes) or `fresh` (a new connection for each write).
const PANEL_HEIGHT: f64 = 110.0;
const PANEL_GAP: f64 = 26.0;
const BAND_HEIGHT: f64 = 22.0;

const TEXT: &str = "#7d8590";
const FAULT: &str = "#d9534f";
const WRITES: &str = "#3b8ed0";
const PRIMARY: &str = "#2e9e5b";
const REPLICA: &str = "#8fa8c9";
const LEADING: &str = "#b58900";

/// Writes one picture for each fault in each series, and returns the file names. A series consists of the
/// repetitions with the same system, settings and options. Repetitions without a `timeline` are skipped.
pub(crate) fn write(lines: &[ResultLine], directory: &Path) -> Result<Vec<String>> {
    fs::create_dir_all(directory).with_context(|| format!("make {}", directory.display()))?;
    let chosen = chosen(lines);
    for (name, line) in &chosen {
        let file = directory.join(name);
        fs::write(&file, svg(line)).with_context(|| format!("write {}", file.display()))?;
    }
    Ok(chosen.into_iter().map(|(name, _)| name).collect())
}

/// For each fault and series, returns a file name and the repetition whose longest gap is the median. Failed
/// repetitions count only if none succeeded.
fn chosen(lines: &[ResultLine]) -> Vec<(String, &ResultLine)> {
    let mut settings: BTreeMap<String, usize> = BTreeMap::new();
    for line in lines {
        let next = settings.len();
        settings.entry(line.settings.to_string()).or_insert(next);
    }
    let mut chosen = Vec::new();
    for ((series, fault), lines) in grouped(lines) {
        let mut good: Vec<&ResultLine> = lines.into_iter().filter(|line| line.timeline.is_some()).collect();
        if good.iter().any(|line| line.failure.is_none()) {
            good.retain(|line| line.failure.is_none());
        }
        good.sort_by_key(|line| line.longest_gap());
        let Some(line) = good.get((good.len().max(1) - 1) / 2) else { continue };
        let setting = match settings.get(&series.settings) {
            _ if series.settings == "{}" => String::new(),
            Some(place) => format!("-settings{place}"),
            None => continue,
        };
        let options: String =
            series.options.iter().flat_map(|option| ["-".to_owned(), option.replace(' ', "-")]).collect();
        chosen.push((format!("{}-{fault}{setting}{options}.svg", series.peer), *line));
    }
    chosen
}

struct Axis {
    start: i64,
    end: i64,
}

impl Axis {
    #[expect(clippy::cast_precision_loss, reason = "milliseconds of a picture")]
    fn at(&self, ms: i64) -> f64 {
        let width = (self.end - self.start).max(1) as f64;
        LEFT + (RIGHT - LEFT) * ((ms.clamp(self.start, self.end) - self.start) as f64) / width
    }

    /// Returns the milliseconds between two ticks, chosen to give about ten ticks.
    fn step(&self) -> i64 {
        let steps = [500, 1000, 2000, 5000, 10_000, 20_000, 30_000, 60_000];
        steps.into_iter().find(|step| (self.end - self.start) / step <= 12).unwrap_or(120_000)
    }
}

/// A repetition without a timeline gets no panels.
pub(crate) fn svg(line: &ResultLine) -> String {
    let timeline = line.timeline.clone().unwrap_or_default();
    let axis = Axis { start: timeline.start_ms, end: timeline.end_ms };
    let mut body = String::new();
    let mut y = TOP;
    for (kind, counts) in &timeline.acks {
        draw_panel(&mut body, &axis, &timeline, (kind, counts, line.gap_ms.get(kind).copied()), y);
        y += PANEL_HEIGHT + PANEL_GAP;
    }
    y += 2.0;
    draw_band(&mut body, &axis, ("record", &timeline.leader), y);
    y += BAND_HEIGHT + 4.0;
    for (name, role) in &timeline.roles {
        draw_band(&mut body, &axis, (name, role), y);
        y += BAND_HEIGHT + 4.0;
    }
    draw_time_axis(&mut body, &axis, y);
    draw_marker(&mut body, axis.at(0), y, FAULT, ("fault", TOP - 5.0));
    if let Some(at) = line.epoch_ms.and_then(|ms| i64::try_from(ms).ok()) {
        draw_marker(&mut body, axis.at(at), y, LEADING, (&format!("next epoch {at} ms"), TOP - 17.0));
    }
    let series = line.series();
    let about = FaultSequence::named(&line.fault).map_or_default(FaultSequence::about);
    let title = escaped(&format!("{}: {} ({})", table::system(&series), about, line.fault).replace('`', ""));
    let height = y + 46.0;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH:.0} {height:.0}\" width=\"{WIDTH:.0}\" height=\"{height:.0}\" \
         font-family=\"system-ui, sans-serif\" font-size=\"12\" role=\"img\">\n<title>{title}</title>\n\
         <text x=\"{LEFT}\" y=\"20\" fill=\"{TEXT}\" font-size=\"14\" font-weight=\"bold\">{title}</text>\n{body}</svg>\n"
    )
}

fn draw_marker(out: &mut String, x: f64, bottom: f64, color: &str, (label, label_y): (&str, f64)) {
    let _ = writeln!(
        out,
        "<line x1=\"{x:.1}\" y1=\"{:.1}\" x2=\"{x:.1}\" y2=\"{bottom:.1}\" stroke=\"{color}\" stroke-width=\"1.5\" stroke-dasharray=\"4 3\"/>\n\
         <text x=\"{:.1}\" y=\"{label_y:.1}\" fill=\"{color}\">{label}</text>",
        TOP - 14.0,
        x + 4.0,
    );
}

fn draw_panel(
    out: &mut String,
    axis: &Axis,
    timeline: &FaultTimeline,
    (kind, counts, gap): (&str, &[u32], Option<u64>),
    top: f64,
) {
    let most = counts.iter().copied().max().unwrap_or(0).max(1);
    let bottom = top + PANEL_HEIGHT;
    let bucket = i64::try_from(timeline.bucket_ms).unwrap_or(1);
    let mut path = String::new();
    for (number, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
        let from = timeline.start_ms + i64::try_from(number).unwrap_or(0) * bucket;
        let (left, right) = (axis.at(from), axis.at(from + bucket));
        let height = PANEL_HEIGHT * f64::from(*count) / f64::from(most);
        let _ = write!(path, "M{left:.1} {bottom:.1}V{:.1}H{right:.1}V{bottom:.1}Z", bottom - height);
    }
    let gap = gap.map_or_default(|ms| format!(", longest gap {ms} ms"));
    let _ = writeln!(
        out,
        "<path d=\"{path}\" fill=\"{WRITES}\"/>\n\
         <path d=\"M{LEFT} {top:.1}V{bottom:.1}H{RIGHT}\" fill=\"none\" stroke=\"{TEXT}\"/>\n\
         <text x=\"{:.1}\" y=\"{:.1}\" fill=\"{TEXT}\" text-anchor=\"end\">{most}</text>\n\
         <text x=\"{:.1}\" y=\"{bottom:.1}\" fill=\"{TEXT}\" text-anchor=\"end\">0</text>\n\
         <text x=\"{:.1}\" y=\"{:.1}\" fill=\"{TEXT}\">acknowledged in {bucket} ms, {} connection{gap}</text>\n\
         <text x=\"{:.1}\" y=\"{:.1}\" fill=\"{TEXT}\" text-anchor=\"end\">{}</text>",
        LEFT - 6.0,
        top + 10.0,
        LEFT - 6.0,
        LEFT,
        bottom + 16.0,
        escaped(kind),
        LEFT - 6.0,
        f64::midpoint(top, bottom),
        escaped(kind),
    );
}

/// Draws one horizontal band that shows either the leader or one member's `role` label over time.
fn draw_band(out: &mut String, axis: &Axis, (name, changes): (&str, &[(i64, String)]), top: f64) {
    let middle = top + BAND_HEIGHT / 2.0 + 4.0;
    let name = escaped(name);
    let _ = writeln!(
        out,
        "<text x=\"{:.1}\" y=\"{middle:.1}\" fill=\"{TEXT}\" text-anchor=\"end\">{name}</text>",
        LEFT - 6.0
    );
    let ends = changes.iter().skip(1).map(|(at, _)| *at).chain([axis.end]);
    for ((at, what), end) in changes.iter().zip(ends) {
        let (left, right) = (axis.at(*at), axis.at(end));
        let color = match what.as_str() {
            _ if what.starts_with(NOBODY) => continue,
            UNKNOWN => continue,
            "master" | "primary" => PRIMARY,
            "replica" => REPLICA,
            _ => LEADING,
        };
        let faint = if what.ends_with('…') { " fill-opacity=\"0.45\"" } else { "" };
        let _ = writeln!(
            out,
            "<rect x=\"{left:.1}\" y=\"{top:.1}\" width=\"{:.1}\" height=\"{BAND_HEIGHT}\" fill=\"{color}\"{faint}/>",
            (right - left).max(0.5)
        );
        if right - left > 60.0 {
            let _ = writeln!(
                out,
                "<text x=\"{:.1}\" y=\"{middle:.1}\" fill=\"#ffffff\">{}</text>",
                left + 6.0,
                escaped(what)
            );
        }
    }
}

fn draw_time_axis(out: &mut String, axis: &Axis, y: f64) {
    let _ = writeln!(out, "<path d=\"M{LEFT} {y:.1}H{RIGHT}\" stroke=\"{TEXT}\"/>");
    let step = axis.step();
    let mut at = axis.start.div_euclid(step) * step;
    while at <= axis.end {
        if at >= axis.start {
            let x = axis.at(at);
            let seconds = if step % 1000 == 0 {
                (at / 1000).to_string()
            } else {
                format!("{}{}.{}", if at < 0 { "-" } else { "" }, at.abs() / 1000, at.abs() % 1000 / 100)
            };
            let _ = writeln!(
                out,
                "<path d=\"M{x:.1} {y:.1}v5\" stroke=\"{TEXT}\"/>\
                 <text x=\"{x:.1}\" y=\"{:.1}\" fill=\"{TEXT}\" text-anchor=\"middle\">{seconds}</text>",
                y + 18.0
            );
        }
        at += step;
    }
    let _ = writeln!(
        out,
        "<text x=\"{:.1}\" y=\"{:.1}\" fill=\"{TEXT}\" text-anchor=\"middle\">seconds after the fault</text>",
        f64::midpoint(LEFT, RIGHT),
        y + 36.0
    );
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(gap: u64) -> ResultLine {
        let changes =
            |changes: &[(i64, &str)]| changes.iter().map(|(at, what)| (*at, (*what).to_owned())).collect();
        ResultLine {
            fault: "delete".to_owned(),
            peer: "matriarch".to_owned(),
            settings: serde_json::json!({"a": "<&>"}),
            epoch_ms: Some(400),
            gap_ms: [("kept".to_owned(), gap)].into(),
            timeline: Some(FaultTimeline {
                start_ms: -1000,
                end_ms: 1000,
                bucket_ms: 50,
                acks: [("kept".to_owned(), [vec![10; 20], vec![0; 10], vec![5; 10]].concat())].into(),
                leader: changes(&[(-1000, "pg-0 1"), (300, "pg-1 2 …"), (400, "pg-1 2")]),
                roles: [("pg-0".to_owned(), changes(&[(-1000, "master"), (100, "-")]))].into(),
            }),
            ..ResultLine::default()
        }
    }

    #[test]
    fn a_picture_has_a_bar_for_each_bucket_with_writes_and_a_band_for_each_change() {
        let svg = svg(&line(500));
        assert_eq!(svg.matches("V172.0Z").count(), 30, "{svg}");
        assert_eq!(svg.matches("<rect ").count(), 4, "{svg}");
        for text in
            ["seconds after the fault", "next epoch 400 ms", "longest gap 500 ms", "&lt;&amp;&gt;", ">-0.5<"]
        {
            assert!(svg.contains(text), "{text} is not in {svg}");
        }
        let opened = svg.matches('<').count() - svg.matches("</").count() - svg.matches("/>").count();
        assert_eq!(opened, svg.matches("</").count(), "{svg}");
    }

    #[test]
    fn the_repetition_in_the_middle_is_shown() {
        let failed = ResultLine { failure: Some("lost".to_owned()), ..line(600) };
        let lines = [line(900), line(100), failed, line(500)];
        let chosen = chosen(&lines);
        let shown: Vec<_> = chosen.iter().map(|(name, line)| (name.as_str(), line.longest_gap())).collect();
        assert_eq!(shown, [("matriarch-delete-settings0.svg", Some(500))]);
        let failed = [ResultLine { failure: Some("lost".to_owned()), ..line(600) }];
        assert_eq!(super::chosen(&failed).len(), 1);
    }

    #[test]
    fn nothing_to_draw_is_no_panic() {
        assert!(svg(&ResultLine::default()).contains("</svg>"));
    }
}
