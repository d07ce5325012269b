//! An API server with the cluster `pg`, which forwards ports to made-up agents.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use api::names::{labels, ports};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use serde_json::{Value, json};

use crate::object_store::ObjectStore;

#[derive(Clone)]
pub(crate) struct Mock {
    pub(crate) cluster: Value,
    pub(crate) other_clusters: Vec<Value>,
    pub(crate) pods: Vec<Value>,
    pub(crate) claims: Vec<Value>,
    /// The pages `/status` of the agents that can be reached, by ordinal.
    pub(crate) agents: BTreeMap<u64, Value>,
    /// Applies to the opening of a forwarded port, and to the answer through it.
    pub(crate) delay: Duration,
    /// When each operator last renewed its Lease; it is 15:30:00. With `None`, the user may not list Leases.
    pub(crate) operator_renewals: Option<&'static [&'static str]>,
    pub(crate) is_unavailable: bool,
    /// A request without these lines is refused.
    pub(crate) required_headers: &'static [&'static str],
    pub(crate) patches: Arc<Mutex<Vec<Value>>>,
    /// What `status.upgrade` is after each patch.
    pub(crate) upgrades: Vec<Value>,
    /// What the reads of the cluster return after a patch, one by one. The last entry stays.
    pub(crate) after_patch: Vec<Value>,
    pub(crate) reads_after_patch: Arc<AtomicUsize>,
    /// Answers every request, if it is set.
    pub(crate) store: Option<Arc<Mutex<ObjectStore>>>,
}

fn id(ordinal: u64) -> ha::MemberId {
    ha::MemberId { name: ha::MemberName(format!("pg-{ordinal}")), incarnation: ha::Incarnation(ordinal) }
}

fn page(ordinal: u64) -> Value {
    let sender = json!({"streaming": true, "flushed": "0/1"});
    let senders = BTreeMap::from([1, 2].map(|it| (ha::Incarnation(it), &sender)));
    let primary = json!({"is": "primary", "timeline": 1, "controlTimeline": 1, "gate": "open",
        "names": {"names": "unknown"}, "flushed": "0/1", "firstRecord": "0/1", "walsenders": senders,
        "prepared": [], "provisioned": true});
    let standby = json!({"is": "standby", "timeline": 1, "streaming": true});
    let (postgres, because) = match ordinal {
        0 => (primary, json!([])),
        _ => (standby, json!([{"reason": "following", "leader": id(0), "epoch": 1}])),
    };
    json!({"ready": true, "decisions": [{"because": because}], "viewAgeMillis": 1,
        "peerSilenceMillis": {"pg-0": 1, "pg-1": 1, "pg-2": 1},
        "view": {"member": id(ordinal), "podUid": "", "boot": "1", "node": "", "holdsVolumeLock": true,
            "terminating": false, "settings": ha::Settings::new((0..3).map(|it| id(it).name)),
            "record": {"state": "missing"}, "promise": ha::Promise::new(ha::Incarnation(ordinal), ""),
            "postgres": postgres, "peers": {}, "route": {"route": "unknown"}, "swapping": false}})
}

pub(crate) fn lease() -> Value {
    let mut record = json!(ha::Record::uninitialised(""));
    record["leader"] = json!({"name": "pg-0", "podUid": "", "boot": "1", "incarnation": "0", "node": ""});
    record["epoch"] = json!(1);
    record["electorates"] = json!([ha::Electorate::new(id(0), [id(1), id(2)].into(), 1)]);
    json!({"metadata": {"annotations": {(labels::RECORD): record.to_string()}},
        "spec": {"holderIdentity": "pg-0", "leaseTransitions": 1}})
}

impl Mock {
    /// `pg-0` leads, and a commit needs `pg-1` or `pg-2`.
    pub(crate) fn healthy() -> Self {
        let pod = |(name, role): (&str, &str)| {
            json!({"metadata": {"name": name, "labels": {"role": role}},
                "status": {"conditions": [{"type": "Ready", "status": "True"}]}})
        };
        let cluster = json!({"metadata": {"name": "pg", "namespace": "default", "generation": 1},
            "spec": {"instances": 3, "storage": {"size": "1Gi"}},
            "status": {"observedGeneration": 1, "phase": "Healthy", "master": "pg-0", "epoch": 1,
                "conditions": [{"type": "Ready", "status": "True", "reason": "Writable", "message": "",
                    "lastTransitionTime": "2026-12-24T15:30:00Z"}]}});
        Self {
            cluster,
            other_clusters: Vec::new(),
            pods: [("pg-0", "master"), ("pg-1", "replica"), ("pg-2", "replica")].map(pod).into(),
            claims: Vec::new(),
            agents: (0..3).map(|it| (it, page(it))).collect(),
            delay: Duration::ZERO,
            operator_renewals: None,
            is_unavailable: false,
            required_headers: &[],
            patches: Arc::default(),
            upgrades: Vec::new(),
            after_patch: Vec::new(),
            reads_after_patch: Arc::default(),
            store: None,
        }
    }

    /// Runs the plugin, asserts its exit code and some of its words, and returns all that it has printed.
    #[track_caller]
    pub(crate) fn expect(&self, code: i32, command: &str, words: &str) -> String {
        let (status, text) = self.run(command);
        assert!(status.code() == Some(code) && text.contains(words), "{status}: {text}");
        text
    }

    /// Runs the plugin, and returns all that it has printed. Its kubectl only prints its arguments.
    pub(crate) fn run(&self, command: &str) -> (ExitStatus, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let config = json!({"current-context": "a", "contexts": [{"name": "a", "context": {"cluster": "a"}}],
            "clusters": [{"name": "a", "cluster": {"server": format!("http://{}", listener.local_addr().unwrap())}}]});
        let mock = self.clone();
        thread::spawn(move || {
            for stream in listener.incoming().map(Result::unwrap) {
                let mock = mock.clone();
                thread::spawn(move || mock.answer(&stream));
            }
        });
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("config"), config.to_string()).unwrap();
        symlink("/bin/echo", directory.path().join("kubectl")).unwrap();
        let mut plugin = Command::new(env!("CARGO_BIN_EXE_kubectl-matriarch"));
        plugin.current_dir(&directory).env_clear().env("PATH", directory.path()).env("KUBECONFIG", "config");
        let output = plugin.args(command.split(' ')).output().unwrap();
        (output.status, String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    fn answer(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|it| !it.is_empty()).collect();
        if head.is_empty() || !self.required_headers.iter().all(|line| head.iter().any(|it| it == line)) {
            return write!(stream, "HTTP/1.0 403 X\r\n\r\n");
        }
        if let Some(store) = &self.store {
            return store.lock().unwrap().answer(&head, reader, stream);
        }
        if head[0].starts_with("PATCH") {
            let patch = serde_json::Deserializer::from_reader(reader).into_iter().next().unwrap()?;
            self.patches.lock().unwrap().push(patch);
        }
        let path: Vec<&str> = head[0].split([' ', '?']).nth(1).unwrap().split('/').collect();
        let body = match path[..] {
            _ if self.is_unavailable => return write!(stream, "HTTP/1.0 503 X\r\n\r\n"),
            [.., "leases"] => {
                let Some(times) = self.operator_renewals else {
                    return write!(stream, "HTTP/1.0 403 X\r\n\r\n");
                };
                let lease =
                    |at| json!({"metadata": {}, "spec": {"renewTime": format!("2026-12-24T{at}.000000Z")}});
                json!({"metadata": {}, "items": times.iter().map(lease).collect::<Vec<_>>()})
            }
            [.., "postgresclusters"] => {
                json!({"metadata": {}, "items": self.other_clusters.iter().chain([&self.cluster]).collect::<Vec<_>>()})
            }
            [.., "postgresclusters", _] if head[0].starts_with("GET") => self.read_cluster(),
            [.., "postgresclusters", _] => self.patched_cluster(),
            [.., "pods"] => json!({"metadata": {}, "items": self.pods}),
            [.., "persistentvolumeclaims"] => json!({"metadata": {}, "items": self.claims}),
            [.., "leases", _] => lease(),
            [.., pod, "log"] => {
                return write!(stream, "HTTP/1.0 200 X\r\n\r\n2026-12-24T15:30:00Z I am {pod}\n");
            }
            [.., pod, "portforward"] => return self.forward(stream, &head, pod),
            _ => return write!(stream, "HTTP/1.0 404 X\r\n\r\n"),
        };
        write!(stream, "HTTP/1.0 200 X\r\ndate: Thu, 24 Dec 2026 15:30:00 GMT\r\n\r\n{body}")
    }

    fn read_cluster(&self) -> Value {
        let is_patched = !self.patches.lock().unwrap().is_empty();
        let Some(last) = self.after_patch.last().filter(|_| is_patched) else {
            return self.patched_cluster();
        };
        self.after_patch.get(self.reads_after_patch.fetch_add(1, Ordering::Relaxed)).unwrap_or(last).clone()
    }

    fn patched_cluster(&self) -> Value {
        let mut cluster = self.cluster.clone();
        for (patch, upgrade) in self.patches.lock().unwrap().iter().zip(&self.upgrades) {
            cluster["spec"].as_object_mut().unwrap().extend(patch["spec"].as_object().unwrap().clone());
            cluster["status"]["upgrade"] = upgrade.clone();
        }
        cluster
    }

    /// Answers only the first request, so the plugin has to do without `/metrics`.
    fn forward(&self, mut stream: &TcpStream, head: &[String], pod: &str) -> io::Result<()> {
        thread::sleep(self.delay);
        let Some((_, page)) = self.agents.iter().find(|(it, _)| id(**it).name.0 == pod) else {
            return write!(stream, "HTTP/1.0 504 X\r\n\r\n");
        };
        let key = head.iter().find_map(|it| it.strip_prefix("sec-websocket-key: ")).unwrap();
        let key = format!("{key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11");
        let accept = BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, key.as_bytes()));
        write!(
            stream,
            "HTTP/1.1 101 X\r\nupgrade: websocket\r\nconnection: Upgrade\r\nsec-websocket-accept: {accept}\r\nsec-websocket-protocol: v4.channel.k8s.io\r\n\r\n"
        )?;
        for channel in [0, 1] {
            send_frames(stream, channel, &ports::HTTP.to_le_bytes())?;
        }
        stream.read_exact(&mut [0])?;
        thread::sleep(self.delay);
        let body = page.to_string();
        let answer = format!("HTTP/1.0 200 X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        send_frames(stream, 0, answer.as_bytes())?;
        io::copy(&mut stream, &mut io::sink()).map(drop)
    }
}

fn send_frames(mut stream: &TcpStream, channel: u8, bytes: &[u8]) -> io::Result<()> {
    const BINARY: u8 = 0x82;
    for chunk in bytes.chunks(120) {
        stream.write_all(&[BINARY, u8::try_from(chunk.len() + 1).unwrap(), channel])?;
        stream.write_all(chunk)?;
    }
    Ok(())
}
