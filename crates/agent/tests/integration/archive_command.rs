//! Tests that `archive_command` succeeds only when the agent confirms that it has archived the WAL file.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;

use agent::cli::archive_command::{ArchiveCommand, archive};

#[test]
fn the_command_succeeds_only_when_the_agent_confirms() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("agent");
    let listener = UnixListener::bind(&socket).unwrap();
    for (answer, archived) in [("done", true), ("", false)] {
        let (socket, listener) = (socket.clone(), listener.try_clone().unwrap());
        let agent = std::thread::spawn(move || {
            let (stream, _) = listener.accept().unwrap();
            let mut file = String::new();
            BufReader::new(&stream).read_line(&mut file).unwrap();
            (&stream).write_all(answer.as_bytes()).unwrap();
            file
        });
        let command = ArchiveCommand { socket, file: "000000010000000000000003".to_owned() };
        assert_eq!(archive(&command).is_ok(), archived);
        assert_eq!(agent.join().unwrap(), "000000010000000000000003\n");
    }
}
