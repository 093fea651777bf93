{{- /*
The generated secrets. An upgrade reuses the stored ones, and they outlive the release, as the
volumes do. `helm template` cannot read them, so they are immutable: Kubernetes then rejects the
new random values, which would lock everybody out.
*/}}
{{- define "quorate.generated" }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- $suffix := trimPrefix (include "quorate.fullname" .root) .name }}
  {{- include "quorate.metadata" (list .root $suffix) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
type: {{ .type | default "kubernetes.io/tls" }}
immutable: true
data: {{- toYaml .data | nindent 2 }}
{{- end }}

{{- /* Yields the subject key identifier of a certificate: the bytes after its OID. */}}
{{- define "quorate.keyIdentifier" }}
{{- $der := regexReplaceAll `-----[A-Z ]+-----|\s` . "" | b64dec }}
{{- splitList "\x06\x03\x55\x1d\x0e" $der | last | trunc 24 | b64enc }}
{{- end }}

{{- $prefix := print (include "quorate.fullname" .) "-" }}
{{- $namespace := .Release.Namespace }}
{{- with .Values.auth.rbac }}
{{- if and .create (not .existingSecret) }}
{{- $key := include "quorate.passwordKey" $ }}
{{- $password := .rootPassword | default (randAlphaNum 32) | b64enc }}
{{- $name := include "quorate.secret" (list $ "password") }}
{{- $data := (lookup "v1" "Secret" $namespace $name).data }}
{{- $data = $data | default (dict $key $password) }}
{{- if and .rootPassword (ne $password (get $data $key)) }}
{{- fail "the chart cannot change a password; use 'quorate user passwd' and existingSecret" }}
{{- end }}
{{- include "quorate.generated" (dict "root" $ "name" $name "type" "Opaque" "data" $data) }}
{{- end }}
{{- end }}

{{- if not .Values.auth.certManager.enabled }}
{{- $days := 3650 }}
{{- $installed := lookup "v1" "ConfigMap" $namespace (include "quorate.fullname" .) }}
{{- $installedRenewal := dig "data" "renewal" 0 $installed }}
{{- range $issuer, $certificates := include "quorate.certificates" . | fromYaml }}
{{- $stored := (lookup "v1" "Secret" $namespace (print $prefix $issuer)).data }}
{{- $pair := $stored }}
{{- if not $stored }}
{{- $new := genCA (print "quorate " $issuer) $days }}
{{- $pair = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
{{- include "quorate.generated" (dict "root" $ "name" (print $prefix $issuer) "data" $pair) }}
{{- $ca := buildCustomCert (get $pair "tls.crt") (get $pair "tls.key") }}
{{- if $.Values.auth.renewal }}
{{- /* The CA keeps its name and its key, so old and new certificates trust each other. */}}
{{- $ca = genCAWithKey (print "quorate " $issuer) $days $ca.Key }}
{{- end }}
{{- range $kind, $subject := $certificates }}
{{- $name := include "quorate.secret" (list $ $kind) }}
{{- $data := (lookup "v1" "Secret" $namespace $name).data }}
{{- if and $data (not $stored) }}
{{- fail (printf "the Secret %s%s is missing; restore it, or use existingSecret" $prefix $issuer) }}
{{- end }}
{{- if not $data }}
{{- $addresses := $subject.ipAddresses | default list }}
{{- $previousName := include "quorate.secret" (list $ $kind $installedRenewal) }}
{{- $previous := (lookup "v1" "Secret" $namespace $previousName).data | default dict }}
{{- $known := get $previous "ca.crt" | default (get $pair "tls.crt") | b64dec }}
{{- $known = regexFind `(?s)-----BEGIN.*?END CERTIFICATE-----\n?` $known }}
{{- $signer := $ca }}
{{- $trusted := $ca.Cert }}
{{- /*
OpenSSL also compares the key identifiers, whose hash depends on the version of Helm. If the CA that
the clients know has another one, it still signs. The new CA comes first, and signs next time.
*/}}
{{- if and $stored (ne (include "quorate.keyIdentifier" $known) (include "quorate.keyIdentifier" $ca.Cert)) }}
{{- $signer = buildCustomCert (b64enc $known) (get $pair "tls.key") }}
{{- $trusted = print $ca.Cert $known }}
{{- end }}
{{- $new := genSignedCert $subject.commonName $addresses ($subject.dnsNames | default list) $days $signer }}
{{- $data = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) "ca.crt" (b64enc $trusted) }}
{{- end }}
{{- include "quorate.generated" (dict "root" $ "name" $name "data" $data) }}
{{- end }}
{{- end }}
{{- end }}
