{{- $name := include "quorate.fullname" . }}
{{- $client := .Values.auth.client }}
{{- $scheme := include "quorate.clientScheme" . }}
{{- $secrets := list }}
{{- $renewal := dig "data" "renewal" (int .Values.auth.renewal) (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- $endpoints := list }}
{{- range until (int .Values.replicaCount) }}
{{- $host := printf "%s-%d.%s" $name . (include "quorate.domain" $) }}
{{- $endpoints = append $endpoints (printf "%s://%s:2379" $scheme $host) }}
{{- end }}
# This hook is the only part of the chart that adds or removes members. It runs before Helm changes
# anything, so the ConfigMap still has the old size, and new Secrets do not exist yet.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (list . "-members") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  # A job that starts late must not change the members after Helm has reported a failure.
  activeDeadlineSeconds: 280
  template:
    metadata:
      {{- $labels := include "quorate.releaseLabels" . | fromYaml }}
      {{- $labels = set $labels "app.kubernetes.io/component" "hook" }}
      labels: {{- merge $labels .Values.podLabels .Values.commonLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: members
          {{- include "quorate.container" (list . "files/members.sh") | nindent 10 }}
            - name: MEMBERS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: members, optional: true}
            - name: PEER_SCHEME_INSTALLED
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: peer-scheme, optional: true}
            - name: SURVIVOR_INSTALLED
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: survivor, optional: true}
            - name: SURVIVOR
              value: {{ include "quorate.survivor" . | quote }}
            - name: CLIENT_SCHEME
              value: {{ $scheme }}
            - name: WANTED
              value: {{ .Values.replicaCount | quote }}
            - name: QUORATE_ENDPOINTS
              value: {{ join "," $endpoints }}
            {{- if eq $scheme "https" }}
            {{- $secrets = append $secrets "server" }}
            - {name: QUORATE_CACERT, value: /etc/quorate/server/ca.crt}
            {{- end }}
            {{- if $client.enableAuthentication }}
            {{- $secrets = append $secrets "root" }}
            - {name: QUORATE_CERT, value: /etc/quorate/root/tls.crt}
            - {name: QUORATE_KEY, value: /etc/quorate/root/tls.key}
            {{- else }}
            - name: QUORATE_PASSWORD
              valueFrom:
                secretKeyRef:
                  {{- include "quorate.passwordReference" . | nindent 18 }}
                  optional: true
            {{- end }}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          {{- with $secrets }}
          volumeMounts:
            {{- range . }}
            - {name: {{ . }}, mountPath: /etc/quorate/{{ . }}, readOnly: true}
            {{- end }}
      volumes:
        {{- range . }}
        - name: {{ . }}
          secret:
            secretName: {{ include "quorate.secret" (list $ . $renewal) }}
            defaultMode: 0440
            optional: true
        {{- end }}
          {{- end }}
