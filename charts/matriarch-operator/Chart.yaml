apiVersion: v2
name: matriarch-operator
description: A PostgreSQL operator; its databases elect their leader without it
type: application
version: 0.2.0
appVersion: 0.2.0
# K21: the version of Kubernetes that the types were made for (k8s-openapi in Cargo.toml).
kubeVersion: ">=1.33.0-0"
dependencies:
  # charts/matriarch-crds is a copy of the chart beside this one, which `cargo xtask crd` writes.
  - name: matriarch-crds
    version: 0.2.0
    condition: matriarch-crds.enabled
