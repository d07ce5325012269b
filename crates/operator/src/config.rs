//! The operator's command line, and the cluster defaults that its flags set.

use std::{collections::BTreeMap, net::SocketAddr};

use clap::{Args, Parser, Subcommand};

/// Turns PostgresClusters into Kubernetes objects.
#[derive(Debug, Parser)]
#[command(name = "matriarch-operator", version)]
pub struct OperatorCli {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: OperatorCommand,
}

/// The subcommand to run.
#[derive(Debug, Subcommand)]
pub enum OperatorCommand {
    /// Runs the operator until it gets SIGTERM or SIGINT, or is no longer the leading operator replica.
    Run(RunArgs),
}

/// Flags of `run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// A namespace to watch; repeat for several. All namespaces are watched by default.
    #[arg(long = "watch-namespace", env = "MATRIARCH_WATCH_NAMESPACES", value_delimiter = ',')]
    #[arg(value_parser = parse_namespace)]
    pub watch_namespaces: Vec<String>,
    /// The image that contains `/usr/local/bin/matriarch-agent`.
    #[arg(long, env = "MATRIARCH_AGENT_IMAGE")]
    pub agent_image: String,
    /// The PostgreSQL image for a major version, such as `17=registry/postgres:17.6`; repeat for several.
    #[arg(long = "default-image", env = "MATRIARCH_DEFAULT_IMAGES", value_delimiter = ',', required = true)]
    #[arg(value_parser = parse_default_image)]
    pub default_images: Vec<(i32, String)>,
    /// The major version for clusters that specify none. Defaults to the highest version with an image.
    #[arg(long, env = "MATRIARCH_DEFAULT_MAJOR")]
    pub default_major: Option<i32>,
    /// The namespace of the Lease for the operator's leader election. Defaults to the operator's namespace.
    #[arg(long, env = "MATRIARCH_LEADER_ELECTION_NAMESPACE")]
    pub leader_election_namespace: Option<String>,
    /// Name of this replica in the leader election and in Events.
    #[arg(long, env = "POD_NAME", default_value = "matriarch-operator")]
    pub identity: String,
    /// A label of the operator's own pods, as `key=value`; repeat for several. The members' NetworkPolicy
    /// admits pods with these labels from the operator's namespace, so that the operator can restore a lost
    /// record. Without this flag, the policy admits every pod in that namespace.
    #[arg(long = "pod-label", env = "MATRIARCH_POD_LABELS", value_delimiter = ',')]
    #[arg(value_parser = parse_label)]
    pub pod_labels: Vec<(String, String)>,
    /// Another replica takes over if the Lease is not renewed for this long. A request for the Lease may take
    /// a sixth of this time.
    #[arg(long, default_value_t = 30)]
    pub lease_seconds: u64,
    /// Address of `/healthz`, `/readyz` and `/metrics`.
    #[arg(long, env = "MATRIARCH_HTTP", default_value = "[::]:8080")]
    pub http: SocketAddr,
    /// How many clusters are reconciled at the same time.
    #[arg(long, env = "MATRIARCH_CONCURRENCY", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub concurrency: u16,
    /// How many clusters roll out a new default image at the same time. 0 means all.
    #[arg(long, env = "MATRIARCH_MAX_CONCURRENT_UPDATES", default_value_t = 0)]
    pub max_concurrent_updates: usize,
    /// Allow `spec.podTemplate` to access the node: host namespaces, `hostPath`, privileged containers and
    /// everything else that the pod security standard `baseline` forbids.
    #[arg(long, env = "MATRIARCH_ALLOW_HOST_ACCESS")]
    pub allow_host_access: bool,
    #[command(flatten)]
    pub platform: Platform,
}

/// Settings that depend on the Kubernetes distribution or installation.
#[derive(Clone, Debug, Default, Args)]
pub struct Platform {
    /// An image pull Secret for members; repeat for several. It must exist in each cluster's namespace.
    #[arg(long = "image-pull-secret", env = "MATRIARCH_IMAGE_PULL_SECRETS", value_delimiter = ',')]
    pub image_pull_secrets: Vec<String>,
    /// The DNS domain of Services, for the names in certificates. Defaults to the domain in /etc/resolv.conf.
    #[arg(long, env = "MATRIARCH_CLUSTER_DOMAIN")]
    pub cluster_domain: Option<String>,
    /// Let OpenShift assign the user IDs of new clusters, and give members the extra permission that
    /// OpenShift requires for writing EndpointSlices.
    #[arg(long, env = "MATRIARCH_OPENSHIFT")]
    pub openshift: bool,
}

/// Finds the cluster domain in a pod's `resolv.conf`. The second entry of its search list is `svc.<domain>`.
pub fn find_cluster_domain(resolv_conf: &str) -> Option<String> {
    let search = resolv_conf.lines().find_map(|line| line.strip_prefix("search"))?;
    Some(search.split_whitespace().nth(1)?.strip_prefix("svc.")?.trim_end_matches('.').to_owned())
}

fn parse_namespace(text: &str) -> Result<String, kubernetes::InvalidName> {
    kubernetes::check_name(text).map(|()| text.to_owned())
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!("{text:?} is not of the form app.kubernetes.io/name=matriarch-operator")),
    }
}

fn parse_default_image(text: &str) -> Result<(i32, String), String> {
    let error = || format!("{text:?} is not of the form 17=registry/postgres:17.6");
    let (major, image) = text.split_once('=').ok_or_else(error)?;
    let major = major.trim().parse().map_err(|_| error())?;
    let image = image.trim().to_owned();
    if image.is_empty() { Err(error()) } else { Ok((major, image)) }
}

/// The flags that affect clusters: default images (K24), and what pods are allowed to do.
#[derive(Clone, Debug)]
pub struct Defaults {
    pub images: BTreeMap<i32, String>,
    /// The major version for clusters that specify none.
    pub major: i32,
    pub agent_image: String,
    pub allow_host_access: bool,
    pub platform: Platform,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("--default-image must be given at least once")]
    NoImages,
    #[error("--default-major {major} has no --default-image; there are {known}")]
    NoImage { major: i32, known: String },
}

impl Defaults {
    pub fn new(
        images: &[(i32, String)],
        major: Option<i32>,
        agent_image: String,
    ) -> Result<Self, ConfigError> {
        let images: BTreeMap<i32, String> = images.iter().cloned().collect();
        let newest = *images.keys().next_back().ok_or(ConfigError::NoImages)?;
        let major = major.unwrap_or(newest);
        if !images.contains_key(&major) {
            let known = images.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            return Err(ConfigError::NoImage { major, known });
        }
        Ok(Self { images, major, agent_image, allow_host_access: false, platform: Platform::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn the_flags_are_consistent() {
        OperatorCli::command().debug_assert();
    }

    #[test]
    fn the_newest_major_is_the_default() {
        let images = ["15=a", "17=b"].map(|text| parse_default_image(text).unwrap());
        assert_eq!(Defaults::new(&images, None, "agent".into()).unwrap().major, 17);
        assert_eq!(Defaults::new(&images, Some(15), "agent".into()).unwrap().major, 15);
        let error = Defaults::new(&images, Some(16), "agent".into()).unwrap_err();
        assert!(error.to_string().contains("15, 17"), "{error}");
        assert!(parse_default_image("17").is_err() && parse_default_image("x=y").is_err());
    }

    #[test]
    fn an_image_may_be_named_by_its_digest() {
        for image in ["x:5000/pg@sha256:5e", "pg:17@sha256:5e"] {
            let flags =
                ["operator", "run", "--agent-image", image, "--default-image", &format!("17={image}")];
            let OperatorCommand::Run(run) = OperatorCli::try_parse_from(flags).unwrap().command;
            assert_eq!((run.agent_image.as_str(), run.default_images[0].1.as_str()), (image, image));
        }
    }
}
