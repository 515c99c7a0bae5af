# docs/guides/install-the-csi-driver.md explains the installation.

# Every persistent volume records this name, so it cannot be changed later. A second system needs a second release with another name.
driverName: ashlar.csi

# Built by tools/image/build. The tag defaults to the chart's appVersion.
image:
  repository: ashlar/csi
  tag: ""
imagePullSecrets: []
# The names of the objects begin with this instead of the release's name.
fullnameOverride: ""

# A Secret in the release's namespace, with the keys managers, authority.pem and password.
secret: ashlar-csi
# The account; it needs the role Configure.
user: csi

# k0s: /var/lib/k0s/kubelet. MicroK8s: /var/snap/microk8s/common/var/lib/kubelet.
kubeletDirectory: /var/lib/kubelet

controller:
  replicas: 2
  nodeSelector: {}
  affinity: {}
  tolerations: []

node:
  # Select the nodes that have a data client, unless all have one. The pods of other nodes never become ready.
  nodeSelector: {}
  affinity: {}
  tolerations:
    - operator: Exists
  # The directory of the data client's socket on the host.
  sdcDirectory: /run/ashlar
  # The port of the readiness probe, in the host's network.
  healthPort: 9821

resources:
  driver:
    requests: { cpu: 10m, memory: 32Mi }
  sidecars:
    requests: { cpu: 10m, memory: 32Mi }

# true, false or auto. With auto, the snapshotter runs if the cluster has the snapshot CRDs when Helm runs. It needs a snapshot controller.
snapshots: auto
# Also needs the CRDs for group snapshots, and the same feature gate on the snapshot controller.
groupSnapshots: false

storageClasses:
  - name: ashlar
    default: false
    labels: {}
    annotations: {}
    reclaimPolicy: Delete
    # Without discard, deleted files keep their space in the pool.
    mountOptions: [discard]
    # For example pool, fstype, iops or encryption-key. Put a mode in quotes: "0770".
    parameters: {}

# Created if the cluster has the snapshot CRDs.
snapshotClasses:
  - name: ashlar
    default: false
    # For Velero: velero.io/csi-volumesnapshot-class: "true"
    labels: {}
    annotations: {}
    deletionPolicy: Delete
    parameters: {}

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.12.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.2.1
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.4.0
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0
  livenessprobe: registry.k8s.io/sig-storage/livenessprobe:v2.19.0
