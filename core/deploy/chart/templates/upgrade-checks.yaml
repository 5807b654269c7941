{{- /* Rejects an upgrade that would stop the cluster. Renders nothing. Under `helm template`, `lookup` finds nothing. */}}
{{- $name := include "chronik.name" . }}
{{- $replicas := int .Values.replicas }}

{{- /* The StatefulSet is missing while the volumes are enlarged, and has no pods during a recovery. */}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $nodeCount := dig "spec" "replicas" 0 $set | int }}
{{- if not $nodeCount }}
{{- $prefix := printf "data-%s-" $name }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if and (hasPrefix $prefix .metadata.name) (eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" .) $.Release.Name) }}
{{- $nodeCount = max $nodeCount (trimPrefix $prefix .metadata.name | atoi) | int }}
{{- end }}
{{- end }}
{{- end }}

{{- $removed := list }}
{{- range $.Values.removedNodes }}
{{- $removed = append $removed (int .) }}
{{- end }}
{{- range $id := untilStep (add1 $replicas | int) (add1 $nodeCount | int) 1 }}
{{- if not (has $id $removed) }}
{{- fail (printf "replicas=%d would delete the pod of node %d, which may still hold replicas: keep the number of replicas, or run `chronik-server cluster drain %d` and `chronik-server cluster remove %d`, then add %d to removedNodes" $replicas $id $id $id $id) }}
{{- end }}
{{- /* A removed node never becomes ready. The list may be left over from before a rollback. */}}
{{- if include "chronik.isReady" (lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $id)) }}
{{- fail (printf "removedNodes lists node %d, but its pod is ready, so it is a member of the cluster: run `chronik-server cluster drain %d` and `chronik-server cluster remove %d`, and wait until the pod is no longer ready" $id $id $id) }}
{{- end }}
{{- end }}

{{- /* Kubernetes would refuse this only after Helm has changed the other objects. */}}
{{- with dig "metadata" "annotations" "chronik/storage" "" $set }}
{{- if ne . (include "chronik.storage" $) }}
{{- fail (printf "an upgrade cannot change storage (%s) while the StatefulSet exists: restore the values, or follow \"enlarge the volumes\" in the manual" .) }}
{{- end }}
{{- end }}

{{- with lookup "v1" "Service" .Release.Namespace $name }}
{{- if ne (first .spec.ports).port (include "chronik.kafkaPort" $ | atoi) }}
{{- fail "security.enabled cannot change in a running cluster, because a restarted node could not connect to the others: install a second release, and mirror the topics to it" }}
{{- end }}

{{- range dig "spec" "template" "spec" "containers" list $set | default (dig "spec" "containers" list (lookup "v1" "Pod" $.Release.Namespace (print $name "-1"))) }}
{{- range .env }}
{{- if and (eq .name "CHRONIK_PEERS") (contains (printf "-nodes.%s.svc." $.Release.Namespace) (.value | default "")) (not (contains (printf "%s:" (include "chronik.nodeDomain" $)) .value)) }}
{{- fail "clusterDomain cannot change in a running cluster, because the nodes would not find each other: restore it" }}
{{- end }}
{{- end }}
{{- end }}

{{- if ne (toJson .spec.selector) (include "chronik.selector" $ | fromYaml | toJson) }}
{{- fail "this upgrade would make the Services select other pods than the running ones: restore nameOverride and fullnameOverride" }}
{{- end }}

{{- /* A rollout descends from the highest id, and Kubernetes may stop a pod while one with a lower id is down. */}}
{{- $isChanged := ne (dig "metadata" "annotations" "chronik/pod-checksum" "" $set) (include "chronik.podChecksum" $) }}
{{- if and (not $.Values.holdRollout) (or $isChanged (eq (dig "spec" "updateStrategy" "type" "" $set) "OnDelete")) }}
{{- $down := "" }}
{{- range $id := untilStep 1 (min $replicas $nodeCount | add1 | int) 1 }}
{{- if not (include "chronik.isReady" (lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $id))) }}
{{- $down = printf "%s-%d" $name $id }}
{{- else if $down }}
{{- fail (printf "the pod %s is not ready, and this upgrade would also stop %s-%d, which can cost partitions their majority: wait until it is ready. If it needs the new values for that, upgrade with holdRollout=true, delete that pod, and upgrade with holdRollout=false once it is ready" $down $name $id) }}
{{- end }}
{{- end }}
{{- end }}

{{- else }}
{{- /* The ConfigMaps that `helm uninstall` has kept say how the kept volumes were used. */}}
{{- $earlier := list }}
{{- range (lookup "v1" "ConfigMap" $.Release.Namespace "").items }}
{{- if regexMatch (printf "^%s-[0-9a-f]{10}$" (regexQuoteMeta $name)) .metadata.name }}
{{- $earlier = append $earlier (dig "metadata" "annotations" "chronik/secured" "" .) | compact }}
{{- end }}
{{- end }}
{{- if and $nodeCount $earlier (not (has (toString $.Values.security.enabled) $earlier)) }}
{{- fail "security.enabled cannot change on the volumes of an earlier installation: install with its value, or under another name" }}
{{- end }}

{{- if $.Release.IsUpgrade }}
{{- /* Helm would replace the StatefulSet with one that has empty volumes. A chart's alias is its name. */}}
{{- range (lookup "v1" "Service" $.Release.Namespace "").items }}
{{- $isOurs := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
{{- $isThisChart := regexMatch (printf "^%s-[0-9]+[.]" (regexQuoteMeta $.Chart.Name)) (dig "metadata" "labels" "helm.sh/chart" "" .) }}
{{- $portNames := list }}
{{- range .spec.ports }}
{{- $portNames = append $portNames .name }}
{{- end }}
{{- $other := trimSuffix "-nodes" .metadata.name }}
{{- $isCluster := and $isOurs (hasSuffix "-nodes" .metadata.name) (eq (toString $portNames) "[kafka raft admin]") }}
{{- if and $isCluster $isThisChart }}
{{- fail (printf "this upgrade would replace the cluster %s with an empty one named %s: restore nameOverride and fullnameOverride" $other $name) }}
{{- else if and $isCluster (ne (toString $.Values.addedCluster) $name) }}
{{- fail (printf "this upgrade would create an empty cluster named %s, and this release already has the cluster %s: if the alias of that one has changed, restore it. If both are to run, set addedCluster=%s for the new one" $name $other $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
