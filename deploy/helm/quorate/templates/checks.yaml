{{- /* Rejects values that contradict each other. values.schema.json checks the single values. */}}
{{- $hasPeerTLS := eq (include "quorate.peerScheme" .) "https" }}
{{- $hasClientTLS := include "quorate.hasClientTLS" . }}
{{- with .Values.auth }}
{{- if and (not $hasClientTLS) (or .client.enableAuthentication .client.existingSecret) }}
{{- fail "certificates for clients need TLS; set auth.client.secureTransport to true" }}
{{- end }}
{{- if and (not .peer.secureTransport) .peer.existingSecret }}
{{- fail "certificates for peers need TLS; set auth.peer.secureTransport" }}
{{- end }}
{{- /* The default is true, so that value alone does not ask an installed release to change. */}}
{{- if ternary (not .peer.secureTransport) (not (empty .peer.existingSecret)) $hasPeerTLS }}
{{- fail "auth.peer.secureTransport cannot change; restore a backup into a new release instead. If the volumes have the other scheme, uninstall the release and install it again; the volumes stay" }}
{{- end }}
{{- if and .client.enableAuthentication .client.existingSecret (not .client.existingRootSecret) }}
{{- fail "scaling needs a client certificate for root; set auth.client.existingRootSecret" }}
{{- end }}
{{- if and .certManager.enabled (not (include "quorate.certificates" $)) }}
{{- fail "cert-manager has nothing to issue; set secureTransport in auth.client or auth.peer" }}
{{- end }}
{{- if and .renewal (or .certManager.enabled (not (include "quorate.certificates" $))) }}
{{- fail "auth.renewal has no effect, because the chart issues no certificate; remove it" }}
{{- end }}
{{- if and .rbac.enabled (not .rbac.create) }}
{{- fail "auth.rbac.enabled has no effect; set auth.rbac.create" }}
{{- end }}
{{- if and (.tls).enabled (not $hasClientTLS) }}
{{- fail "with auth.tls.enabled, the parent chart connects over TLS; set auth.client.secureTransport to true" }}
{{- end }}
{{- if and .rbac.rootPassword (or .rbac.existingSecret (not .rbac.create)) }}
{{- fail "auth.rbac.rootPassword has no effect with existingSecret or without create; remove it" }}
{{- end }}
{{- end }}
{{- if regexMatch "^(bitnami|bitnamilegacy|milvusdb)/etcd$" .Values.image.repository }}
{{- fail "the image is etcd's; set the registry, the repository and the tag of quorate's image" }}
{{- end }}
{{- with .Values.startFromSnapshot }}
{{- if and .enabled (eq (empty .url) (empty .snapshotFilename)) }}
{{- fail "startFromSnapshot needs one source; set either snapshotFilename or url" }}
{{- end }}
{{- if and .enabled .snapshotFilename (or .at (not .existingClaim)) }}
{{- fail "startFromSnapshot.snapshotFilename is a file in a volume; set existingClaim, and remove 'at'" }}
{{- end }}
{{- if and .enabled .url (not .at) }}
{{- fail "all members must restore the same point; set startFromSnapshot.at to a revision, a time, or 'end' if no cluster writes to that backup" }}
{{- end }}
{{- end }}
{{- if and .Values.metrics.prometheusRule.enabled (not .Values.metrics.serviceMonitor.enabled) }}
{{- fail "the alert rules need the ServiceMonitor; set metrics.serviceMonitor.enabled" }}
{{- end }}
