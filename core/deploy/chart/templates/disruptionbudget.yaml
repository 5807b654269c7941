{{- if gt (int .Values.replicas) 1 -}}
# A partition with three replicas needs two of them, however many nodes the cluster has.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "chronik.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "chronik.selector" . | nindent 6 }}
{{- end }}
