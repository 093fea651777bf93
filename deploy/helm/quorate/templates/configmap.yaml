# The size is not in the template of the pods, so scaling restarts no member. Each start of a
# container reads the current size.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
data:
  members: {{ .Values.replicaCount | quote }}
  renewal: {{ .Values.auth.renewal | int | quote }}
  peer-scheme: {{ include "quorate.peerScheme" . }}
