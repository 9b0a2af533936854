apiVersion: v2
name: shimai
description: Replicated PersistentVolumes whose pods move within seconds when a node is lost
type: application
version: 0.6.0
appVersion: "0.6.0"
kubeVersion: ">=1.31.0-0"
keywords: [storage, csi, drbd]
