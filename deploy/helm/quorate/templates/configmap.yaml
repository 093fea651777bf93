# Each start of a container reads the current size and survivor. They are not in the template of the
# pods, because scaling must restart no member, and a rolling update stops at a pod without data.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
data:
  members: {{ .Values.replicaCount | quote }}
  survivor: {{ include "quorate.survivor" . | quote }}
  renewal: {{ .Values.auth.renewal | int | quote }}
  peer-scheme: {{ include "quorate.peerScheme" . }}
