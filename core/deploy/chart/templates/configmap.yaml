{{- /* One node file per node. All pods have the same variables, so the settings that differ are here. */}}
{{- define "chronik.nodeFiles" }}
{{- range $index := until (int .Values.replicas) }}
node-{{ add1 $index }}.toml: |
  # Node {{ add1 $index }}. The variables of the container override this file.
  {{- with $.Values.nodeFile }}
  {{- . | trim | nindent 2 }}
  {{- end }}
  {{- with $.Values.config }}

  [kafka]
  {{- range $key, $value := . }}
  {{ toJson $key }} = {{ toJson $value }}
  {{- end }}
  {{- end }}
  {{- if and $.Values.external.enabled (lt $index (len $.Values.external.nodes)) }}
  {{- $node := index $.Values.external.nodes $index }}

  [listeners.EXTERNAL]
  bind = "0.0.0.0:9094"
  advertise = "{{ $node.host }}:{{ int $node.port }}"
  {{- if $.Values.security.enabled }}
  security_protocol = "SASL_SSL"
  sasl_mechanisms = ["SCRAM-SHA-512"]
  {{- end }}
  {{- end }}
{{- end }}
{{- end -}}

{{- /* Helm deletes a hook before it creates it, so an upgrade that fails in between would take the files from the running pods. */}}
{{- if not (and .Release.IsUpgrade (lookup "v1" "ConfigMap" .Release.Namespace (include "chronik.nodeFilesName" .))) }}
# Each version of the node files has its own ConfigMap. A pod that a rollout has not reached therefore restarts with the
# settings that it had, even if the new ones are invalid. As a hook, it outlives later upgrades and `--cleanup-on-fail`.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "chronik.nodeFilesName" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "1"
    chronik/secured: {{ .Values.security.enabled | quote }}
immutable: true
data:
  {{- include "chronik.nodeFiles" . | trim | nindent 2 }}
{{- end }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (include "chronik.name" .) }}
{{- if and (hasKey (.data | default dict) "node-1.toml") (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name) }}
---
# The node files of a chart that had only one ConfigMap, for the pods that still use them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .metadata.name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" $ | nindent 4 }}
data:
  {{- toYaml .data | nindent 2 }}
{{- end }}
{{- end }}
