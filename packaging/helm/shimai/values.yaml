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

# The nodes that become members. A pod with a shimai volume can run only on these, so give it the same selector.
# Each member can get copies in the pool `default`, also a control-plane node; a pool with `nodes` limits that.
# A daemon stops at once when its node no longer matches, so run `shimai node evacuate` first.
nodeSelector: {}
tolerations:
  - operator: Exists

daemon:
  # Set to false if shimaid runs on the hosts as a package.
  enabled: true
  # auto, ublk, nbd or fuse. With fuse, a restart of the daemon restarts the pods that use its volumes.
  frontEnd: auto
  extraArgs: []
  env: []
  # A CPU limit is refused, because a throttled daemon loses its leases.
  resources:
    requests: {cpu: 100m, memory: 128Mi}

driver:
  env: []
  resources:
    requests: {cpu: 10m, memory: 32Mi}

# Pools besides `default`. `thin` makes sparse files. Without `nodes`, a pool is on all nodes.
# Keep a pool in this list until `shimai pool delete` has removed it: the daemons see only the listed directories.
#   - {name: fast, directory: /mnt/nvme, thin: false, nodes: [alpha, bravo, charlie]}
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

# Delete the pods of a lost node, so that their controllers replace them.
# The annotation csi.shimai/node-loss=ignore exempts one pod or claim.
nodeLoss:
  enabled: true

# Keep `kubectl drain` waiting while a volume or the quorum needs the node.
drainGuard:
  enabled: true

# Move the copies of an offline member whose Node has been deleted for this long, and remove it. 0 turns that off.
removeDeletedNodesAfterSeconds: 600

# Pull the image on all nodes before an upgrade stops the first daemon. Devices wait only 30 seconds for the next one.
pullBeforeUpgrade: true
