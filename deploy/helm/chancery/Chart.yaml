apiVersion: v2
name: chancery
description: A replicated credential authority for AI agents
type: application
version: 0.12.0
appVersion: 0.12.0
# The preStop hook uses the `sleep` action, which needs this version.
kubeVersion: ">=1.30.0-0"
