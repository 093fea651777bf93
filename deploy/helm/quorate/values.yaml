# docs/operating/helm.md is the guide. The chart rejects values that it does not know.
#
# Most names are those of Bitnami's etcd chart. To start from a values file for that chart, replace
# its image, and keep the clients' addresses with fullnameOverride and bitnamiNames. These differ:
# - The defaults are three members on separate nodes, with TLS for clients and peers.
# - auth.rbac.create=false replaces auth.rbac.allowNoneAuthentication.
# - The chart has its own CAs instead of useAutoTLS and certFilename, and peers with TLS always
#   verify each other.
# - extraEnvVars replaces auth.token and configuration.
# - metrics.serviceMonitor replaces metrics.podMonitor, and backup replaces disasterRecovery.
# - Each member has a volume, so there is no persistence.enabled.
# - initialClusterState, removeMemberOnContainerTermination and defrag are not needed.
# - volumePermissions has no effect, because no container runs as root. If a volume ignores fsGroup,
#   give its directory to user 65532.

# The number of members: 1, 3 or 5. Change it with `helm upgrade`, never with `kubectl scale`.
# A removed member keeps its volume, and deletes the old data when it rejoins. After a restore with
# fewer members, delete the unused claims before you scale up, because they hold another cluster.
replicaCount: 3

# A parent chart shares these values. The registry takes precedence over image.registry.
global:
  imageRegistry: ""
  imagePullSecrets: []
  defaultStorageClass: ""

image:
  # The registry to which you have pushed the image.
  registry: ""
  repository: quorate
  # The default is the chart's appVersion. A digest takes precedence over the tag.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  # The names of Secrets.
  pullSecrets: []

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
# Names the headless service and the password's Secret as Bitnami's chart does, which parent charts
# rely on. With `auto`, a new release does so if this chart has the alias `etcd`.
bitnamiNames: auto
# The labels of all objects and pods.
commonLabels: {}

auth:
  rbac:
    # Creates the user root and enables users, in a new cluster and after a restore.
    create: true
    # The first password of root. The default is a random one.
    rootPassword: ""
    # Your own Secret with the current password of root.
    existingSecret: ""
    # The default is root-password, or etcd-root-password with bitnamiNames.
    existingSecretPasswordKey: ""
  client:
    # Serves clients over TLS. With `auto`, an installed release keeps its choice, and a new one has
    # TLS unless this chart has the alias `etcd`. `helm template` and Argo CD need true or false.
    # When you turn TLS on in an installed release, leave replicaCount unchanged. Its clients then
    # fail until they have the https address and the CA.
    secureTransport: auto
    # Also requires a certificate from each client, whose common name is the user. The Secret
    # FULLNAME-root has root's. Sign others with the Secret or the issuer FULLNAME-client-ca.
    enableAuthentication: false
    # Further DNS names for the certificate of the members, such as that of a load balancer. After
    # a change, raise auth.renewal.
    extraDnsNames: []
    # Your own Secret for the members, with tls.crt, tls.key and ca.crt. The certificate must be
    # valid for *.FULLNAME-peers.NAMESPACE.svc.
    existingSecret: ""
    # Your own Secret with a client certificate for the user root, in tls.crt and tls.key.
    # It is required if you set both existingSecret and enableAuthentication.
    existingRootSecret: ""
  peer:
    # Connects the members over mutual TLS. Without it, anyone who reaches the peer port bypasses
    # the users. A release keeps the choice of its installation, so a change needs a restore into a
    # new release. All pods share one certificate, and anyone who reads its Secret can act as
    # a member.
    secureTransport: true
    # Your own Secret for the members, like auth.client.existingSecret.
    existingSecret: ""
  # To renew the certificates that the chart creates, raise this number. The pods restart in turn,
  # with new Secrets such as FULLNAME-server-1. The CAs keep their keys, so the old certificates
  # stay valid. You may delete the old Secrets, but keep FULLNAME-client-ca and FULLNAME-peer-ca.
  renewal: 0
  certManager:
    # Lets cert-manager issue and renew the certificates, which last 90 days and load without a
    # restart. Otherwise the chart creates them, and they last ten years.
    enabled: false

# These values set the flags of the same names. An empty value keeps the flag's default.
logLevel: ""
autoCompactionMode: ""
autoCompactionRetention: ""
upgradeDelay: ""
# Each other flag has a variable, such as {name: QUORATE_LOG_FORMAT, value: json}.
extraEnvVars: []
extraVolumes: []
extraVolumeMounts: []

backup:
  # The target of the continuous backup: s3://BUCKET/PATH, or a volume that all members share.
  # To end a backup, set it to none.
  url: ""
  # The period within which every point stays restorable. The default is the cluster's
  # current one, initially 7d.
  retention: ""
  # A new cluster refuses to start empty if the URL already has a backup. To begin a new archive
  # beside it, set this for the installation, and unset it afterwards. It also ends the warning
  # of a newer archive.
  newArchive: false
  # A Secret whose entries become variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL.
  existingSecret: ""
  # A Secret whose entry `key` encrypts the backup. Keep a copy outside of this cluster.
  existingKeySecret: ""

# The backup from which a new cluster starts. A member with data ignores it, and an empty member of
# a running cluster joins. The startup probe allows ten minutes for the restore.
startFromSnapshot:
  enabled: false
  # A claim that all members can mount, at /init-snapshot, and the snapshot file in it. The pods
  # keep mounting it, so remove these values before you delete the claim.
  existingClaim: ""
  snapshotFilename: ""
  # Instead of a file: the URL of a continuous backup. The Secrets under `backup` apply to it.
  url: ""
  # Its point: a revision, a time such as 2027-01-15T08:00:00Z, or `end` if no cluster writes to it.
  at: ""
  # Restores the rest of a damaged backup. A gap can bring back an old value or a deleted key.
  allowPartial: false

# Continues from one member's data after a majority of the volumes is lost. Follow "A lost majority"
# in docs/operating/helm.md. A request works only once, so these values may stay.
startFromSurvivor:
  # The name of the pod whose volume has survived, such as quorate-2.
  pod: ""
  # The number of the request. Raise it for each further one.
  request: 1

# The account of the members, for example with the cloud's role for the backup.
serviceAccount:
  create: false
  # The default is the name of the StatefulSet with `create`, and the namespace's account without.
  name: ""
  annotations: {}
  automountServiceAccountToken: false

livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
# Before a member is removed, it waits until this probe has taken it out of the service.
readinessProbe:
  periodSeconds: 3
  timeoutSeconds: 3
  failureThreshold: 3

# The quota of the store is about half of the memory limit.
resources:
  requests:
    cpu: 500m
    memory: 512Mi
  limits:
    memory: 4Gi

# Kubernetes does not allow a change of these values after the installation.
persistence:
  storageClass: ""
  size: 8Gi
  accessModes: [ReadWriteOnce]
  annotations: {}

service:
  type: ClusterIP
  annotations: {}
  ipFamilyPolicy: ""
  # Parent charts read this port. It cannot change.
  port: 2379
  nodePorts:
    clientPort: ""

# With `hard`, no node runs two members. A cluster with fewer nodes than members needs `soft`.
# Choose that at the installation, because running pods keep their rule and so keep new pods away.
podAntiAffinityPreset: hard
# This value replaces the preset.
affinity: {}
# The default spreads the members over the zones, if possible.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
terminationGracePeriodSeconds: 60

podSecurityContext:
  enabled: true
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
containerSecurityContext:
  enabled: true
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

pdb:
  # Lets Kubernetes evict only one member at a time.
  create: true

networkPolicy:
  # Lets only members reach the peer port.
  enabled: true
  # If false, only pods with the label `FULLNAME-client: "true"` reach the client port.
  allowExternal: true
  extraIngress: []

metrics:
  # Annotates the pods for a Prometheus without the operator.
  enabled: true
  serviceMonitor:
    enabled: false
    interval: 30s
    additionalLabels: {}
  # The rules of files/alerts.yaml. They need the ServiceMonitor.
  prometheusRule:
    enabled: false
    # The address of a copy of quorate's repository, with a final slash. It turns each rule's
    # runbook_url, such as docs/recovering/troubleshooting.md#no-leader, into a link.
    runbookUrlPrefix: ""
    additionalLabels: {}
  # A ConfigMap with files/dashboard.json, for Grafana's sidecar.
  dashboard:
    enabled: false
    additionalLabels: {}
