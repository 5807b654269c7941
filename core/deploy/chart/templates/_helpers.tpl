{{/* Name of the StatefulSet and of the bootstrap Service, and the prefix of all other names. */}}
{{- define "chronik.name" -}}
{{- $suffix := .Values.nameOverride | default .Chart.Name }}
{{- $isImplied := or (eq $suffix .Release.Name) (and (eq $suffix "chronik") (contains $suffix .Release.Name)) }}
{{- .Values.fullnameOverride | default ($isImplied | ternary .Release.Name (printf "%s-%s" .Release.Name $suffix)) }}
{{- end }}

{{/* DNS suffix of the Services. */}}
{{- define "chronik.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* DNS suffix of the pods. */}}
{{- define "chronik.nodeDomain" -}}
{{ include "chronik.name" . }}-nodes.{{ include "chronik.domain" . }}
{{- end }}

{{- define "chronik.kafkaPort" -}}
{{ .Values.security.enabled | ternary 9093 9092 }}
{{- end }}

{{/* Two clusters in one release differ in an override or an alias, so that is part of the selector. */}}
{{- define "chronik.selector" -}}
app.kubernetes.io/name: {{ .Values.fullnameOverride | default .Values.nameOverride | default .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "chronik.labels" -}}
{{ include "chronik.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Name of the ConfigMap with the node files. It changes with their content. */}}
{{- define "chronik.nodeFilesName" -}}
{{ include "chronik.name" . }}-{{ include "chronik.nodeFiles" . | sha256sum | trunc 10 }}
{{- end }}

{{/* Changes whenever the pods have to restart. */}}
{{- define "chronik.podChecksum" -}}
{{ include "chronik.pod" . | fromYaml | toJson | sha256sum }}
{{- end }}

{{/* Changes with whatever could keep a pod from starting. The number of nodes cannot. */}}
{{- define "chronik.settingsChecksum" -}}
{{- $oneNode := dict "Values" (set (deepCopy .Values) "replicas" 1) "Release" .Release "Chart" .Chart }}
{{- (include "chronik.pod" $oneNode | fromYaml).spec | toJson | sha256sum }}
{{- end }}

{{/* The value of CHRONIK_PEERS. */}}
{{- define "chronik.peers" -}}
{{- $peers := list }}
{{- range $id := untilStep 1 (add1 .Values.replicas | int) 1 }}
{{- $host := printf "%s-%d.%s" (include "chronik.name" $) $id (include "chronik.nodeDomain" $) }}
{{- $peers = append $peers (printf "%d=%s:%s,%s:5001" $id $host (include "chronik.kafkaPort" $) $host) }}
{{- end }}
{{- join ";" $peers }}
{{- end }}

{{/* The console's variables, without their common prefix. */}}
{{- define "chronik.consoleVariables" -}}
{{- $console := .Values.console }}
{{- if $console.enabled }}
CONSOLE: {{ $console.service | ternary "0.0.0.0" "127.0.0.1" }}:9680
{{- $hosts := $console.hosts }}
{{- if $console.service }}
{{- $service := printf "%s-console" (include "chronik.name" .) }}
{{- range list "" (print "." .Release.Namespace) (print "." .Release.Namespace ".svc") (print "." (include "chronik.domain" .)) }}
{{- $hosts = append $hosts (print $service .) }}
{{- end }}
{{- end }}
{{- with $hosts }}
CONSOLE_HOSTS: {{ join "," . | quote }}
{{- end }}
{{- if .Values.security.enabled }}
TLS_CONSOLE: true
{{- else if $console.service }}
CONSOLE_ALLOW_INSECURE: true
{{- end }}
{{- if $console.readOnly }}
CONSOLE_READ_ONLY: true
{{- end }}
{{- end }}
{{- end }}

{{/* Prints "true" for a pod that is ready and not being deleted. */}}
{{- define "chronik.isReady" -}}
{{- range dig "status" "conditions" list . }}
{{- if and (eq .type "Ready") (eq .status "True") (not (dig "metadata" "deletionTimestamp" "" $)) }}true{{ end }}
{{- end }}
{{- end }}

{{/* The values of the volume claim template, which Kubernetes lets no upgrade change. */}}
{{- define "chronik.storage" -}}
size={{ .Values.storage.size }},className={{ .Values.storage.className }}
{{- end }}

{{/* Helm lets a release manage an object that it has not created if the object has these annotations. */}}
{{- define "chronik.owner" -}}
meta.helm.sh/release-name: {{ .Release.Name | quote }}
meta.helm.sh/release-namespace: {{ .Release.Namespace | quote }}
{{- end }}

{{/* The end of the names in rollback-guard.yaml. It changes with the values that no rollback may change. */}}
{{- define "chronik.guardSuffix" -}}
{{- $values := list (include "chronik.storage" .) }}
{{- range .Values.external.enabled | ternary .Values.external.nodes list }}
{{- $values = append $values (printf "%s:%d" $.Values.external.type (int .port)) }}
{{- end -}}
-nodes-or-other-ports-or-storage-{{ toJson $values | sha256sum | trunc 10 }}
{{- end }}

{{- define "chronik.guardName" -}}
{{ include "chronik.name" .root }}-no-rollback-to-fewer-than-{{ .id }}{{ include "chronik.guardSuffix" .root }}
{{- end }}
