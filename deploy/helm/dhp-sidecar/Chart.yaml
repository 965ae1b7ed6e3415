apiVersion: v2
name: dhp-sidecar
description: An A2A agent with a sidecar in each pod, so that its tasks outlive their pods
type: application
version: 0.7.0
appVersion: "0.7.0"
# Native sidecar containers are on by default since 1.29.
kubeVersion: ">=1.29.0-0"
