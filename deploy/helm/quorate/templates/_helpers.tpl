{{- define "quorate.name" -}}
{{ .Values.nameOverride | default .Chart.Name }}
{{- end }}

{{/* Kubernetes derives a label from this name, which limits it to 52 characters. */}}
{{- define "quorate.fullname" -}}
{{- $name := include "quorate.name" . }}
{{- $full := ternary .Release.Name (print .Release.Name "-" $name) (contains $name .Release.Name) }}
{{- .Values.fullnameOverride | default $full | trunc 52 | trimSuffix "-" }}
{{- end }}

{{/* A parent chart calls this template of Bitnami's to find the Secret with the password. */}}
{{- define "common.names.fullname" -}}
{{- $name := include "quorate.name" . }}
{{- $full := ternary .Release.Name (print .Release.Name "-" $name) (contains $name .Release.Name) }}
{{- .Values.fullnameOverride | default $full | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/*
Yields a text if the objects have the names that parent charts expect of Bitnami's. The members
store each other's names, so an installed release keeps its own.
*/}}
{{- define "quorate.hasBitnamiNames" -}}
{{- if kindIs "bool" .Values.bitnamiNames }}
{{- ternary "true" "" .Values.bitnamiNames }}
{{- else }}
{{- $name := include "quorate.fullname" . }}
{{- $installed := dig "spec" "serviceName" "" (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- ternary "true" "" (ternary (eq .Chart.Name "etcd") (hasSuffix "-headless" $installed) (empty $installed)) }}
{{- end }}
{{- end }}

{{/* The suffix in the name of the headless service. */}}
{{- define "quorate.headless" -}}
{{ ternary "-peers" "-headless" (empty (include "quorate.hasBitnamiNames" .)) }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.fullname" . }}{{ include "quorate.headless" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "quorate.releaseLabels" -}}
app.kubernetes.io/name: {{ include "quorate.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorate.memberLabels" -}}
{{ include "quorate.releaseLabels" . }}
app.kubernetes.io/component: member
{{- end }}

{{- define "quorate.labels" -}}
{{ include "quorate.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ print .Chart.Name "-" .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Takes the root context, the suffix of the name, and optionally further labels. */}}
{{- define "quorate.metadata" -}}
{{- $root := first . -}}
name: {{ include "quorate.fullname" $root }}{{ index . 1 }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- $labels := include "quorate.labels" $root | fromYaml }}
  {{- range concat (slice . 2) (list $root.Values.commonLabels) }}
  {{- $labels = merge $labels (. | default dict) }}
  {{- end }}
  {{- toYaml $labels | nindent 2 }}
{{- end }}

{{/*
Yields a text if the members serve clients over TLS. A change locks out the existing clients, so
`auto` keeps the choice of an installed release, and never guesses it.
*/}}
{{- define "quorate.hasClientTLS" -}}
{{- $choice := .Values.auth.client.secureTransport }}
{{- if not (kindIs "bool" $choice) }}
{{- $name := include "quorate.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $installed := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $advice := "set auth.client.secureTransport to true for a new release, or to the current choice of an installed one" }}
{{- $choice = false }}
{{- if $installed }}
{{- $listener := dict "name" "QUORATE_LISTEN_CLIENT_URLS" "value" "https://0.0.0.0:2379" }}
{{- range $installed.spec.template.spec.containers }}
{{- $choice = or $choice (has $listener (.env | default list)) }}
{{- end }}
{{- else if eq .Chart.Name "etcd" }}
{{- /* The parent charts connect without TLS. */}}
{{- else if not (lookup "apps/v1" "StatefulSet" $namespace "") }}
{{- /* A cluster returns even an empty list as an object, so this run has no cluster. */}}
{{- fail (print "the chart cannot look up whether this release has TLS for clients, as under 'helm template' or Argo CD; " $advice) }}
{{- else if lookup "v1" "ConfigMap" $namespace $name }}
{{- fail (print "the chart cannot look up whether this release has TLS for clients, because its StatefulSet is missing; " $advice) }}
{{- else }}
{{- $choice = true }}
{{- end }}
{{- end }}
{{- ternary "true" "" $choice }}
{{- end }}

{{- define "quorate.clientScheme" -}}
{{ ternary "http" "https" (empty (include "quorate.hasClientTLS" .)) }}
{{- end }}

{{/*
The members store each other's URLs, so an installed release keeps its scheme. `helm template`
cannot read that scheme. There, the hook and the members refuse a change.
*/}}
{{- define "quorate.peerScheme" -}}
{{- $stored := lookup "v1" "ConfigMap" .Release.Namespace (include "quorate.fullname" .) }}
{{- dig "data" "peer-scheme" (ternary "https" "http" .Values.auth.peer.secureTransport) $stored }}
{{- end }}

{{/*
Takes the root context and `server`, `peer`, `root`, `password` or `backup`. A third argument
replaces auth.renewal. The generated Secrets are immutable, so each renewal has new names.
*/}}
{{- define "quorate.secret" -}}
{{- $root := first . }}
{{- $kind := index . 1 }}
{{- $auth := $root.Values.auth }}
{{- $renewal := index (append . (int $auth.renewal)) 2 | int }}
{{- $name := print (include "quorate.fullname" $root) "-" $kind }}
{{- if and (eq $kind "password") (include "quorate.hasBitnamiNames" $root) }}
{{- $name = include "quorate.fullname" $root }}
{{- else if and $renewal (has $kind (list "server" "root" "peer")) }}
{{- $name = print $name "-" $renewal }}
{{- end }}
{{- $own := dict "server" $auth.client.existingSecret "root" $auth.client.existingRootSecret
  "peer" $auth.peer.existingSecret "password" $auth.rbac.existingSecret
  "backup" $root.Values.backup.existingKeySecret }}
{{- get $own $kind | default $name }}
{{- end }}

{{- define "quorate.passwordReference" -}}
name: {{ include "quorate.secret" (list . "password") }}
key: {{ include "quorate.passwordKey" . }}
{{- end }}

{{- define "quorate.passwordKey" -}}
{{- $prefix := ternary "" "etcd-" (empty (include "quorate.hasBitnamiNames" .)) }}
{{- .Values.auth.rbac.existingSecretPasswordKey | default (print $prefix "root-password") }}
{{- end }}

{{/*
The certificates that the chart or cert-manager issues, by their CA. Clients and peers have
separate CAs, so that no client can act as a member.
*/}}
{{- define "quorate.certificates" -}}
{{- $name := include "quorate.fullname" . }}
{{- $pods := print "*." (include "quorate.domain" .) }}
{{- $service := print $name "." .Release.Namespace }}
{{- with .Values.auth.client }}
{{- if and (include "quorate.hasClientTLS" $) (not .existingSecret) }}
client-ca:
  server:
    commonName: quorate server
    dnsNames:
      {{- $domain := $.Values.clusterDomain }}
      {{- $names := list $pods (print $pods "." $domain) $name $service (print $service ".svc")
        (print $service ".svc." $domain) "localhost" }}
      {{- concat $names .extraDnsNames | toYaml | nindent 6 }}
    ipAddresses: [127.0.0.1]
    usages: [digital signature, server auth]
  {{- if and .enableAuthentication (not .existingRootSecret) }}
  root:
    commonName: root
    usages: [digital signature, client auth]
  {{- end }}
{{- end }}
{{- end }}
{{- if and (eq (include "quorate.peerScheme" .) "https") (not .Values.auth.peer.existingSecret) }}
peer-ca:
  peer:
    commonName: quorate peer
    dnsNames: [{{ quote $pods }}]
    usages: [digital signature, server auth, client auth]
{{- end }}
{{- end }}

{{/*
Yields POD/NUMBER if a pod is asked to force a new cluster. With `--reuse-values`, the values of an
earlier chart replace the defaults, so any of these may be missing.
*/}}
{{- define "quorate.survivor" -}}
{{- with .Values.startFromSurvivor }}
{{- if .pod }}{{ .pod }}/{{ .request | default 1 | int64 }}{{ end }}
{{- end }}
{{- end }}

{{/* The fields that the pods of the members and of the hook share. */}}
{{- define "quorate.pod" -}}
# The variables of a service with the name `quorate` would look like settings.
enableServiceLinks: false
# The names of the members have three dots, and need the search list. musl skips that list for a
# name with at least `ndots` dots.
dnsConfig:
  options:
    - {name: ndots, value: "5"}
{{- if .Values.podSecurityContext.enabled }}
securityContext: {{- omit .Values.podSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end }}
{{- with concat (.Values.global.imagePullSecrets | default list) .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "map" . }}{{ .name }}{{ else }}{{ . }}{{ end }}
  {{- end }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ dict $field . | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the root context and a script. Ends with the variables that both scripts read. */}}
{{- define "quorate.container" -}}
{{- $root := first . }}
{{- with $root.Values.image -}}
{{- $tag := print ":" (.tag | default $root.Chart.AppVersion) }}
{{- $registry := $root.Values.global.imageRegistry | default .registry }}
{{- $version := ternary $tag (print "@" .digest) (empty .digest) -}}
image: {{ print (list $registry .repository | compact | join "/") $version | quote }}
imagePullPolicy: {{ .pullPolicy }}
{{- end }}
{{- if $root.Values.containerSecurityContext.enabled }}
securityContext: {{- omit $root.Values.containerSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end }}
command:
  - /bin/sh
  - -c
  - |
    {{- $root.Files.Get (last .) | trim | nindent 4 }}
env:
  - name: NAME
    value: {{ include "quorate.fullname" $root }}
  - name: DOMAIN
    value: {{ include "quorate.domain" $root }}
  - name: PEER_SCHEME
    value: {{ include "quorate.peerScheme" $root }}
{{- end }}
