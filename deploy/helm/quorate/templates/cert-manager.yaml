{{- if .Values.auth.certManager.enabled }}
{{- $prefix := print (include "quorate.fullname" .) "-" }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "quorate.metadata" (list . "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
{{- range $issuer, $certificates := include "quorate.certificates" . | fromYaml }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "quorate.metadata" (list $ (print "-" $issuer)) | nindent 2 }}
spec:
  secretName: {{ $prefix }}{{ $issuer }}
  issuerRef: {name: {{ $prefix }}self-signed}
  commonName: quorate {{ $issuer }}
  isCA: true
  duration: 87600h
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "quorate.metadata" (list $ (print "-" $issuer)) | nindent 2 }}
spec:
  ca: {secretName: {{ $prefix }}{{ $issuer }}}
{{- range $name, $subject := $certificates }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "quorate.metadata" (list $ (print "-" $name)) | nindent 2 }}
spec:
  secretName: {{ $prefix }}{{ $name }}
  issuerRef: {name: {{ $prefix }}{{ $issuer }}}
  {{- toYaml $subject | nindent 2 }}
  # The renewal after 55 of 90 days precedes the warning of the members.
  renewBefore: 840h
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
{{- end }}
{{- end }}
{{- end }}
