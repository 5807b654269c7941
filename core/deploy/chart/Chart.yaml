apiVersion: v2
name: chronik
description: A cluster of chronik, a Kafka-compatible broker
type: application
version: 0.2.0
appVersion: "0.2.0"
# A node's id is its pod's label apps.kubernetes.io/pod-index, which Kubernetes sets since 1.28.
kubeVersion: ">=1.28.0-0"
