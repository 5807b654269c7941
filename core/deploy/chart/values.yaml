# The manual of this chart is core/docs/kubernetes.md. The chart has not run on Kubernetes yet.

# Number of nodes: 1, or 3 and more. Pod NAME-N is node N, counted from 1.
replicas: 3
# Ids of the nodes that `cluster drain` and `cluster remove` have taken out of the cluster. The chart refuses to
# lower `replicas` unless every node whose pod would be deleted is listed here.
removedNodes: []

# Replace `chronik` in the name RELEASE-chronik, or that whole name. The chart refuses to change them later.
nameOverride: ""
fullnameOverride: ""
# In a parent chart: this cluster's name, if an upgrade is to add it to a release that has another. The chart cannot otherwise tell
# that from a changed alias, which would replace a cluster with an empty one.
addedCluster: ""

image:
  # No public registry has the image. This is its name in the archive that core/deploy/package writes.
  repository: localhost/chronik
  # Default: the chart's appVersion.
  tag: ""
  # Pins the image, for example to sha256:0123…
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with credentials for the registry.
  pullSecrets: []

# Whole CPUs and memory of each node. Each is both the request and the limit.
cpus: 2
memory: 4Gi
# Requests and limits in Kubernetes' form, instead of `cpus` and `memory`. Without a memory limit, the memory request
# is the limit too, because a node derives its budget from the limit.
resources: {}
# Number of shards of each node. 0 means one per CPU, or one shard on two CPUs.
shards: 0

# The volume of each node. Use ext4 or XFS. Kubernetes does not let an upgrade change these two values.
storage:
  size: 100Gi
  # Default: the default StorageClass.
  className: ""

# Path of a seccomp profile that allows io_uring, relative to the kubelet's seccomp directory. Copy this chart's
# seccomp.json there on every host first. If empty, the container runtime's default profile applies. That usually
# forbids io_uring, and the nodes then use epoll.
seccompProfile: ""
# Whether the platform assigns the pod's user and groups, as OpenShift does. Otherwise they are those of the image.
assignedUser: false
# These replace single fields of the security contexts of the pod and of its container.
podSecurityContext: {}
securityContext: {}

# Kafka broker configs, such as `log.retention.ms: 86400000`. Quote numbers that have more than 15 digits.
config: {}
# TOML for the node file of every node, such as [store] or [mirrors.NAME]. The chart's own settings override it.
nodeFile: ""

# TLS for clients, nodes and the admin endpoint, SCRAM-SHA-512 authentication, and ACLs. Choose this at
# installation: the chart refuses to change it in a running cluster.
security:
  enabled: false
  # Name of a Secret with tls.crt, tls.key and ca.crt. All nodes share the certificate. It must be valid for
  # *.NAME-nodes.NAMESPACE.svc.DOMAIN, for NAME.NAMESPACE.svc.DOMAIN, and for the external hosts.
  tlsSecret: ""
  # Name of a Secret whose key `users` has the initial users, as `chronik-server security init` writes them.
  usersSecret: ""
  # Principals that may perform every operation.
  superUsers:
    - User:admin

# A second listener and a Service for each node, for clients outside Kubernetes.
external:
  enabled: false
  # LoadBalancer or NodePort.
  type: LoadBalancer
  # The address that each node advertises, in the order of the node ids. `port` is the port of the load balancer, or
  # the node port. `annotations` go on that node's Service. For example:
  #   - {host: kafka-1.example.com, port: 9094, annotations: {}}
  nodes: []
  # Whether to allow external addresses without `security.enabled`. Everyone who reaches them has full access.
  allowInsecure: false

# The web console, on port 9680.
console:
  # Without `service`, the console listens only on the pod's loopback address, for `kubectl port-forward`.
  enabled: false
  # Whether to create the Service NAME-console. Needs `security.enabled` or `allowInsecure`.
  service: false
  # Whether to allow the Service without `security.enabled`. Everyone who reaches it has full access.
  allowInsecure: false
  # Host names under which browsers reach the console, besides those of the Service. With `security.enabled`, the
  # certificate must be valid for the name that a browser uses.
  hosts: []
  readOnly: false

# The schema registry, on port 8081 of the bootstrap Service. With `security.enabled`, it uses HTTPS and needs a user.
registry:
  enabled: false

# A PodMonitor for the Prometheus Operator.
podMonitor:
  enabled: false
  interval: 30s
  # Labels by which your Prometheus selects PodMonitors.
  labels: {}
  # With `security.enabled`: name of a Secret with the `username` and `password` of a user who has DESCRIBE on the
  # cluster.
  credentialsSecret: ""

# Whether each node needs a host of its own. Turn this off only for trials: one host failure can then stop a majority.
onePodPerHost: true
# Time for which a restarted node must be ready before a rolling restart continues. Kubernetes before 1.34
# ignores it here, and continues as soon as the node is ready.
minReadySeconds: 10
# Whether an upgrade leaves the pods running, so that each gets the new values only when you delete it.
holdRollout: false
# Whether an upgrade does without the pod NAME-settings-check, which tries a new image or new settings before any node gets them.
# Set this if that pod cannot run or end, as under an exhausted quota, or with the image of version 0.1.0.
skipSettingsCheck: false
# Whether each node's rack is the zone of its host, so that replicas are spread over zones. Needs Kubernetes 1.35, or
# 1.34 with the feature gate PodTopologyLabelsAdmission; otherwise the nodes have no rack.
rackFromZone: false
# DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# Labels of every object of the chart, other than the pods and their volumes.
commonLabels: {}
# Time in which a node must stop. All but 15 seconds of it may pass in waiting for other nodes that are restarting.
terminationGracePeriodSeconds: 60

# These values are copied into the pod or its container.
serviceAccountName: ""
priorityClassName: ""
podAnnotations: {}
podLabels: {}
nodeSelector: {}
affinity: {}
tolerations: []
topologySpreadConstraints: []
extraEnv: []
envFrom: []
extraVolumes: []
extraVolumeMounts: []
