{{- define "chronik.statefulSet" }}
{{- $name := include "chronik.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" . | nindent 4 }}
  annotations:
    chronik/secured: {{ .Values.security.enabled | quote }}
    chronik/storage: {{ include "chronik.storage" . | quote }}
    chronik/pod-checksum: {{ include "chronik.podChecksum" . | quote }}
    chronik/settings-checksum: {{ include "chronik.settingsChecksum" . | quote }}
spec:
  replicas: {{ int .Values.replicas }}
  ordinals:
    start: 1
  serviceName: {{ $name }}-nodes
  # A new cluster forms only when all of its nodes run. Updates still restart one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    {{- if .Values.holdRollout }}
    type: OnDelete
    rollingUpdate: null
    {{- else }}
    type: RollingUpdate
    rollingUpdate: {partition: 0}
    {{- end }}
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "chronik.selector" . | nindent 6 }}
  template:
    {{- include "chronik.pod" . | trim | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
{{- end -}}

{{ include "chronik.statefulSet" . }}

{{- /*
The StatefulSet is deleted without its pods to enlarge the volumes. `--cleanup-on-fail` deletes whatever a failed upgrade has created,
and would take the pods along, so a hook creates it first.
*/}}
{{- $name := include "chronik.name" . }}
{{- if and .Release.IsUpgrade (lookup "v1" "Service" .Release.Namespace $name) (not (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- $set := include "chronik.statefulSet" . | fromYaml }}
{{- $_ := merge $set.metadata.annotations (dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-weight" "4") (include "chronik.owner" . | fromYaml) }}
---
{{ toYaml $set }}
{{- end }}
