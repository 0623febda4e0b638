apiVersion: v2
name: raft-node
description: A replicated, linearizable key-value store that serves etcd's v3 API
type: application
version: 0.8.0
appVersion: 0.8.0
# Ordinals that start at 1.
kubeVersion: ">=1.31.0-0"
keywords: [etcd, raft, key-value]
