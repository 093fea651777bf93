# The values that the chart of Mayastor shares with its subchart `etcd`.
enabled: true
externalUrl: ""
debug: false
removeMemberOnContainerTermination: false
client: {secureTransport: false}
peer: {secureTransport: false}
auth: {rbac: {create: false, enabled: false, allowNoneAuthentication: true}}
autoCompactionMode: revision
autoCompactionRetention: 100
extraEnvVars: [{name: ETCD_QUOTA_BACKEND_BYTES, value: "8589934592"}]
localpvScConfig: {enabled: true, name: mayastor-etcd-localpv}
persistence: {enabled: true, storageClass: mayastor-etcd-localpv, size: 2Gi, reclaimPolicy: Delete}
podLabels: {app: etcd, openebs.io/logging: "true"}
service: {type: ClusterIP, port: 2379, nodePorts: {clientPort: 31379, peerPort: ""}}
volumePermissions: {enabled: true}
