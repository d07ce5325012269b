//! The DNS names in the certificates of a cluster.
//!
//! Clients use short and long forms, and the name that they use must match exactly, so a certificate has all forms. The
//! pods are covered by a wildcard, so that a new member needs no new certificate. libpq, OpenSSL and rustls all accept
//! a wildcard for exactly one label.

/// The names of PostgreSQL's server certificate: every Service in `services`, the pods under the headless Service
/// `<cluster>-pods`, and `localhost`.
pub fn server_names(cluster: &str, namespace: &str, services: &[&str]) -> Vec<String> {
    let mut names = Vec::new();
    for service in services {
        push_service(&mut names, service, namespace);
    }
    push_pods(&mut names, cluster, namespace);
    names.push("localhost".to_owned());
    names
}

/// Adds the fully qualified names in this cluster domain, unless they are there already.
pub fn add_domain(names: &mut Vec<String>, domain: &str) {
    let in_domain =
        names.iter().filter_map(|name| Some(format!("{}.svc.{domain}", name.strip_suffix(".svc")?)));
    let missing: Vec<String> = in_domain.filter(|name| !names.contains(name)).collect();
    names.extend(missing);
}

/// The names of a peer certificate: the pods under the headless Service.
pub fn peer_names(cluster: &str, namespace: &str) -> Vec<String> {
    let mut names = Vec::new();
    push_pods(&mut names, cluster, namespace);
    names
}

fn push_service(names: &mut Vec<String>, service: &str, namespace: &str) {
    names.push(service.to_owned());
    names.push(format!("{service}.{namespace}"));
    names.push(format!("{service}.{namespace}.svc"));
    names.push(format!("{service}.{namespace}.svc.cluster.local"));
}

fn push_pods(names: &mut Vec<String>, cluster: &str, namespace: &str) {
    let service = format!("{cluster}-pods");
    names.push(format!("*.{service}"));
    names.push(format!("*.{service}.{namespace}"));
    names.push(format!("*.{service}.{namespace}.svc"));
    names.push(format!("*.{service}.{namespace}.svc.cluster.local"));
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
