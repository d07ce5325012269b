//! Says which long tests a change of files can affect.

use super::RowName;

/// Parts of paths, and parts of `<layer>:<test>`. A changed file brings the tests of every line that it matches, and
/// those of an earlier line run first.
const AFFECTED: [(&str, &str); 22] = [
    ("crates/ha/ crates/session/ tests/sim/ tests/model/ tests/proxy-sim/", "mutations model::"),
    ("crates/ha/ tests/sim/", "sim:"),
    (
        "crates/session/ crates/proxy/ crates/wire/ proxy tests/suites/ tests/applications/",
        "proxy sessions- suites::",
    ),
    ("backup restore archive drill go-back production tutorial", "backup restore production tutorial"),
    ("volume disk etcd", "disk- etcd- volume-"),
    ("upgrade", "upgrade"),
    ("import migrat dumps", "import migration dump"),
    ("logical slot subscription debezium", "logical subscription"),
    ("pools shadow delayed spool", "pool- pools:: shadow"),
    ("crates/pki/ certificate", "certificate authority"),
    ("crates/plugin/ docs/plugin.md", "plugin"),
    ("elector", "elector"),
    ("metrics monitoring alerts", "monitoring-"),
    ("tests/drivers/ docs/connect.md", "drivers"),
    ("crates/api/ crates/wire/ charts/ tests/released/", "upgrade@ chart examples gitops"),
    ("README.md docs/ examples/", "manual examples extensions ldap velero without-kubernetes diagram"),
    ("Dockerfile .github/ xtask/src/release xtask/src/images xtask/src/test/packaging", "packaging:"),
    ("xtask/rig/ xtask/src/rig xtask/src/golang xtask/src/conda", "environments:"),
    (
        "crates/postgres/ crates/import/ crates/guard/ crates/backup/ crates/parameters/ crates/text/ \
         tests/differential/",
        "postgres: agent:",
    ),
    ("crates/agent/ crates/ha/ crates/kubernetes/ tests/agent/", "agent:"),
    ("crates/operator/ crates/api/ crates/kubernetes/ tests/operator/", "operator:"),
    ("crates/ charts/ tests/e2e/ tests/client/", "e2e:"),
];

/// A change of these files can affect every test.
const EVERYTHING: [&str; 2] = ["Cargo.lock", "Cargo.toml"];

fn contains_any(text: &str, parts: &str) -> bool {
    parts.split(' ').any(|part| text.contains(part))
}

/// The lower the number, the sooner the test should run. `None` if the files do not affect it.
pub(super) fn rank(files: &[String], (layer, name): &RowName) -> Option<usize> {
    let test = format!("{layer}:{name}");
    let line = AFFECTED.iter().position(|(paths, tests)| {
        contains_any(&test, tests) && files.iter().any(|file| contains_any(file, paths))
    });
    line.or(files.iter().any(|file| EVERYTHING.contains(&file.as_str())).then_some(AFFECTED.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::layers::Layer;

    fn rank_of(file: &str, layer: Layer, name: &str) -> Option<usize> {
        rank(&[file.to_owned()], &(layer, name.to_owned()))
    }

    #[test]
    fn mutations_and_the_model_checker_come_first_after_a_change_of_the_pure_crates() {
        for file in ["crates/ha/src/decide.rs", "crates/session/src/verdict.rs"] {
            assert_eq!(rank_of(file, Layer::Sim, "proxy::mutations"), Some(0));
            assert_eq!(rank_of(file, Layer::Sim, "model::states"), Some(0));
            assert!(rank_of(file, Layer::E2e, "blackout") > Some(0));
        }
    }

    #[test]
    fn a_feature_comes_before_the_rest_of_its_layers() {
        let after = |layer, name| rank_of("crates/agent/src/backups/job.rs", layer, name);
        assert!(after(Layer::E2e, "backup-gap").unwrap() < after(Layer::Agent, "17::log-idle").unwrap());
        assert_eq!(after(Layer::Sim, "model::states"), None);
        assert!(rank_of("Cargo.lock", Layer::Packaging, "arm64").is_some());
    }
}
