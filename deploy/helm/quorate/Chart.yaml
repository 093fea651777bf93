apiVersion: v2
name: quorate
description: A replicated store that speaks etcd's API
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.27.0-0"
keywords: [etcd, raft, key-value]
