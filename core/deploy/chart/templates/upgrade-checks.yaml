{{- /* Rejects an upgrade that would stop the cluster. Renders nothing. Under `helm template`, `lookup` finds nothing. */}}
{{- $name := include "chronik.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $secured := .Values.security.enabled }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $removed := list }}
{{- range $.Values.removedNodes }}
{{- $removed = append $removed (int .) }}
{{- end }}
{{- range $id := untilStep (add1 $replicas | int) (add1 .spec.replicas | int) 1 }}
{{- if not (has $id $removed) }}
{{- fail (printf "replicas=%d would delete the pod of node %d, which may still hold replicas: run `chronik-server cluster drain %d` and `chronik-server cluster remove %d`, then add %d to removedNodes" $replicas $id $id $id $id) }}
{{- end }}
{{- end }}
{{- if ne (dig "metadata" "annotations" "chronik/secured" (toString $secured) .) (toString $secured) }}
{{- fail "security.enabled cannot change in a running cluster, because a restarted node could not connect to the others: install a second release, and mirror the topics to it" }}
{{- end }}

{{- if ne (toJson .spec.selector.matchLabels) (include "chronik.selector" $ | fromYaml | toJson) }}
{{- fail "this upgrade would make the Services select other pods than the running ones: restore nameOverride and fullnameOverride" }}
{{- end }}

{{- /* A rollout descends from the highest id, and Kubernetes may stop a pod while one with a lower id is down. */}}
{{- $isChanged := ne (dig "metadata" "annotations" "chronik/pod-checksum" "" .) (include "chronik.podChecksum" $) }}
{{- if and (not $.Values.holdRollout) (or $isChanged (eq .spec.updateStrategy.type "OnDelete")) }}
{{- $down := "" }}
{{- range $id := untilStep 1 (min $replicas .spec.replicas | add1 | int) 1 }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $id) }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list $pod }}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- if or (not $isReady) (dig "metadata" "deletionTimestamp" "" $pod) }}
{{- $down = printf "%s-%d" $name $id }}
{{- else if $down }}
{{- fail (printf "the pod %s is not ready, and this upgrade would also stop %s-%d, which can cost partitions their majority: wait until it is ready. If it needs the new values for that, upgrade with holdRollout=true, delete that pod, and upgrade with holdRollout=false once it is ready" $down $name $id) }}
{{- end }}
{{- end }}
{{- end }}

{{- else }}
{{- if $.Release.IsUpgrade }}
{{- /* Helm would replace the StatefulSet with one that has empty volumes. A chart's alias is its name. */}}
{{- range (lookup "apps/v1" "StatefulSet" $.Release.Namespace "").items }}
{{- $annotations := .metadata.annotations | default dict }}
{{- $isOurs := and (hasKey $annotations "chronik/secured") (eq (get $annotations "meta.helm.sh/release-name") $.Release.Name) }}
{{- if and $isOurs (eq (get $annotations "chronik/chart" | default $.Chart.Name) $.Chart.Name) }}
{{- fail (printf "this upgrade would replace the cluster %s with an empty one named %s: restore nameOverride and fullnameOverride" .metadata.name $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
