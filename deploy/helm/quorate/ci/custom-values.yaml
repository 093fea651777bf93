# Existing secrets, and the values that the other files leave unchanged.
fullnameOverride: store
image: {registry: registry.example.com, tag: "1", pullSecrets: [registry]}
auth:
  rbac: {existingSecret: own-password, existingSecretPasswordKey: password}
  client:
    secureTransport: true
    enableAuthentication: true
    existingSecret: own-server
    existingRootSecret: own-root
  peer: {existingSecret: own-peer}
logLevel: debug
autoCompactionMode: revision
autoCompactionRetention: 1000000
upgradeDelay: never
backup: {url: "s3://backups/store", retention: 3d, newArchive: true, existingSecret: s3, existingKeySecret: own-key}
extraEnvVars: [{name: QUORATE_AUDIT_LOG, value: /audit/log}]
extraVolumes: [{name: audit, emptyDir: {}}]
extraVolumeMounts: [{name: audit, mountPath: /audit}]
persistence: {storageClass: fast, size: 20Gi, annotations: {backup: "false"}}
startFromSnapshot: {enabled: true, url: "s3://backups/old", at: 1234567}
serviceAccount: {create: true, annotations: {eks.amazonaws.com/role-arn: role}}
commonLabels: {product: shop}
service:
  type: NodePort
  annotations: {team: storage}
  ipFamilyPolicy: PreferDualStack
  nodePorts: {clientPort: 31379}
podAntiAffinityPreset: soft
topologySpreadConstraints:
  - topologyKey: rack
    maxSkew: 1
    whenUnsatisfiable: DoNotSchedule
    labelSelector: {matchLabels: {team: storage}}
nodeSelector: {disk: ssd}
tolerations: [{key: storage, operator: Exists}]
priorityClassName: system-cluster-critical
podLabels: {team: storage}
podAnnotations: {team: storage}
networkPolicy:
  allowExternal: false
  extraIngress: [{from: [{namespaceSelector: {matchLabels: {team: shop}}}], ports: [{port: 2379}]}]
