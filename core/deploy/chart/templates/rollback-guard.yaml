{{- /*
Refuses a `helm rollback` to a revision with fewer nodes, which would delete pods that still hold replicas.

A rollback applies a stored manifest and evaluates no template. Each node therefore has an immutable ConfigMap, and each
revision has a hook that writes the ConfigMap of the first node that it lacks. That write fails while the node exists,
before Helm has changed anything. The name is the only part of Helm's error that a chart can choose.

The nodes' ConfigMaps are hooks too, because `--cleanup-on-fail` would delete them while their pods go on running. They
are written last, so that an upgrade which fails the check of its settings leaves none behind.

A rollback to other external ports would close those that the pods advertise, and with other storage Kubernetes would refuse only the
StatefulSet. The names therefore depend on these values, and an upgrade that changes them writes the ConfigMap that the previous revision
tests. One hook tests everything, because Helm would not delete the ConfigMap of a first one when a second one fails.
*/}}
{{- define "chronik.guard" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .name | default (include "chronik.guardName" .) }}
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
{{- $suffix := include "chronik.guardSuffix" . }}
{{- $guarded := list }}
{{- range (lookup "v1" "ConfigMap" .Release.Namespace "").items }}
{{- if and (hasPrefix $prefix .metadata.name) (hasSuffix $suffix .metadata.name) }}
{{- $guarded = append $guarded (.metadata.name | trimPrefix $prefix | trimSuffix $suffix | atoi) }}
{{- end }}
{{- end }}

{{- /* Helm deletes a hook before it creates it, so an upgrade that may fail in between leaves the existing ones alone. */}}
{{- range $id := untilStep 2 (add1 $replicas | int) 1 }}
{{- $events := has $id $guarded | ternary "pre-rollback" "pre-install,pre-upgrade,pre-rollback" }}
{{- include "chronik.guard" (dict "root" $ "id" $id "events" $events "policy" "before-hook-creation" "weight" 4) }}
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

{{- $previous := dig "metadata" "annotations" "chronik/rollback-guard" "" (lookup "v1" "Service" .Release.Namespace (include "chronik.name" .)) }}
{{- if and $previous (not (hasSuffix $suffix $previous)) }}
{{- include "chronik.guard" (dict "root" $ "name" $previous "events" "pre-upgrade" "policy" "before-hook-creation" "weight" 5) }}
immutable: true
data:
  reason: A rollback cannot safely change the external ports or the storage. Use helm upgrade with the old values.
{{- end }}
