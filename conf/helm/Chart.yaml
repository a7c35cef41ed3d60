apiVersion: v2
name: dualmode
description: An etcd v3 cluster that forms, repairs and resizes itself
type: application
version: 0.14.0
appVersion: 0.14.0
kubeVersion: ">=1.27.0-0"
