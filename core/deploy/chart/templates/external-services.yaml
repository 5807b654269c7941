{{- /*
The external address of each node. A node can lead partitions before it is ready.

`--cleanup-on-fail` deletes whatever a failed upgrade has created, while the new pods go on advertising these addresses. A Service that an
upgrade adds is therefore created by a hook. Later revisions manage it, but mark it to be kept, because a rollback to that first one would
delete it. Other hooks delete it once its node or the release is gone.
*/}}
{{- $name := include "chronik.name" . }}
{{- $isRunning := and .Release.IsUpgrade (lookup "v1" "Service" .Release.Namespace $name) }}
{{- $type := .Values.external.type }}
{{- $nodes := .Values.external.enabled | ternary .Values.external.nodes list }}
{{- $ports := list }}
{{- range $nodes }}
{{- $ports = append $ports (int .port) }}
{{- end }}

{{- /* Helm deletes the object of this name, creates this one, and deletes it again. */}}
{{- define "chronik.deleteService" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}
  namespace: {{ .root.Release.Namespace | quote }}
  annotations:
    helm.sh/hook: {{ .event }}
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  clusterIP: None
{{- end }}

{{- range $index, $node := $nodes }}
{{- $pod := printf "%s-%d" $name (add1 $index) }}
{{- $live := lookup "v1" "Service" $.Release.Namespace (print $pod "-external") }}
{{- $annotations := deepCopy ($node.annotations | default dict) }}
{{- $isAdded := and $isRunning (not $live) }}
{{- if $isAdded }}
{{- $_ := merge $annotations (dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-weight" "3") (include "chronik.owner" $ | fromYaml) }}
{{- end }}
{{- if or $isAdded (dig "metadata" "annotations" "chronik/added-by-hook" "" $live) }}
{{- $_ := merge $annotations (dict "chronik/added-by-hook" "true" "helm.sh/resource-policy" "keep") }}
{{- include "chronik.deleteService" (dict "root" $ "name" (print $pod "-external") "event" "post-delete") }}
{{- end }}

{{- /* If Kubernetes refuses a Service, Helm still restarts the pods with its port. A hook therefore tries a new port first. */}}
{{- $isNodePort := eq $type "NodePort" }}
{{- $livePorts := list }}
{{- range dig "spec" "ports" list $live }}
{{- $livePorts = append $livePorts ($isNodePort | ternary .nodePort .port | int) }}
{{- end }}
{{- if and $isRunning $live (not (has (int $node.port) $livePorts)) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-new-port
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" $ | nindent 4 }}
  annotations:
    {{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
    {{- merge $hook ($node.annotations | default dict) | toYaml | nindent 4 }}
spec:
  type: {{ $isNodePort | ternary "NodePort" "ClusterIP" }}
  ports:
    - port: {{ int $node.port }}
      {{- if $isNodePort }}
      nodePort: {{ int $node.port }}
      {{- end }}
{{- end }}

{{- /* A pod advertises its old port until the rollout reaches it, so that one stays open until the next upgrade. */}}
{{- $served := dict "external" (int $node.port) }}
{{- if eq (dig "spec" "type" "" $live) $type }}
{{- range dig "spec" "volumes" list (lookup "v1" "Pod" $.Release.Namespace $pod) }}
{{- if eq .name "node-files" }}
{{- $file := dig "data" (printf "node-%d.toml" (add1 $index)) "" (lookup "v1" "ConfigMap" $.Release.Namespace .configMap.name) }}
{{- $advertised := regexFind "\\[listeners.EXTERNAL\\]\nbind = .*\nadvertise = \".*:[0-9]+" $file | regexFind "[0-9]+$" | atoi }}
{{- if and $advertised (not (has $advertised ($isNodePort | ternary $ports (list (int $node.port))))) }}
{{- $_ := set $served "previous" $advertised }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-external
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" $ | nindent 4 }}
  {{- with $annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $type }}
  publishNotReadyAddresses: true
  selector:
    {{- include "chronik.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    {{- range $portName, $port := $served }}
    - name: {{ $portName }}
      port: {{ $port }}
      targetPort: external
      {{- if $isNodePort }}
      nodePort: {{ $port }}
      {{- end }}
    {{- end }}
{{- end }}

{{- if $isRunning }}
{{- range (lookup "v1" "Service" .Release.Namespace "").items }}
{{- $isOurs := regexMatch (printf "^%s-[0-9]+-external$" (regexQuoteMeta $name)) .metadata.name }}
{{- $id := .metadata.name | trimPrefix (print $name "-") | trimSuffix "-external" | atoi }}
{{- if and $isOurs (gt $id (len $nodes)) (dig "metadata" "annotations" "chronik/added-by-hook" "" .) }}
{{- include "chronik.deleteService" (dict "root" $ "name" .metadata.name "event" "post-upgrade,post-delete") }}
{{- else if regexMatch (printf "^%s-[0-9]+-new-port$" (regexQuoteMeta $name)) .metadata.name }}
{{- /* It has outlasted an upgrade that failed at another node's port. */}}
{{- include "chronik.deleteService" (dict "root" $ "name" .metadata.name "event" "pre-upgrade") }}
{{- end }}
{{- end }}
{{- end }}
