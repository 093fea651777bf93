{{- $scheme := include "quorate.scheme" .Values.auth.peer }}
{{- $stored := lookup "v1" "ConfigMap" .Release.Namespace (include "quorate.fullname" .) }}
{{- if ne $scheme (dig "data" "peer-scheme" $scheme $stored) }}
{{- fail "auth.peer.secureTransport cannot change; restore a backup into a new release instead" }}
{{- end }}
# The size is not in the template of the pods, so scaling restarts no member. Each start of a
# container reads the current size.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
data:
  members: {{ .Values.replicaCount | quote }}
  peer-scheme: {{ $scheme }}
