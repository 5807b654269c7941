{{- /* Rejects the values that values.schema.json cannot. Renders nothing. */}}
{{- $name := include "chronik.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $secured := .Values.security.enabled }}

{{- /* A Service name has at most 63 characters, and the longest suffix is -100-external. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,49}$" $name) }}
{{- fail (printf "%s cannot be the name of a Service: choose a release name or override that begins with a letter, has no dots, and keeps this name within 50 characters" $name) }}
{{- end }}

{{- if eq $replicas 2 }}
{{- fail "replicas is 2, but a cluster of two nodes is unavailable while either is down: use 1, or 3 and more" }}
{{- end }}

{{- range .Values.removedNodes }}
{{- if le (int .) $replicas }}
{{- fail (printf "removedNodes lists node %d, which replicas=%d would run: lower replicas, or delete the node's old PersistentVolumeClaim and take it off the list (--set-json 'removedNodes=[]')" (int .) $replicas) }}
{{- end }}
{{- end }}

{{- if and .Values.config (regexMatch "(?m)^\\s*\\[kafka\\]" .Values.nodeFile) }}
{{- fail "nodeFile has a [kafka] table, and config is set too: move the table's entries to config" }}
{{- end }}

{{- if and .Values.rackFromZone (regexMatch "(?m)^\\s*rack\\s*=" .Values.nodeFile) }}
{{- fail "nodeFile sets a rack, and rackFromZone is set too: remove one of them" }}
{{- end }}

{{- range $key := list "app.kubernetes.io/name" "app.kubernetes.io/instance" }}
{{- range $value := list "podLabels" "commonLabels" }}
{{- if hasKey (get $.Values $value | default dict) $key }}
{{- fail (printf "%s sets %s, by which the StatefulSet selects its pods: remove it" $value $key) }}
{{- end }}
{{- end }}
{{- end }}

{{- range $key := list "tlsSecret" "usersSecret" }}
{{- if and $secured (not (get $.Values.security $key)) }}
{{- fail (printf "security.enabled needs security.%s: set it to the name of a Secret" $key) }}
{{- else if and (not $secured) (get $.Values.security $key) }}
{{- fail (printf "security.%s is set, but the cluster would not be secured: set security.enabled=true" $key) }}
{{- end }}
{{- end }}

{{- with .Values.external }}
{{- if .enabled }}
{{- if ne (len .nodes) $replicas }}
{{- fail (printf "external.nodes has %d entries, but replicas is %d: list one host and port for each node" (len .nodes) $replicas) }}
{{- end }}
{{- if not (or $secured .allowInsecure) }}
{{- fail "external.enabled would give everyone who reaches the addresses full access: set security.enabled=true, or external.allowInsecure=true" }}
{{- end }}
{{- $seen := list }}
{{- range .nodes }}
{{- $address := eq $.Values.external.type "NodePort" | ternary (printf "the node port %d" (int .port)) (printf "%s:%d" .host (int .port)) }}
{{- if has $address $seen }}
{{- fail (printf "external.nodes has %s twice: give each node its own" $address) }}
{{- end }}
{{- $seen = append $seen $address }}
{{- end }}
{{- end }}
{{- end }}

{{- with .Values.console }}
{{- if and .service (not .enabled) }}
{{- fail "console.service needs the console: set console.enabled=true" }}
{{- end }}
{{- if and .service (not (or $secured .allowInsecure)) }}
{{- fail "console.service would give everyone who reaches the Service full access: set security.enabled=true, or console.allowInsecure=true" }}
{{- end }}
{{- end }}

{{- if and .Values.podMonitor.enabled $secured (not .Values.podMonitor.credentialsSecret) }}
{{- fail "the metrics of a secured cluster need authentication: set podMonitor.credentialsSecret to the name of a Secret with username and password" }}
{{- end }}
