apiVersion: v2
name: matriarch-crds
description: The custom resource definitions of Matriarch
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.33.0-0"
