image:
  repository: localhost/shimai-kubernetes
  # By default, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # The names of Secrets.
  pullSecrets: []

# Directories of each node. stateDir has the cluster's state and the pool `default`, and must never change.
stateDir: /var/lib/shimai
runDir: /run/shimai
kubeletDir: /var/lib/kubelet

# Pools on the file system of kubeletDir leave this share of it free. A default kubelet evicts pods below 10 to 15 %.
keepFreePercent: 25

# The nodes that become members. A pod with a shimai volume can run only on these, so give it the same selector.
# A daemon stops at once when its node no longer matches, so annotate the Node with csi.shimai/evacuate=true and drain it first.
nodeSelector: {}
tolerations:
  - operator: Exists

# The labels of the members that get copies; by default all do, also control-plane nodes. The others reach the volumes over
# the network, and can come and go freely. A node that no longer matches keeps the copies that it has.
storageNodeSelector: {}

daemon:
  # Set to false if shimaid runs on the hosts as a package.
  enabled: true
  # auto, ublk, nbd or fuse. With fuse, a restart of the daemon restarts the pods that use its volumes.
  frontEnd: auto
  extraArgs: []
  env: []
  # On a busy node the daemon gets only the CPU that it requests, for its leases and for all I/O. A CPU limit is refused.
  resources:
    requests: {cpu: 500m, memory: 128Mi}

driver:
  env: []
  resources:
    requests: {cpu: 100m, memory: 32Mi}

# Pools besides `default`. `thin` makes sparse files. Without `nodes`, a pool is on all nodes.
# Keep a pool in this list until `shimai pool delete` has removed it: the daemons see only the listed directories.
# With `dedicated`, a node on which no disk is mounted there gets an event, instead of a pool on its system disk.
#   - {name: fast, directory: /mnt/nvme, dedicated: true, thin: false, nodes: [alpha, bravo, charlie]}
pools: []

# The most members that vote: 3 or 5.
voters: 5

# Kubernetes cannot change a StorageClass. Delete it before an upgrade with other values; its volumes stay as they are.
storageClass:
  create: true
  name: shimai
  default: false
  # Each copy needs a node of its own.
  copies: 3
  pool: default
  fsType: ext4
  reclaimPolicy: Delete
  volumeBindingMode: WaitForFirstConsumer
  mountOptions: []
  parameters: {}

# It is created only if the cluster has the VolumeSnapshot definitions.
snapshotClass:
  create: true
  name: shimai
  deletionPolicy: Delete

# Buckets for backups. Each gets the VolumeSnapshotClass shimai-NAME, if the cluster has the VolumeSnapshot definitions.
# The Secret is in the chart's namespace. Its key `credentials` has the S3 settings; `ca.crt` and `identity` are optional.
# Keep a target in this list while a VolumeSnapshot uses it. With `deletionPolicy: Delete`, a backup goes with its namespace.
#   - {name: vault, url: "s3://BUCKET/PREFIX", secretName: vault, encryptTo: [age1...], deletionPolicy: Retain}
backupTargets: []

# Delete the pods of a lost node, so that their controllers replace them.
# The annotation csi.shimai/node-loss=ignore exempts one pod or claim.
nodeLoss:
  enabled: true

# Keep `kubectl drain` waiting while a volume or the quorum needs the node.
drainGuard:
  enabled: true

# The copies of an offline member whose Node is deleted move at once, and it is removed after this time. 0 turns both off.
removeDeletedNodesAfterSeconds: 600

# Pull the image on all nodes before an upgrade stops the first daemon. Devices wait only 30 seconds for the next one.
pullBeforeUpgrade: true
# Set this under Argo CD, which then pulls the image in a PreSync hook.
argoCD: false

# Limit the driver's token, which every node has, with ValidatingAdmissionPolicies. Another policy refuses an update that would
# hide stateDir or a pool from the daemons.
admissionPolicies:
  enabled: true

# Let the kubelet mount a volume with its pod's SELinux label, instead of relabelling every file. All nodes must have SELinux.
seLinuxMount: false

# Metrics, the console and the management API, on each node's own network and behind the Service shimai-console.
http:
  enabled: false
  # "[::]" for IPv6.
  address: 0.0.0.0
  port: 9942
  # A Secret whose key `users` has lines `viewer NAME:PASSWORD` or `operator NAME:PASSWORD`.
  # Without it, anyone who reaches a node can read the status, and all actions are refused.
  usersSecret: ""
  # A Secret of the type kubernetes.io/tls.
  tlsSecret: ""
  # Further host names to accept, such as that of an Ingress.
  hosts: []

# Objects for the Prometheus Operator, which must be installed first.
prometheus:
  podMonitor: false
  rules: false
  # The labels by which your Prometheus selects both objects.
  labels: {}
  # Further fields of the PodMonitor's endpoint, such as interval, basicAuth or tlsConfig.
  endpoint: {}
