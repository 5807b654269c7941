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
