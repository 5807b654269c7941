{{- $name := include "chronik.name" . -}}
# The DNS names of the nodes. A new cluster forms only when all nodes reach each other, and no node is ready before
# that, so the names must not wait for readiness.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "chronik.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: {{ include "chronik.kafkaPort" . }}, targetPort: kafka}
    - {name: raft, port: 5001, targetPort: raft}
    - {name: admin, port: 9644, targetPort: admin}
---
# The bootstrap address of clients inside Kubernetes.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" . | nindent 4 }}
  annotations:
    chronik/rollback-guard: {{ include "chronik.guardName" (dict "root" . "id" (add1 .Values.replicas)) }}
spec:
  selector:
    {{- include "chronik.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: {{ include "chronik.kafkaPort" . }}, targetPort: kafka}
    {{- if (.Values.registry).enabled }}
    - {name: registry, port: 8081, targetPort: registry}
    {{- end }}
{{- if .Values.console.service }}
---
# A console session belongs to one node, so a browser must keep reaching the same pod.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-console
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" . | nindent 4 }}
spec:
  sessionAffinity: ClientIP
  selector:
    {{- include "chronik.selector" . | nindent 4 }}
  ports:
    - {name: console, port: 9680, targetPort: console}
{{- end }}
