{{- /*
Refuses a `helm rollback` to a revision with fewer nodes, which would delete pods that still hold replicas.

A rollback applies a stored manifest and evaluates no template. Each node therefore has an immutable ConfigMap, and each
revision has a hook that writes the ConfigMap of the first node that it lacks. That write fails while the node exists,
before Helm has changed anything. The name is the only part of Helm's error that a chart can choose.

The nodes' ConfigMaps are hooks too, because `--cleanup-on-fail` would delete them while their pods go on running. They
are written last, so that an upgrade which fails the check of its settings leaves none behind.
*/}}
{{- define "chronik.guard" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "chronik.name" .root }}-no-rollback-to-fewer-than-{{ .id }}-nodes
  namespace: {{ .root.Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .events }}
    helm.sh/hook-delete-policy: {{ .policy }}
    helm.sh/hook-weight: {{ .weight | default 0 | quote }}
{{- end }}

{{- $replicas := int .Values.replicas }}
{{- include "chronik.guard" (dict "root" $ "id" (add1 $replicas) "events" "pre-rollback" "policy" "hook-succeeded") }}
data:
  reason: ""

{{- $prefix := printf "%s-no-rollback-to-fewer-than-" (include "chronik.name" .) }}
{{- $guarded := list }}
{{- range (lookup "v1" "ConfigMap" .Release.Namespace "").items }}
{{- if hasPrefix $prefix .metadata.name }}
{{- $guarded = append $guarded (.metadata.name | trimPrefix $prefix | trimSuffix "-nodes" | atoi) }}
{{- end }}
{{- end }}

{{- /* Helm deletes a hook before it creates it, so an upgrade that may fail in between leaves the existing ones alone. */}}
{{- range $id := untilStep 2 (add1 $replicas | int) 1 }}
{{- $events := has $id $guarded | ternary "pre-rollback" "pre-install,pre-upgrade,pre-rollback" }}
{{- include "chronik.guard" (dict "root" $ "id" $id "events" $events "policy" "before-hook-creation" "weight" 3) }}
immutable: true
data:
  reason: The rollback would delete the pod of node {{ $id }}. Use helm upgrade with the old values and the current replicas.
{{- end }}

{{- /* These hooks delete the ConfigMaps of nodes that were removed, or have never run. */}}
{{- range $id := $guarded }}
{{- if gt $id $replicas }}
{{- include "chronik.guard" (dict "root" $ "id" $id "events" "pre-install,pre-upgrade" "policy" "before-hook-creation,hook-succeeded") }}
{{- end }}
{{- end }}
