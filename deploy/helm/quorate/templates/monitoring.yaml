{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "quorate.metadata" (list $ "" .additionalLabels) | nindent 2 }}
spec:
  # These labels select the headless service, which also lists the members that are not ready.
  selector:
    matchLabels: {{- include "quorate.memberLabels" $ | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ .interval }}
      relabelings:
        - action: replace
          targetLabel: job
          replacement: {{ $.Release.Namespace }}/{{ include "quorate.fullname" $ }}
        # The address of a pod changes with each restart.
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
{{- end }}
{{- end }}
{{- with .Values.metrics.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "quorate.metadata" (list $ "" .additionalLabels) | nindent 2 }}
spec:
  {{- $job := printf "job=\"%s/%s\"" $.Release.Namespace (include "quorate.fullname" $) }}
  {{- $runbook := printf "runbook_url: %sdocs/" .runbookUrlPrefix }}
  {{- $rules := $.Files.Get "files/alerts.yaml" | trim | replace "job=\"quorate\"" $job }}
  {{- $rules | replace "runbook_url: docs/" $runbook | nindent 2 }}
{{- end }}
{{- end }}
{{- with .Values.metrics.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $labels := merge (dict) .additionalLabels (dict "grafana_dashboard" "1") }}
  {{- include "quorate.metadata" (list $ "-dashboard" $labels) | nindent 2 }}
data:
  quorate.json: {{ $.Files.Get "files/dashboard.json" | mustFromJson | toJson | quote }}
{{- end }}
{{- end }}
