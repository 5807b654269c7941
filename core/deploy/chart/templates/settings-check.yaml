{{- /*
Tries new settings in a pod of their own, before Helm changes the StatefulSet. A rollout would stop at the first pod that fails, but
Kubernetes gives the new template to every pod that it recreates meanwhile.

The pod is that of node 1, with an empty volume, no ports and no labels by which the chart selects nodes.
*/}}
{{- $name := include "chronik.name" . }}
{{- $running := dig "metadata" "annotations" "chronik/settings-checksum" "" (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- if and .Release.IsUpgrade (not .Values.skipSettingsCheck) (ne $running (include "chronik.settingsChecksum" .)) }}
{{- $pod := include "chronik.pod" . | fromYaml }}
{{- $container := omit (first $pod.spec.containers) "ports" "livenessProbe" "readinessProbe" "lifecycle" }}
{{- $identity := list (dict "name" "POD_NAME" "value" (print $name "-1")) (dict "name" "CHRONIK_NODE_ID" "value" "1") }}
{{- $_ := set $container "env" (concat $identity (slice $container.env 2)) }}
{{- $_ := set $container "args" (append $container.args "--check") }}
{{- /* The hosts may have no room for another node. */}}
{{- $_ := set $container.resources "requests" (dict "cpu" "10m" "memory" "64Mi") }}
{{- $spec := omit $pod.spec "affinity" "topologySpreadConstraints" }}
{{- with ($pod.spec.affinity).nodeAffinity }}
{{- $_ := set $spec "affinity" (dict "nodeAffinity" .) }}
{{- end }}
{{- $_ := set $spec "containers" (list $container) }}
{{- $_ := set $spec "volumes" (append $spec.volumes (dict "name" "data" "emptyDir" dict)) }}
{{- $_ := set $spec "restartPolicy" "Never" }}
{{- $_ := set $spec "activeDeadlineSeconds" 240 }}
{{- /* The proxy of a service mesh would keep the pod from ending. */}}
{{- $labels := dict "app.kubernetes.io/name" "chronik-check" "sidecar.istio.io/inject" "false" }}
{{- $annotations := dict "linkerd.io/inject" "disabled" }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-settings-check
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- merge $labels $pod.metadata.labels (include "chronik.labels" . | fromYaml) | toYaml | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    {{- merge $annotations ($pod.metadata.annotations | default dict) | toYaml | nindent 4 }}
spec:
  {{- toYaml $spec | nindent 2 }}
{{- end }}
