# docs/start/kubernetes.md explains the installation. Sizes and durations have a unit: 1.5GiB, 1h30m.

global:
  # Built by tools/image/kubernetes. The tag defaults to the chart's appVersion.
  image:
    repository: ashlar/kubernetes
    tag: ""
  imagePullSecrets: []

nodes:
  # The labels of the nodes that get daemons. Empty: all Linux nodes without a taint.
  selector: {}
  # When the daemons of a deleted node are removed from the system.
  removeAfter: 1h

# file, blank, or a list of patterns for /dev/disk/by-id. The node annotation ashlar.csi/disks overrides it.
disks: file
# The size of new device files, such as 200GiB. Empty: half of the free space.
fileSize: ""

# These two count only when the storage pool is created. 0 means the default.
# 2, 3 or 4 copies. The default is 3; it is 4 in two zones, and 2 with only two nodes or fault sets.
# With 2, writes rest on one disk while a node is drained.
copies: 0
placementGroups: 0

# How a new system protects data on the network: tls encrypts it, signed prevents changes, and crc only detects accidents.
transport: tls

# Stores cold data as data shards and parity shards. An empty value leaves the pool as it is; a new pool only mirrors.
erasureCoding:
  # auto, off, or a scheme such as 4+1. Its second number is one less than the copies.
  scheme: ""
  # For how long data must not change before it is encoded. A new pool has 3d.
  codeAfter: ""
  # Allows a scheme that needs all nodes. The shards of a lost node are then not rebuilt until it is replaced.
  acceptNoSpare: false

# 1, 3 or 5. A smaller cluster gets as many as it can have.
managers: 3
# Allows both copies on one node, if there is no other.
singleNode: false
# A node label that names racks. Nodes with the same value never hold two copies of the same data.
faultSetLabel: ""
# A node label that names rooms, such as topology.kubernetes.io/zone. Copies are spread over its values. A node without it adds no disks.
zoneLabel: ""
# The port of the console and the REST API on the managers' nodes. 0 turns them off.
consolePort: 6643
# The Service ashlar-console: ClusterIP, NodePort or LoadBalancer. An empty type creates none.
consoleService:
  type: ClusterIP
  annotations: {}

# The folder on each node for identities and device files. It cannot be changed later.
stateDirectory: /var/lib/ashlar

failover:
  # Fences the volumes of a lost node and deletes their pods, so that they start on other nodes.
  enabled: false

# By name. `secret` has the entry `environment` for a bucket, and `key` if the store is encrypted.
#   offsite: { url: "s3://backups/ashlar", secret: offsite, encrypted: true }
#   nas: { url: "file:///mnt/nas/ashlar" }
backupStores: {}
# By name, with the fields every, keep, at, weekdays, timeZone, keepDaily, keepWeekly, keepMonthly, store, verify,
# label, locked and writable. `scli policy add --help` explains them.
#   nightly: { every: 1d, at: "02:30", keep: 14, store: offsite, label: csi.claim }
policies: {}

# The time after which a silent data server counts as dead: 1200 to 10000. Raise it on busy virtual machines.
deadAfterMs: 1200
# The memory of each data server for its index and its checksum cache. 0: half of the pod's memory limit, or without
# one a quarter of the node's memory.
memoryBudgetMiB: 0

drain:
  # For how long a drained node may stay away before its copies are rebuilt elsewhere.
  maintenance: 1h
  # Lets one node be drained even if volumes then pause.
  allowPause: false
upgrade:
  # Restarts daemons even if volumes or the managers then pause.
  allowPause: false

encryption:
  # A Secret in the release's namespace. Each of its keys is an encryption key of that name.
  secret: ""

# The system runs outside this cluster. Only data clients and the driver are installed.
external: false

# The system's id. With it, `helm uninstall` DESTROYS ALL VOLUMES.
deleteData: ""
# Lets `helm uninstall` go on although volumes may be in use.
forceUninstall: false
# Stops all daemons, as the first step of uninstalling a chart that was rendered and applied.
uninstall: false

monitoring:
  # Serves metrics at the nodes' addresses, without authentication.
  enabled: false
  # Creates a PodMonitor with these labels, if the cluster has its CRD.
  labels: {}

operator:
  replicas: 2
  nodeSelector: {}
  affinity: {}
  tolerations: []

# Give the daemons no memory limit: volumes stop when one is killed.
resources:
  operator:
    requests: { cpu: 10m, memory: 32Mi }
  manager:
    requests: { cpu: 50m, memory: 128Mi }
  server:
    requests: { cpu: 100m, memory: 256Mi }
  client:
    requests: { cpu: 50m, memory: 128Mi }

# The values of the driver's chart: plugin/csi/deploy/chart/values.yaml.
csi:
  fullnameOverride: ashlar-csi
  node:
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms:
            - matchExpressions:
                - { key: ashlar.csi/client, operator: In, values: ["yes", remove, package] }
