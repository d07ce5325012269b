//! Checks that this version can read the messages of released versions. During an upgrade, the operator and
//! the agents that it queries run different versions.

#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;

use samples::{assert_kept, samples, text};
use wire::proxy::{FromAgent, FromProxy};
use wire::{Question, RecordReply, frame};

fn framed(message: &str) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("a short message");
    [&length.to_be_bytes(), message.as_bytes()].concat()
}

#[tokio::test]
async fn released_frames_are_read() {
    assert_eq!(frame::encode(&"x").unwrap(), framed("\"x\""));
    for folder in ["questions", "answers", "announcements", "from-proxy", "to-proxy"] {
        for sample in samples(folder) {
            let (message, mut buffer) = (text(&sample), Vec::new());
            let sent = framed(&message);
            assert_eq!(frame::read(&mut sent.as_slice(), &mut buffer).await.unwrap(), message.as_bytes());
        }
    }
}

#[test]
fn released_questions_are_understood() {
    for sample in samples("questions") {
        assert_kept::<Question>(&sample, &text(&sample));
        assert!(Question::from_frame(text(&sample).as_bytes()).is_some());
    }
}

#[test]
fn released_answers_are_understood() {
    for sample in samples("answers") {
        assert_kept::<RecordReply>(&sample, &text(&sample));
    }
}

#[test]
fn released_messages_between_proxies_and_agents_are_understood() {
    for sample in samples("from-proxy") {
        assert_kept::<FromProxy>(&sample, &text(&sample));
    }
    for sample in samples("to-proxy") {
        assert_kept::<FromAgent>(&sample, &text(&sample));
    }
}
