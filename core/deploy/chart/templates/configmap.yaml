{{- /* One node file per node. All pods have the same variables, so the settings that differ are here. */ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "chronik.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" . | nindent 4 }}
data:
  {{- range $index := until (int .Values.replicas) }}
  node-{{ add1 $index }}.toml: |
    # Node {{ add1 $index }}. The variables of the container override this file.
    {{- with $.Values.nodeFile }}
    {{- . | trim | nindent 4 }}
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
