{{- if .Values.podMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "chronik.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- merge (include "chronik.labels" . | fromYaml) .Values.podMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "chronik.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.podMonitor.interval }}
      relabelings:
        # A pod's name, unlike its address, stays the same after a restart.
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
      {{- if .Values.security.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ include "chronik.name" . }}.{{ include "chronik.domain" . }}
        ca:
          secret: {name: {{ .Values.security.tlsSecret | quote }}, key: ca.crt}
      basicAuth:
        username: {name: {{ .Values.podMonitor.credentialsSecret | quote }}, key: username}
        password: {name: {{ .Values.podMonitor.credentialsSecret | quote }}, key: password}
      {{- end }}
{{- end }}
