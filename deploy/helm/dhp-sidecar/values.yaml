# docs/kubernetes.md explains these values.

# Where the journals are kept.
#   peers:    a StatefulSet of three or more pods, which replicate them among their volumes
#   postgres: a Deployment, with the journals in a database that you provide
shape: peers
replicas: 3

# The scheduler spreads the agents' pods over this label's values. With `required`, no two peers share one, and a
# pod stays pending if there are too few.
spread:
  required: false
  topologyKey: kubernetes.io/hostname

# Scales the agents' pods by the length of their queue, instead of `replicas`. It needs shape postgres,
# options.queue.running_max and a metrics adapter: see docs/queue.md.
autoscaling:
  enabled: false
  minReplicas: 1
  maxReplicas: 10
  queuedPerPod: 4
  metricLabels: {}  # selects this release's series, if the namespace has several

# The sidecar's image. Build it from the Dockerfile, and push it to your registry.
image:
  repository: dhp-sidecar
  tag: ""  # default: the chart's appVersion
  pullPolicy: IfNotPresent

# Your agent's container. Besides `port` and `attach`, it takes any field of a container: command, args, env, resources, probes, ...
agent:
  image: ""  # default: an example agent from the sidecar's image
  port: 9000
  # Attaches the agent to its sidecar, which then records its calls, SQL, mail and commands.
  # By default a new `helm install` attaches, and an upgrade changes nothing. With `helm template` or Argo CD, set it to true.
  # If the image sets LD_PRELOAD, repeat it in `env`.
  attach: null
  securityContext: &restricted
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: {drop: [ALL]}

# Options of every sidecar and gateway, as in the TOML file of docs/reference/options.md.
options:
  auth:
    mode: token
  agent:
    start_timeout_s: 3600  # the agent's image is pulled only after the sidecar has started
    exit_wait_s: 3  # in case the agent is stopped without its preStop hook

# How long a stopping pod waits for the tasks that cannot move, and then for its clients' streams.
drainSeconds: 25

# How long a stopping peer goes on voting while another one is down, so that an upgrade costs no majority.
voterWaitSeconds: 3600

# The address that clients use, for the agent's card. Default: the Service's address in the cluster.
publicUrl: ""

# A Secret with the keys secret-key, operator-token, cluster-secret (peers) and callers (auth.mode token).
# By default the chart makes one.
existingSecret: ""

postgres:
  url: ""  # postgresql://USER:PASSWORD@HOST/DATABASE; or leave it empty and create this Secret:
  existingSecret: ""  # default: NAME-postgres
  key: url

# The volume of each peer.
storage:
  size: 10Gi
  className: ""

tls:
  secretName: ""  # a Secret with tls.crt, tls.key and ca.crt; it encrypts the clients' and the peers' connections

# Gateways keep clients' streams open while agents' pods come and go. Without them, the Service selects those pods.
gateway:
  enabled: true
  replicas: 2
  drainSeconds: 600  # how long a stopping gateway waits for its clients' streams

service:
  type: ClusterIP
  annotations: {}

podDisruptionBudget:
  enabled: true

# Each list holds NetworkPolicy peers. The default is every pod of the namespace, and an empty list admits none.
networkPolicy:
  enabled: true
  clients:  # the A2A and gRPC ports
    - podSelector: {}
  operators:  # the control port: metrics, the console and orders
    - podSelector: {}

# For the containers of sidecars and gateways.
env: []
volumeMounts: []
# Unless you name memory here, its limit is 1Gi and its request 256Mi: see docs/reference/sizing.md.
# A release that requests 1Gi keeps that in an upgrade.
resources:
  requests: {cpu: 100m}
securityContext: *restricted

# Leaves out the ids 10001 below, for a cluster that assigns the user and the volumes' group itself.
# By default a new release does that on OpenShift, unless you change one of those ids.
assignedUser: null

# For all pods.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
podLabels: {}
podAnnotations: {}
volumes: []
imagePullSecrets: []
serviceAccountName: ""
automountServiceAccountToken: false
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}

fullnameOverride: ""
