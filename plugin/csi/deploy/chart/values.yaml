# docs/csi.md explains the installation.

# Every persistent volume records this name, so it cannot be changed later. A second system needs a second release with another name.
driverName: ashlar.csi

# Built by tools/image/build. The tag defaults to the chart's appVersion.
image:
  repository: ashlar/csi
  tag: ""
imagePullSecrets: []

# A Secret in the release's namespace, with the keys managers, authority.pem and password.
secret: ashlar-csi
# The account; it needs the role Configure.
user: csi

# k0s: /var/lib/k0s/kubelet. MicroK8s: /var/snap/microk8s/common/var/lib/kubelet.
kubeletDirectory: /var/lib/kubelet

controller:
  replicas: 2
  nodeSelector: {}
  tolerations: []

node:
  # Select the nodes that have a data client, unless all have one.
  nodeSelector: {}
  # The directory of the data client's socket on the host.
  sdcDirectory: /run/ashlar
  # The port of the readiness probe, in the host's network.
  healthPort: 9821

# Needs the snapshot CRDs and a snapshot controller in the cluster.
snapshots: true
# Also needs the CRDs for group snapshots, and the same feature gate on the snapshot controller.
groupSnapshots: false

storageClasses:
  - name: ashlar
    default: false
    reclaimPolicy: Delete
    mountOptions: []
    # For example pool, fstype, iops or encryption-key.
    parameters: {}

# Created if the cluster has the snapshot CRDs.
snapshotClasses:
  - name: ashlar
    deletionPolicy: Delete
    parameters: {}

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.0.0
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.10.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.0.0
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.4.0
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.15.0
  livenessprobe: registry.k8s.io/sig-storage/livenessprobe:v2.17.0
