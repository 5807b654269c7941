{{- /*
Refuses a `helm rollback` to a revision with fewer nodes, which would delete pods that still hold replicas.

A rollback applies a stored manifest and evaluates no template. Each revision therefore has an immutable ConfigMap for
each node, and a hook that writes the ConfigMap of the first node that it lacks. That write fails while the node
exists, before Helm has changed anything. The name is the only part of Helm's error that a chart can choose.
*/}}
{{- $replicas := int .Values.replicas }}
{{- range $id := untilStep 2 (add $replicas 2 | int) 1 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "chronik.name" $ }}-no-rollback-to-fewer-than-{{ $id }}-nodes
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" $ | nindent 4 }}
{{- if le $id $replicas }}
immutable: true
data:
  reason: The rollback would delete the pod of node {{ $id }}. Use helm upgrade with the old values and the current replicas.
{{- else }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: hook-succeeded
data:
  reason: ""
{{- end }}
{{- end }}
