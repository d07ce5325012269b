//! Lets pgBackRest list a mock of Azure's Blob Storage, with and without a hierarchical namespace.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use backup::{Azure, AzureLogin, Error, Installation, PgBackRest, RepositoryConfig, Secret, Server, Store};

/// Every directory has the directory `first` and the file `notes`.
fn answer(mut client: &TcpStream, is_hierarchical: bool) -> std::io::Result<()> {
    const MODIFIED: &str = "Thu, 24 Dec 2026 15:00:00 GMT";
    let mut lines = BufReader::new(client).lines();
    let request = lines.next().transpose()?.unwrap_or_default();
    while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
    let prefix = request.split(['?', '&', ' ']).find_map(|part| part.strip_prefix("prefix="));
    let (status, body) = match prefix.map(|prefix| prefix.replace("%2F", "/")) {
        Some(prefix) if prefix.contains("first") => ("200 OK", "<Blobs/>".to_owned()),
        Some(prefix) => (
            "200 OK",
            format!(
                "<Blobs><BlobPrefix><Name>{prefix}first/</Name></BlobPrefix><Blob><Name>{prefix}notes</Name>\
                 <Properties><Last-Modified>{MODIFIED}</Last-Modified><Content-Length>5</Content-Length>\
                 </Properties></Blob></Blobs>"
            ),
        ),
        None => (if is_hierarchical { "200 OK" } else { "404 Not Found" }, String::new()),
    };
    let body = if body.is_empty() {
        body
    } else {
        format!("<EnumerationResults>{body}<NextMarker/></EnumerationResults>")
    };
    let length = body.len();
    write!(
        client,
        "HTTP/1.1 {status}\r\nconnection: close\r\nlast-modified: {MODIFIED}\r\ncontent-length: {length}\r\n\r\n{body}"
    )
}

fn start_mock(directory: &Path, is_hierarchical: bool) -> PgBackRest {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let store = Store::Azure(Azure {
        account: "shop".to_owned(),
        container: "backups".to_owned(),
        endpoint: listener.local_addr().unwrap().to_string(),
        path_style: true,
        login: AzureLogin::Shared(Secret::new("a2V5")),
    });
    std::thread::spawn(move || {
        for client in listener.incoming().take(100) {
            answer(&client.unwrap(), is_hierarchical).unwrap();
        }
    });
    let (path, passphrase) = ("/clusters".to_owned(), Secret::new("key"));
    let repository = RepositoryConfig { store, path, passphrase, authority: None, plain_http: true };
    let server = Server {
        standby: None,
        data: directory.join("data"),
        socket: directory.to_owned(),
        port: 5432,
        processes: 1,
    };
    let program = std::env::var_os("MATRIARCH_PGBACKREST").expect("run by `cargo xtask test postgres`");
    PgBackRest::configure(&Installation::at(Path::new(&program)).unwrap(), directory, &repository, &server)
        .unwrap()
}

#[tokio::test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
async fn a_directory_that_answers_like_a_file_is_not_empty() {
    let directory = tempfile::tempdir().unwrap();
    let flat = start_mock(&directory.path().join("flat"), false);
    let hierarchical = start_mock(&directory.path().join("hierarchical"), true);
    let listings = async |repository: &PgBackRest| -> [Result<(), Error>; 8] {
        [
            repository.list().await.map(drop),
            repository.read_name().await.map(drop),
            repository.used_bytes().await.map(drop),
            repository.last_backup_label().await.map(drop),
            repository.last_listed_segment().await.map(drop),
            repository.backup_traces().await.map(drop),
            repository.list_groups().await.map(drop),
            repository.list_site_files("shop", "uid-17").await.map(drop),
        ]
    };
    for (number, listed) in listings(&hierarchical).await.into_iter().enumerate() {
        let is_named = listed.as_ref().is_err_and(|it| it.to_string().contains("hierarchical namespace"));
        assert!(is_named, "listing {number}: {listed:?}");
    }
    listings(&flat).await.into_iter().for_each(Result::unwrap);
    assert_eq!(
        flat.list().await.unwrap(),
        ["first"],
        "a file beside the clusters' directories is none of them"
    );
}
