//! The DNS names in the certificates of a cluster.
//!
//! A client compares the certificate with the host name as the user typed it. So certificates list the short
//! and long forms of each name. A wildcard covers the pods, so that a new member needs no new certificate. In
//! libpq, OpenSSL and rustls, a wildcard matches exactly one DNS label.

/// The names of PostgreSQL's server certificate: every Service in `services`, the pods under the headless
/// Service `<cluster>-pods`, and `localhost`.
pub fn server_names(cluster: &str, namespace: &str, services: &[&str]) -> Vec<String> {
    let mut names: Vec<String> = services.iter().flat_map(|service| all_forms(service, namespace)).collect();
    names.extend(peer_names(cluster, namespace));
    names.push("localhost".to_owned());
    names
}

/// The names of the session proxy's server certificate. With a member's name in it, a proxy could pose as the
/// leader to a standby (P20).
pub fn proxy_names(services: &[String], namespace: &str) -> Vec<String> {
    services.iter().flat_map(|service| all_forms(service, namespace)).collect()
}

/// `domain` is the Kubernetes cluster domain.
pub fn add_domain(names: &mut Vec<String>, domain: &str) {
    let in_domain =
        names.iter().filter_map(|name| Some(format!("{}.svc.{domain}", name.strip_suffix(".svc")?)));
    let missing: Vec<String> = in_domain.filter(|name| !names.contains(name)).collect();
    names.extend(missing);
}

/// The names in the certificate that members present to each other. They cover all pods under the headless
/// Service `<cluster>-pods`.
pub fn peer_names(cluster: &str, namespace: &str) -> Vec<String> {
    all_forms(&format!("*.{cluster}-pods"), namespace).into()
}

fn all_forms(name: &str, namespace: &str) -> [String; 4] {
    [
        name.to_owned(),
        format!("{name}.{namespace}"),
        format!("{name}.{namespace}.svc"),
        format!("{name}.{namespace}.svc.cluster.local"),
    ]
}

#[cfg(test)]
mod tests {
    #[test]
    fn services_come_in_four_forms_and_pods_as_wildcards() {
        let names = super::server_names("pg", "shop", &["pgwrite"]);
        assert!(names.contains(&"pgwrite.shop.svc.cluster.local".to_owned()));
        assert!(names.contains(&"*.pg-pods.shop.svc".to_owned()));
    }
}
