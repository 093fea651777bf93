# The DNS names of the pods. A name must resolve before its pod is ready, because a member becomes
# ready only after its peers reach it.
apiVersion: v1
kind: Service
metadata:
  {{- $labels := dict "app.kubernetes.io/component" "member" }}
  {{- include "quorate.metadata" (list . (include "quorate.headless" .) $labels) | nindent 2 }}
spec:
  clusterIP: None
  {{- with .Values.service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  publishNotReadyAddresses: true
  selector: {{- include "quorate.memberLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
---
# Routes clients to any ready member.
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  selector: {{- include "quorate.memberLabels" . | nindent 4 }}
  ports:
    - name: client
      port: 2379
      targetPort: client
      {{- if and (ne .Values.service.type "ClusterIP") .Values.service.nodePorts.clientPort }}
      nodePort: {{ .Values.service.nodePorts.clientPort | int }}
      {{- end }}
