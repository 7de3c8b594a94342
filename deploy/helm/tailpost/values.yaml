image:
  # Required: the image of a release, or one that you have built: see docs/install.md.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The pipeline files by name, without `.yaml`. Each is a text or a mapping. A change restarts only that pipeline.
# Under `maintenance`, it replaces the pods.
pipelines: {}

# Existing secrets whose keys become environment variables, for `${NAME}`. A change needs a restart of the pods.
secretVariables: []
# Existing secrets whose keys become the files /run/secrets/SECRET/KEY, for `${file:...}` and `auth`. A change needs no restart.
secretFiles: []
# More environment variables, as in a pod.
env: []
# More arguments of `tailpost run`.
args: []
# The address of the HTTP port 9095. The default serves IPv6 and IPv4, whichever the pod has.
listenAddress: "[::]"

# With true, pods that run no pipeline replace the usual ones, with the same volumes, variables and containers.
# Use them for the commands that need a stopped pipeline: see docs/operate/kubernetes.md.
maintenance: false

# With true, a second pod takes over each pipeline that the first loses. Each pipeline then needs a checkpoint that is not a file.
# With `persistence`, its file must name the store, because a volume may have an earlier checkpoint: see docs/operate/kubernetes.md.
standby: false

# With a name, Kafka spreads the pipelines over this many pods: see docs/operate/several-machines.md.
# `standby` must then be false. The checkpoints have the same rules as with `standby`.
group: {name: "", replicas: 3}

# A volume for the state directory. A new release can set `enabled: false` if `tailpost check` says that no pipeline needs a lasting disk.
# Without the volume, a checkpoint in a file, dead letters in SQLite and an audit log end with the pod.
# The default is true, so that no upgrade takes the volume from a release that has one.
# Kubernetes cannot change these values in an existing release: first delete its StatefulSet, which keeps the volumes.
persistence:
  enabled: true
  size: 1Gi
  storageClass: ""

# More volumes, and their mounts in tailpost's container, as in a pod. A pipeline file's `schemas` directory is /etc/tailpost/schemas.
extraVolumes: []
extraVolumeMounts: []
# More containers, as in a pod. Make a database's proxy an init container with `restartPolicy: Always` (Kubernetes 1.29 or later).
# It then starts before tailpost, and stops after it.
initContainers: []
extraContainers: []

# The annotations can give the pods a cloud identity, such as an IAM role.
serviceAccount:
  annotations: {}

# Longer than `delivery.drain_timeout`.
terminationGracePeriodSeconds: 45
resources:
  requests: {cpu: 100m, memory: 128Mi}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []

# These two need the Prometheus Operator. The labels are those that your Prometheus selects.
podMonitor: {enabled: false, labels: {}}
# The rules find this release's metrics by `namespace` and `job`, or without the PodMonitor by `namespace` and `pod`.
# If your metrics have other labels, set `selector`, such as 'job="outbox"'.
rules: {enabled: false, labels: {}, selector: ""}
# A ConfigMap with the dashboard, for Grafana's sidecar.
dashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}
