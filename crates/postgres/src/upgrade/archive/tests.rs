use std::os::unix::fs::MetadataExt as _;
use std::time::SystemTime;

use ha::{Lsn, Timeline};

use super::*;

fn put(data: &Path, paths: &str, content: &str) {
    for path in paths.split(' ').map(|path| data.join(path)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}

struct Packed {
    _volumes: tempfile::TempDir,
    leader: Layout,
    standby: Layout,
    digest: ArchiveDigest,
}

/// Relation 10 has several segments, 20 is unlogged, 30 is modified after the stop, and 40 gains a fork.
fn packed() -> Packed {
    const LINKED: [&str; 7] = ["10", "10.1", "10_fsm", "20", "30", "30.1", "40"];
    let volumes = tempfile::tempdir().unwrap();
    let [leader, standby] = ["leader", "standby"].map(|name| Layout::new(volumes.path().join(name)));
    let (old, new) = (leader.data().join("base/5"), leader.upgrade_data().join("base/6"));
    put(&standby.data().join("base/5"), "10 10.1 10.2 10_vm 100 20_init 30 30.1 40 1259", "standby");
    put(&old, &LINKED.join(" "), "leader");
    put(&old, "20_init 1259", "leader");
    let at_stop = FileStamps::read(&leader.data()).unwrap();

    put(&new, "20_init 40_vm 1259 PG_VERSION", "new");
    put(&leader.upgrade_data(), "pg_replslot/feed/state", "new");
    put(&leader.upgrade_data(), "pg_wal/segment", &format!("record{}", "\0".repeat(8 * CHUNK)));
    for name in LINKED {
        fs::hard_link(old.join(name), new.join(name)).unwrap();
    }
    File::open(old.join("30.1")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    fs::create_dir(leader.upgrade_work()).unwrap();
    let origin = ArchiveOrigin {
        marker: UpgradeMarker { major: 18, system_identifier: 2, former_identifier: 1 },
        stop: Position { timeline: Timeline(1), lsn: Lsn(40) },
    };
    let digest = pack(&leader, origin, &at_stop).unwrap();
    Packed { _volumes: volumes, leader, standby, digest }
}

impl Packed {
    fn unpack(&self) -> Result<(), UpgradeError> {
        CatalogArchive::open(&self.leader.upgrade_archive(), &self.digest)?.unpack(&self.standby)
    }
}

#[test]
fn a_standby_links_its_own_files_and_gets_the_rest() {
    let packed = packed();
    packed.unpack().unwrap();
    let data = packed.standby.upgrade_data();
    let files = |content: &str, links: u64| {
        let mut names: Vec<String> = fs::read_dir(data.join("base/6"))
            .unwrap()
            .map(Result::unwrap)
            .filter(|file| fs::read_to_string(file.path()).unwrap() == content)
            .inspect(|file| assert_eq!(file.metadata().unwrap().nlink(), links))
            .map(|file| file.file_name().into_string().unwrap())
            .collect();
        names.sort();
        names.join(" ")
    };
    assert_eq!(files("standby", 2), "10 10.1 10.2 10_vm");
    assert_eq!(files("leader", 1), "30 30.1 40");
    assert_eq!(files("new", 1), "1259 20_init 40_vm PG_VERSION");
    assert_eq!(fs::read_dir(data.join("pg_replslot")).unwrap().count(), 0);

    let segment = |layout: &Layout| fs::read(layout.upgrade_data().join("pg_wal/segment")).unwrap();
    assert_eq!(segment(&packed.standby), segment(&packed.leader));
    assert!(packed.digest.bytes < 2 * CHUNK as u64);
}

#[test]
fn a_missing_main_fork_is_an_error() {
    let packed = packed();
    fs::remove_file(packed.standby.data().join("base/5/10")).unwrap();
    assert!(matches!(packed.unpack(), Err(UpgradeError::MissingRelation(_))));
}

#[test]
fn a_changed_archive_and_a_path_outside_are_refused() {
    let mut packed = packed();
    let path = packed.leader.upgrade_archive();
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("base/6/1259", "../escaped1")).unwrap();
    assert!(matches!(packed.unpack(), Err(UpgradeError::Archive(_))));
    assert!(!packed.standby.upgrade_data().exists());

    packed.digest = ArchiveDigest::of(&path).unwrap();
    assert!(matches!(packed.unpack(), Err(UpgradeError::Archive(_))));
    assert!(!packed.standby.volume().join("escaped1").exists());
}
