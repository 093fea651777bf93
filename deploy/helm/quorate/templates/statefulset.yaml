{{- $name := include "quorate.fullname" . }}
{{- $auth := .Values.auth }}
{{- $selector := dict "matchLabels" (include "quorate.memberLabels" . | fromYaml) }}
{{- $client := include "quorate.clientScheme" . }}
{{- $peer := include "quorate.peerScheme" . }}
{{- $secrets := list }}
{{- $backup := .Values.backup }}
{{- $restore := .Values.startFromSnapshot }}
{{- $account := .Values.serviceAccount }}
{{- $liveness := .Values.livenessProbe }}
{{- $readiness := .Values.readinessProbe }}
{{- $ownURL := printf "%s://$(QUORATE_NAME).%s:2379" $client (include "quorate.domain" .) }}
{{- /* After the last failed probe, the proxies of all nodes need a moment to drop the pod. */}}
{{- $removalDelay := add (mul $readiness.periodSeconds $readiness.failureThreshold) 4 }}
{{- $settings := dict
  "DATA_DIR" "/var/lib/quorate/data"
  "LISTEN_CLIENT_URLS" (print $client "://0.0.0.0:2379")
  "LISTEN_PEER_URLS" (print $peer "://0.0.0.0:2380")
  "LISTEN_METRICS_URLS" "http://0.0.0.0:2381"
  "ADVERTISE_CLIENT_URLS" $ownURL
  "ENDPOINTS" $ownURL
  "REMOVAL_DELAY" (print $removalDelay "s")
  "WAIT_IF_REMOVED" "true"
  "STRICT_PEER_SCHEME" "true"
  "LOG_LEVEL" .Values.logLevel
  "AUTO_COMPACTION_MODE" .Values.autoCompactionMode
  "AUTO_COMPACTION_RETENTION" (.Values.autoCompactionRetention | toJson | trimAll "\"")
  "UPGRADE_DELAY" .Values.upgradeDelay
  "BACKUP_URL" $backup.url
  "BACKUP_NEW_ARCHIVE" ($backup.newArchive | default false | ternary "true" "")
  "BACKUP_RETENTION" $backup.retention }}
{{- $restoreClaim := and $restore.enabled $restore.existingClaim }}
{{- if $restore.enabled }}
{{- $at := $restore.at | toJson | trimAll "\"" }}
{{- $settings = merge $settings (dict
  "INITIAL_RESTORE" ($restore.url | default (print "/init-snapshot/" $restore.snapshotFilename))
  "INITIAL_RESTORE_ALLOW_PARTIAL" ($restore.allowPartial | default false | ternary "true" "")
  "INITIAL_RESTORE_AT" (ternary "" $at (eq $at "end"))) }}
{{- end }}
{{- if $backup.existingKeySecret }}
{{- $secrets = append $secrets "backup" }}
{{- $settings = merge $settings (dict "BACKUP_KEY_FILE" "/etc/quorate/backup/key") }}
{{- end }}
{{- if eq $client "https" }}
{{- $secrets = append $secrets "server" }}
{{- $settings = merge $settings (dict
  "CACERT" "/etc/quorate/server/ca.crt"
  "CERT_FILE" "/etc/quorate/server/tls.crt"
  "KEY_FILE" "/etc/quorate/server/tls.key") }}
{{- end }}
{{- if $auth.client.enableAuthentication }}
{{- /* The commands of `kubectl exec` run as root, whose rights each member has anyway. */}}
{{- $secrets = append $secrets "root" }}
{{- $settings = merge $settings (dict
  "CERT" "/etc/quorate/root/tls.crt"
  "KEY" "/etc/quorate/root/tls.key"
  "TRUSTED_CA_FILE" "/etc/quorate/server/ca.crt"
  "CLIENT_CERT_AUTH" "true") }}
{{- end }}
{{- if eq $peer "https" }}
{{- $secrets = append $secrets "peer" }}
{{- /* The address is not verified, because DNS can lag behind the new address of a pod. */}}
{{- $settings = merge $settings (dict
  "PEER_CERT_FILE" "/etc/quorate/peer/tls.crt"
  "PEER_KEY_FILE" "/etc/quorate/peer/tls.key"
  "PEER_TRUSTED_CA_FILE" "/etc/quorate/peer/ca.crt"
  "PEER_CLIENT_CERT_AUTH" "true"
  "PEER_SKIP_CLIENT_SAN_VERIFICATION" "true") }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}{{ include "quorate.headless" . }}
  selector: {{- toYaml $selector | nindent 4 }}
  # No pod becomes ready alone. An update still replaces one pod at a time.
  podManagementPolicy: Parallel
  template:
    metadata:
      labels: {{- merge (dict) $selector.matchLabels .Values.podLabels .Values.commonLabels | toYaml | nindent 8 }}
      {{- $annotations := deepCopy .Values.podAnnotations }}
      {{- if .Values.metrics.enabled }}
      {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "2381" }}
      {{- $annotations = merge $annotations $scrape }}
      {{- end }}
      {{- with $annotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- if or $account.create $account.name }}
      serviceAccountName: {{ $account.name | default $name }}
      {{- end }}
      automountServiceAccountToken: {{ $account.automountServiceAccountToken }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      affinity:
        {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else if eq .Values.podAntiAffinityPreset "hard" }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $apart | toYaml | nindent 12 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{- toYaml $apart | nindent 16 }}
        {{- end }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {{- toYaml $selector | nindent 12 }}
        {{- end }}
      containers:
        - name: quorate
          {{- include "quorate.container" (list . "files/start.sh") | nindent 10 }}
            - name: MEMBERS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: members}
            - name: SURVIVOR
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: survivor, optional: true}
            - name: QUORATE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- range $setting, $value := $settings }}
            {{- if $value }}
            - name: QUORATE_{{ $setting }}
              value: {{ quote $value }}
            {{- end }}
            {{- end }}
            {{- if $auth.rbac.create }}
            - name: QUORATE_ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {{- include "quorate.passwordReference" . | nindent 18 }}
            {{- if not $auth.client.enableAuthentication }}
            - {name: QUORATE_USER, value: root}
            - name: QUORATE_PASSWORD
              valueFrom:
                secretKeyRef: {{- include "quorate.passwordReference" . | nindent 18 }}
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnvVars }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $backup.existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A member has ten minutes to recover its log.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            {{- omit $liveness "enabled" | toYaml | nindent 12 }}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            {{- omit $readiness "enabled" | toYaml | nindent 12 }}
          lifecycle:
            # The service stops routing to this pod first. The shutdown transfers the leadership.
            preStop:
              exec:
                command: [sleep, "3"]
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            {{- range $secrets }}
            - {name: {{ . }}, mountPath: /etc/quorate/{{ . }}, readOnly: true}
            {{- end }}
            {{- if $restoreClaim }}
            - {name: init-snapshot, mountPath: /init-snapshot, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      {{- if or $secrets $restoreClaim .Values.extraVolumes }}
      volumes:
        {{- range $secrets }}
        - name: {{ . }}
          secret:
            secretName: {{ include "quorate.secret" (list $ .) }}
            defaultMode: 0440
        {{- end }}
        {{- with $restoreClaim }}
        - name: init-snapshot
          persistentVolumeClaim: {claimName: {{ quote . }}, readOnly: true}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    {{- with .Values.persistence }}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with .annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{ ternary .accessModes (list .accessMode) (empty .accessMode) | toJson }}
        {{- $global := $.Values.global }}
        {{- with coalesce .storageClass $global.defaultStorageClass $global.storageClass }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .size }}
    {{- end }}
