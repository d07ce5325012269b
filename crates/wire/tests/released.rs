//! Checks that this version can read the messages of released versions. During an upgrade, the operator and
//! the agents that it queries run different versions.

#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;

use samples::{assert_kept, samples, text};
use wire::{LostRecordReply, Question, frame};

fn framed(message: &str) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("a short message");
    [&length.to_be_bytes(), message.as_bytes()].concat()
}

#[tokio::test]
async fn released_frames_are_read() {
    assert_eq!(frame::encode(&"x").unwrap(), framed("\"x\""));
    for folder in ["questions", "answers", "announcements"] {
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
        assert_kept::<LostRecordReply>(&sample, &text(&sample));
    }
}
