{{/* The pod template of the StatefulSet. */}}
{{- define "chronik.pod" }}
{{- $name := include "chronik.name" . }}
{{- $host := printf "$(POD_NAME).%s" (include "chronik.nodeDomain" .) }}
{{- $secured := .Values.security.enabled }}
{{- $gracePeriod := .Values.terminationGracePeriodSeconds | default 60 | int }}
metadata:
  labels:
    {{- include "chronik.selector" . | nindent 4 }}
    {{- with .Values.podLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  terminationGracePeriodSeconds: {{ $gracePeriod }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- range $key := list "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" "topologySpreadConstraints" }}
  {{- with get $.Values $key }}
  {{- dict $key . | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  {{- with .Values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
  {{- with include "chronik.affinity" . | fromYaml }}
  affinity:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    {{- include "chronik.podSecurityContext" . | nindent 4 }}
  containers:
    - name: chronik
      {{- $image := printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) }}
      image: {{ list $image .Values.image.digest | compact | join "@" | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [chronik-server]
      args:
        - start
        - --config=/etc/chronik/nodes/node-$(CHRONIK_NODE_ID).toml
      env:
        # settings-check.yaml replaces the first two variables.
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: CHRONIK_NODE_ID
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
        {{- if .Values.rackFromZone }}
        - name: CHRONIK_RACK
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['topology.kubernetes.io/zone']
        {{- end }}
        - name: CHRONIK_DATA_DIR
          value: /var/lib/chronik/data
        # Always set, because a data directory would otherwise keep its number of shards when `cpus` changes.
        - name: CHRONIK_SHARDS
          value: {{ include "chronik.shards" . | quote }}
        - name: CHRONIK_PEERS
          value: {{ include "chronik.peers" . | quote }}
        # A single node also listens for other nodes, so that the cluster can grow.
        - name: CHRONIK_RAFT
          value: 0.0.0.0:5001
        - name: CHRONIK_ADMIN
          value: 0.0.0.0:9644
        {{- if $secured }}
        # Empty values turn off the image's plaintext listener.
        - name: CHRONIK_KAFKA
          value: ""
        - name: CHRONIK_ADVERTISE
          value: ""
        - name: CHRONIK_LISTENERS
          value: CLIENTS=0.0.0.0:9093,{{ $host }}:9093,security_protocol=SASL_SSL,sasl_mechanisms=SCRAM-SHA-512
        - name: CHRONIK_TLS_CERTIFICATE
          value: /etc/chronik/tls/tls.crt
        - name: CHRONIK_TLS_KEY
          value: /etc/chronik/tls/tls.key
        - name: CHRONIK_TLS_TRUSTED
          value: /etc/chronik/tls/ca.crt
        - name: CHRONIK_TLS_LINKS
          value: require
        # A new node must join before the others restart with a peer list that names it.
        - name: CHRONIK_TLS_JOINING
          value: "*.{{ include "chronik.nodeDomain" . }}"
        - name: CHRONIK_TLS_ADMIN
          value: "true"
        - name: CHRONIK_SUPER_USERS
          value: {{ join ";" .Values.security.superUsers | quote }}
        - name: CHRONIK_FIRST_USERS
          value: /etc/chronik/users/users
        {{- else }}
        - name: CHRONIK_KAFKA
          value: 0.0.0.0:9092
        - name: CHRONIK_ADVERTISE
          value: {{ $host }}:9092
        {{- end }}
        {{- range $suffix, $value := include "chronik.consoleVariables" . | fromYaml }}
        - name: CHRONIK_{{ $suffix }}
          value: {{ quote $value }}
        {{- end }}
        {{- if (.Values.registry).enabled }}
        - {name: CHRONIK_REGISTRY, value: "0.0.0.0:8081"}
        - {name: CHRONIK_TLS_REGISTRY, value: {{ quote $secured }}}
        {{- end }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.envFrom }}
      envFrom:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      ports:
        - {name: kafka, containerPort: {{ include "chronik.kafkaPort" . }}}
        - {name: raft, containerPort: 5001}
        - {name: admin, containerPort: 9644}
        {{- if .Values.external.enabled }}
        - {name: external, containerPort: 9094}
        {{- end }}
        {{- if .Values.console.service }}
        - {name: console, containerPort: 9680}
        {{- end }}
        {{- if (.Values.registry).enabled }}
        - {name: registry, containerPort: 8081}
        {{- end }}
      # A node is live during recovery, so it needs no startup probe. Both checks wait a second for the shards.
      livenessProbe:
        httpGet: {path: /health/live, port: admin, scheme: {{ $secured | ternary "HTTPS" "HTTP" }}}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      # A node is ready once its replicas are in sync, which paces a rolling restart.
      readinessProbe:
        httpGet: {path: /health/ready, port: admin, scheme: {{ $secured | ternary "HTTPS" "HTTP" }}}
        periodSeconds: 5
        timeoutSeconds: 5
        failureThreshold: 3
      # Kubernetes can stop this pod while another one is restarting, as after a rollback during a rollout. The node needs the last
      # 15 seconds to stop.
      lifecycle:
        preStop:
          httpGet:
            path: /health/safe-to-stop?wait_s={{ sub $gracePeriod 15 | min 3600 }}
            port: admin
            scheme: {{ $secured | ternary "HTTPS" "HTTP" }}
      resources:
        {{- include "chronik.resources" . | nindent 8 }}
      securityContext:
        {{- include "chronik.securityContext" . | nindent 8 }}
      terminationMessagePolicy: FallbackToLogsOnError
      volumeMounts:
        - {name: data, mountPath: /var/lib/chronik}
        - {name: node-files, mountPath: /etc/chronik/nodes, readOnly: true}
        {{- if $secured }}
        - {name: tls, mountPath: /etc/chronik/tls, readOnly: true}
        - {name: users, mountPath: /etc/chronik/users, readOnly: true}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - name: node-files
      configMap: {name: {{ include "chronik.nodeFilesName" . }}}
    {{- if $secured }}
    # 288 is the mode 0440.
    - name: tls
      secret: {secretName: {{ .Values.security.tlsSecret | quote }}, defaultMode: 288}
    - name: users
      secret: {secretName: {{ .Values.security.usersSecret | quote }}, defaultMode: 288}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

{{/* The node derives its memory budget from the limit, so there always is one. */}}
{{- define "chronik.resources" }}
{{- $whole := dict "cpu" (int .Values.cpus) "memory" .Values.memory }}
{{- $resources := deepCopy (.Values.resources | default (dict "requests" $whole "limits" $whole)) }}
{{- $memory := ($resources.limits).memory | default ($resources.requests).memory | default .Values.memory }}
{{- mergeOverwrite $resources (dict "limits" (dict "memory" $memory)) | toYaml }}
{{- end }}

{{- define "chronik.shards" }}
{{- $quantity := ((.Values.resources).limits).cpu | default ((.Values.resources).requests).cpu | default .Values.cpus | toString }}
{{- $cpus := divf (trimSuffix "m" $quantity) (hasSuffix "m" $quantity | ternary 1000 1) | floor | int }}
{{- int .Values.shards | default (le $cpus 2 | ternary 1 $cpus) }}
{{- end }}

{{- define "chronik.affinity" }}
{{- $affinity := deepCopy (.Values.affinity | default dict) }}
{{- if .Values.onePodPerHost }}
{{- $key := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $ownHost := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "chronik.selector" . | fromYaml)) }}
{{- $anti := $affinity.podAntiAffinity | default dict }}
{{- $_ := set $affinity "podAntiAffinity" (set $anti $key (append (get $anti $key | default list) $ownHost)) }}
{{- end }}
{{- toYaml $affinity }}
{{- end }}

{{- define "chronik.podSecurityContext" }}
{{- $profile := dict "type" "RuntimeDefault" }}
{{- with .Values.seccompProfile }}
{{- $profile = dict "type" "Localhost" "localhostProfile" . }}
{{- end }}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" $profile }}
{{- if not .Values.assignedUser }}
{{- $_ := merge $context (dict "runAsUser" 999 "runAsGroup" 999 "fsGroup" 999) }}
{{- end }}
{{- include "chronik.override" (list $context .Values.podSecurityContext) }}
{{- end }}

{{- define "chronik.securityContext" }}
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
{{- include "chronik.override" (list $context .Values.securityContext) }}
{{- end }}

{{/* The first map with the entries of the second. Unlike `merge`, this also takes `false` and 0. */}}
{{- define "chronik.override" }}
{{- $result := first . }}
{{- range $key, $value := last . }}
{{- $_ := set $result $key $value }}
{{- end }}
{{- toYaml $result }}
{{- end }}
